//! Backups that a cluster writes by itself, to a directory or an object store, and point-in-time recovery from them.
//!
//! ```text
//!   plan/        pure: file names -> histories -> the files that a restore reads, and those that may be deleted
//!   writer       the leader's schedule: snapshots, and the journal of all log entries between them
//!   recovery     replays the files that the plan names, and compares the result with the recorded hashes
//!   restore      writes the data directory of a new member from the result, or from any snapshot file
//!   salvage      puts a state together from the directories of stopped members, also broken ones
//!   repository   encrypted and resumable transfers of files, over a `store/`
//! ```
//!
//! The names of the files carry all that the plan needs; `plan/name.rs` shows them. No file is ever changed, so a write
//! with an unknown outcome can only leave a second, overlapping part.

pub mod entries;
mod part;
mod plan;
mod recovery;
mod repository;
mod restore;
mod salvage;
mod seal;
mod store;
mod writer;

pub use kvd_storage::datadir::Rescue;

pub use self::plan::owner::roster;
pub use self::plan::survivors::Journals;
pub use self::plan::{Moment, Span, StateId};
pub use self::recovery::{Recovered, Request, Verified};
pub use self::repository::Repository;
pub use self::restore::{
    Restore, Restored, Take, begin_log, pieces_of, restore, restore_from, write_first_state,
};
pub use self::salvage::{Holding, Missing, Salvage};
pub use self::seal::Key;
pub use self::store::{Chunks, Location, Object, Store, Timeout, Wanted};
pub use self::writer::{Content, Health, Member, Schedule, Step, write};
