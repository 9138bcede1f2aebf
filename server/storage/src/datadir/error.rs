//! Why a data directory cannot be used, in one line each.

use std::io;
use std::path::{Path, PathBuf};

use kvd_core::codec::Format;
use kvd_core::ids::ClusterId;

use super::{BESIDE, Identity, LOCK};

/// Why a data directory cannot be used. Each message says what is wrong and what to do.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process uses it.
    #[error(
        "another process holds {}/{LOCK}; stop it or choose another --data-dir", root.display()
    )]
    Locked {
        /// The data directory.
        root: PathBuf,
    },
    /// There is a file where the directory should be.
    #[error("{} is not a directory; choose another", root.display())]
    NotADirectory {
        /// The data directory.
        root: PathBuf,
    },
    /// The process may not read or write it.
    #[error("no permission to use {}; make this user its owner: {error}", root.display())]
    PermissionDenied {
        /// The data directory.
        root: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// A newer program wrote it.
    #[error(
        "{} has data format {found}, but this program reads up to {}; use a newer kvd",
        root.display(), Format::NEWEST as u32
    )]
    NewerFormat {
        /// The data directory.
        root: PathBuf,
        /// The format found.
        found: u32,
    },
    /// Its content is inconsistent.
    #[error(
        "{} is damaged: {what}; restore a snapshot or remove the member and add it anew",
        root.display()
    )]
    Corrupt {
        /// The data directory.
        root: PathBuf,
        /// What was found.
        what: String,
    },
    /// It belongs to another cluster.
    #[error(
        "{} belongs to cluster {found}, not {expected}; choose another --data-dir or correct \
         --initial-cluster", root.display()
    )]
    Foreign {
        /// The data directory.
        root: PathBuf,
        /// The cluster that was asked for.
        expected: ClusterId,
        /// The cluster it belongs to.
        found: ClusterId,
    },
    /// Another program's data is in it.
    #[error(
        "{} holds etcd data; to take it over, stop etcd on all members of its cluster, and start kvd on each with \
         --adopt-etcd-data: kvd cannot run in one cluster with etcd; or choose another --data-dir",
        root.display()
    )]
    Etcd {
        /// The data directory.
        root: PathBuf,
    },
    /// A restore must not overwrite an existing member.
    #[error(
        "{} already holds a member; choose another --data-dir, or move that member away",
        root.display()
    )]
    Occupied {
        /// The data directory.
        root: PathBuf,
    },
    /// A restore was interrupted.
    #[error(
        "a restore into {} was interrupted; restore again, or remove {}/{BESIDE} to start without it",
        root.display(), root.display()
    )]
    HalfRestored {
        /// The data directory.
        root: PathBuf,
    },
    /// Another process uses the folder of the log.
    #[error(
        "another process holds {}/LOCK; stop it, or choose another --wal-dir for the member in {}",
        log.display(), root.display()
    )]
    LogLocked {
        /// The data directory.
        root: PathBuf,
        /// The folder of the log.
        log: PathBuf,
    },
    /// The folder shows no trace of a log, and the log may be elsewhere.
    #[error(
        "{}, the log, is missing; mount its volume, or name its directory with --wal-dir; if it is lost for good, copy \
         {}/member/FORMAT into that directory, and the member repairs its log from the others; without others, restore a \
         snapshot", log.display(), root.display()
    )]
    LogMissing {
        /// The data directory.
        root: PathBuf,
        /// The folder of the log.
        log: PathBuf,
    },
    /// The log must be moved to the new folder first.
    #[error(
        "the log is in {}/member/wal, not in {}; move its files there, or start without --wal-dir",
        root.display(), log.display()
    )]
    LogNotMoved {
        /// The data directory.
        root: PathBuf,
        /// The folder given for the log.
        log: PathBuf,
    },
    /// The log belongs to another member, or to an earlier member with the same id.
    #[error(
        "{} holds the log of {}, but {} belongs to {}; give this member its own --wal-dir, or move a \
         log away that nobody needs",
        log.display(), named(found), root.display(), named(owner)
    )]
    LogForeign {
        /// The data directory.
        root: PathBuf,
        /// The owner of the data directory.
        owner: Identity,
        /// The folder of the log.
        log: PathBuf,
        /// The owner of the log.
        found: Identity,
    },
    /// It has never been used, and no member was given for which to create it.
    #[error("{} is empty: there is no member to start", root.display())]
    Empty {
        /// The data directory.
        root: PathBuf,
    },
    /// The device failed.
    #[error("cannot use {}: {error}", root.display())]
    Io {
        /// The data directory.
        root: PathBuf,
        /// The system's error.
        error: io::Error,
    },
}

fn named(identity: &Identity) -> String {
    let Identity { cluster, member, incarnation } = identity;
    format!("member {member} of cluster {cluster}, incarnation {incarnation}")
}

pub(super) fn io_error(root: &Path, error: io::Error) -> DataDirError {
    let root = root.to_owned();
    match error.kind() {
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            DataDirError::NotADirectory { root }
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            DataDirError::PermissionDenied { root, error }
        }
        _ => DataDirError::Io { root, error },
    }
}
