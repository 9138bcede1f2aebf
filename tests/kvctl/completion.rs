//! The scripts of `kvctl completion` work: a user types the beginnings of a command and of a flag, and presses the Tab
//! key after each. The shell then calls kvctl with the whole words.

use std::fs;
use std::io::ErrorKind;
use std::process::Command;

use anyhow::{Result, ensure};
use kvd_kit::{programs, running};
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, bare, works};

/// Instead of kvctl, the shell calls a function that notes its arguments.
pub(crate) const NOTE: &str = "kvctl() { echo \"$@\" > called; exit; }\n";

/// Types a line in an interactive shell that reads `setup`.
pub(crate) fn completes(shell: &str, file: &str, setup: &str, start: &str) -> Result<()> {
    programs::find(shell)?;
    let path = programs::path_with([])?;
    let folder = TempDir::new()?;
    fs::write(folder.path().join("completion"), works(bare(*KVCTL).args(["completion", shell]))?)?;
    fs::write(folder.path().join(file), setup)?;
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", start, "/dev/null"]);
    terminal.env_clear().env("PATH", path).env("TERM", "xterm").current_dir(folder.path());
    terminal.env("HOME", folder.path()).env("ZDOTDIR", folder.path());
    // The shell ends with the function. Without the end of the input, it would wait if the function is not called.
    let shown = running::output(&mut terminal, b"kvctl make-m\t--max-t\t\n")?;
    let called = match fs::read_to_string(folder.path().join("called")) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        called => called?,
    };
    ensure!(called.trim_end() == "make-mirror --max-txn-ops", "{called:?}, {shown:?}");
    Ok(())
}
