//! The building blocks of etcdctl's five output formats and of kvctl's own JSON, and the way to stdout and stderr. It
//! knows no command: each one composes its own output.

pub(crate) mod fields;
mod format;
pub(crate) mod json;
pub(crate) mod own_json;
pub(crate) mod progress;
pub(crate) mod question;
mod shown;
mod table;
pub(crate) mod terminal;

use std::io::{self, Write};

pub(crate) use kvd_inspect::shell;
pub(crate) use kvd_inspect::text::size;

pub(crate) use self::format::{
    ALL_FORMATS, CHANGE_FORMATS, Format, LIST_FORMATS, MESSAGE_FORMATS, OWN_FORMATS, Printer,
    REFUSED,
};
use self::progress::aside;
pub(crate) use self::shown::Shown;
pub(crate) use self::table::Columns;
use crate::compat::name::Name;
use crate::failure::Failure;

/// The result of a command.
pub(crate) struct Outcome {
    pub(crate) stdout: Vec<u8>,
    /// Lines for stderr.
    pub(crate) stderr: Vec<String>,
    /// The exit code.
    pub(crate) code: u8,
}

impl Outcome {
    pub(crate) fn printed(stdout: impl Into<Vec<u8>>) -> Self {
        Self { stdout: stdout.into(), stderr: Vec::new(), code: 0 }
    }

    pub(crate) fn failed(stdout: Vec<u8>, failure: Failure) -> Self {
        if failure.is_reader_gone() {
            return Self::printed(stdout);
        }
        let text = format!("Error: {}", failure.text);
        let lines = failure.detail.iter().chain([&text]).flat_map(|text| text.split('\n'));
        Self { stdout, stderr: lines.map(str::to_owned).collect(), code: failure.code }
    }
}

/// A line of the simple format.
pub(crate) fn line(text: impl AsRef<[u8]>) -> Vec<u8> {
    [text.as_ref(), b"\n"].concat()
}

/// Prints immediately, for commands that continue. Fails with [`Failure::reader_gone`] if the pipe is closed.
pub(crate) fn now(called: Name, bytes: &[u8]) -> Result<(), Failure> {
    raw(&terminal::stdout(called, bytes))
}

/// Like [`now`], for work that must go on after the reader has closed the pipe.
pub(crate) fn offer(called: Name, bytes: &[u8]) -> Result<(), Failure> {
    now(called, bytes)
        .or_else(|failure| if failure.is_reader_gone() { Ok(()) } else { Err(failure) })
}

/// Like [`now`], but a terminal also gets the bytes unchanged.
pub(crate) fn raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match aside(|| stdout.write_all(bytes).and_then(|()| stdout.flush())) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Failure::reader_gone()),
        written => Ok(written?),
    }
}
