//! Runs one test in a process of its own, for tests that measure the process or change what it sees.

use std::env;
use std::process::Command;
use std::thread;

use anyhow::{Context as _, ensure};
use kvd_cluster::disk::PRIVATE_MOUNTS;

use crate::programs;

/// Set in the process that runs the body.
const INSIDE: &str = "TEST_IS_ISOLATED";

/// Starts the calling test again, alone in a new process, and runs `body` there. The words of `wrapper`, such as
/// `unshare --mount`, come before the test's program.
pub fn in_own_process(
    wrapper: &[&str],
    body: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if is_inside() {
        return body();
    }
    let thread = thread::current();
    let test = thread.name().context("the harness names a test's thread after the test")?;
    let mut command = Command::new("env");
    command.args(wrapper).arg(env::current_exe()?).args([test, "--exact", "--nocapture"]);
    let output = command.env(INSIDE, "1").output().with_context(|| format!("{command:?}"))?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // The harness also succeeds if no test has this name.
    ensure!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    eprintln!("{printed}");
    Ok(())
}

/// The same in a process with private mounts, for a [`LoopDisk`](kvd_cluster::disk::LoopDisk). Needs root and these
/// programs.
pub fn in_private_mounts(
    needed: &[&str],
    body: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    programs::ensure_root()?;
    for name in ["unshare", "mount", "umount", "fsfreeze", "python3"].iter().chain(needed) {
        programs::find(name)?;
    }
    in_own_process(&PRIVATE_MOUNTS, body)
}

/// Whether [`in_own_process`] started this process.
pub fn is_inside() -> bool {
    env::var_os(INSIDE).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_in_the_other_process_fails_the_test() -> anyhow::Result<()> {
        let result = in_own_process(&[], || anyhow::bail!("the body ran"));
        if is_inside() {
            return result;
        }
        ensure!(result.is_err_and(|error| error.to_string().contains("the body ran")));
        Ok(())
    }
}
