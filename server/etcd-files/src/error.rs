//! Why a snapshot file or a data directory cannot be used.

use std::fs::TryLockError;
use std::io;
use std::path::PathBuf;

use kvd_core::codec::DecodeError;
use kvd_core::outcome::{Fatal, Rejection};
use kvd_core::snapshot::stream_file::HeadError;
use ring::digest::SHA256_OUTPUT_LEN;

use crate::bbolt::ReadError;
use crate::wal::{Damage, Release};

/// Why a file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is empty.
    #[error("it is empty")]
    Empty,
    /// The file does not begin like a snapshot.
    #[error("it is not a snapshot of kvd or etcd, or its beginning is damaged")]
    Foreign,
    /// The header of a file of an earlier release is wrong.
    #[error(transparent)]
    Head(#[from] HeadError),
    /// The file was truncated, or something was appended.
    #[error(
        "it has {found} bytes instead of {expected}: it was truncated, or something was appended"
    )]
    Size {
        /// Size of the file in bytes.
        found: u64,
        /// Size according to its header, with the hash.
        expected: u64,
    },
    /// The hash at the end is missing.
    #[error(
        "its SHA-256 is missing: it may be incomplete, or copied from etcd's data directory; \
         use --skip-hash-check to restore it anyway"
    )]
    NoHash,
    /// The content does not match the hash.
    #[error("its SHA-256 does not match its content: it was damaged or modified")]
    WrongHash,
    /// The database is malformed.
    #[error(transparent)]
    Database(ReadError),
    /// The content is malformed.
    #[error("it is damaged: {0}")]
    Damaged(DecodeError),
    /// A running etcd has locked the data directory.
    #[error("an etcd is using it: stop that etcd, or save a snapshot of it")]
    InUse,
    /// The data directory has no log.
    #[error(
        "it has no log in member/wal: if etcd's --wal-dir named another directory, give kvd the same flag, or link that directory there"
    )]
    NoLog,
    /// The data directory's log is malformed.
    #[error(
        "its log {} is {damage}; to restore only what the database has, use member/snap/db with --skip-hash-check",
        segment.display()
    )]
    Log {
        /// The file.
        segment: PathBuf,
        /// The damage in the file.
        damage: Damage,
    },
    /// The operator's note of etcd's release cannot be read.
    #[error("its file {} must hold one version of etcd, such as 3.5.21", Release::FILE)]
    NoRelease,
    /// The file does not have the history that was asked for.
    #[error("mvcc: {0}")]
    Refused(Rejection),
    /// The log cannot be applied to the database.
    #[error("its log cannot be applied to its database: {0}")]
    Replay(#[from] Fatal),
}

/// A running etcd keeps its database locked.
impl From<TryLockError> for FileError {
    fn from(error: TryLockError) -> Self {
        match error {
            TryLockError::WouldBlock => Self::InUse,
            TryLockError::Error(error) => error.into(),
        }
    }
}

impl From<DecodeError> for FileError {
    fn from(error: DecodeError) -> Self {
        Self::Damaged(error)
    }
}

impl From<ReadError> for FileError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(error) => Self::Io(error),
            ReadError::NoMeta => Self::Foreign,
            ReadError::Truncated { found, expected } => {
                Self::Size { found, expected: expected + SHA256_OUTPUT_LEN as u64 }
            }
            error @ ReadError::Damaged { .. } => Self::Database(error),
        }
    }
}
