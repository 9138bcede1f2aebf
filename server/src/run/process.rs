//! Functions that concern the whole process: panics, locked memory and restarts.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use kvd_config::Config;

use super::Ending;

/// Makes every panic end the process at once, because the state behind it can no longer be trusted. Only a panic while
/// a checkpoint store is opened is caught, so that a broken directory can be set aside.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if kvd_storage::sled_store::is_opening() {
            tracing::warn!(%panic, "the checkpoint store is broken");
            return;
        }
        kvd_telemetry::logs::flush();
        report(panic);
        kvd_telemetry::logs::fatal(&panic.to_string());
        std::process::abort();
    }));
}

/// Keeps all memory of the process, now and later, from being swapped out.
pub fn lock_memory() -> io::Result<()> {
    use rustix::mm::{MlockAllFlags, mlockall};
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE)?)
}

/// Only the process sets this variable, for itself, so no supervisor can repeat it.
const RECOVERING: &str = "_KVD_RECOVERING";

/// Has this start act like one with `--force-new-cluster`, if it follows [`Ending::Recover`]. Returns whether it does.
pub fn resume_recovery(config: &mut Config) -> bool {
    let Some(skipped) = std::env::var(RECOVERING).ok().and_then(|it| it.parse().ok()) else {
        return false;
    };
    (config.force_new_cluster, config.revisions_skipped) = (true, skipped);
    true
}

/// Restarts this program in the same process, with the same arguments. A member does this to fetch another state, so
/// it needs no supervisor that restarts it. Returns only if the restart fails.
///
/// The restart closes every file, socket and lock, and ends every thread.
#[must_use]
pub fn start_again(ending: Ending) -> io::Error {
    match std::env::current_exe() {
        Ok(program) => {
            let mut again = Command::new(program);
            let mut words = std::env::args_os();
            // Keeps the name, because a program called `etcd` answers as etcd does.
            if let Some(name) = words.next() {
                again.arg0(name);
            }
            match ending {
                Ending::Recover(skipped) => again.env(RECOVERING, skipped.to_string()),
                _ => again.env_remove(RECOVERING),
            };
            again.args(words).exec()
        }
        Err(error) => error,
    }
}
