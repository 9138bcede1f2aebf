//! Why the log cannot be used.

use std::io;
use std::path::PathBuf;

/// Why the log cannot be opened, read or written.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The disk failed.
    #[error("log: {operation} {path}: {source}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Data that may have been acknowledged has changed.
    #[error("log segment {segment:016x} is damaged at byte {offset}: {what}")]
    Damaged {
        /// Sequence number of the segment.
        segment: u64,
        /// Offset in its file.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// A segment that is still needed is gone.
    #[error("log entries up to index {upto} are missing")]
    Missing {
        /// Index of the last missing entry.
        upto: u64,
    },
    /// Written by a newer build.
    #[error("log {what} of version {version} is not supported")]
    Unsupported {
        /// Frame or record.
        what: &'static str,
        /// Its version.
        version: u8,
    },
    /// A frame is intact, but a record in it cannot be read.
    #[error("log record cannot be read")]
    Record,
    /// An earlier failure stopped the log.
    #[error("log stopped: {0}")]
    Stopped(String),
}

impl LogError {
    /// Whether the log's files are at fault, and not the device, the system or this program's version.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. } | Self::Record)
    }
}
