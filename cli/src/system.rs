//! The operating system: signals, the end of child processes, the time of day, and data directories.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::SystemTime;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::compat::quote::quote;
use crate::failure::Failure;

/// The signals that end kvctl; they are forwarded to the command.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self { interrupt, terminate: signal(SignalKind::terminate())? })
    }

    /// The next signal number.
    pub(crate) async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt().as_raw_value(),
            _ = self.terminate.recv() => SignalKind::terminate().as_raw_value(),
        }
    }
}

/// How a process ended.
pub(crate) fn ending(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or_default());
    };
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        6 => "aborted",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        15 => "terminated",
        _ => return format!("signal: signal {signal}"),
    };
    let dumped = if status.core_dumped() { " (core dumped)" } else { "" };
    format!("signal: {name}{dumped}")
}

/// Why a program could not be started.
pub(crate) fn not_started(program: &OsStr, error: &io::Error) -> String {
    let name = program.to_string_lossy();
    let is_path = program.as_bytes().contains(&b'/');
    match error.kind() {
        io::ErrorKind::NotFound if !is_path => {
            format!("exec: {}: executable file not found in $PATH", quote(program.as_bytes()))
        }
        io::ErrorKind::NotFound => format!("fork/exec {name}: no such file or directory"),
        io::ErrorKind::PermissionDenied => format!("fork/exec {name}: permission denied"),
        _ => format!("fork/exec {name}: {error}"),
    }
}

/// The time of day, which members note with their revisions.
#[expect(clippy::disallowed_methods, reason = "only the time of day is the same on all machines")]
pub(crate) fn now() -> SystemTime {
    SystemTime::now()
}

/// Whether a data directory belongs to kvd, and not to etcd.
pub(crate) fn is_of_kvd(folder: &Path) -> bool {
    folder.join("member/FORMAT").is_file()
}
