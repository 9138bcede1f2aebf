//! Backups that a cluster writes by itself, to a directory or an object store, and point-in-time recovery from them.
//!
//! ```text
//!   plan/        pure: file names -> histories -> the files that a restore reads, and those that may be deleted
//!   writer       the leader's schedule: snapshots, and the journal of all log entries between them
//!   recovery     replays the files that the plan names, and compares the result with the recorded hashes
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
mod seal;
mod store;
mod writer;

pub use self::plan::{Moment, Position, Span};
pub use self::recovery::{Recovered, Request, Verified};
pub use self::repository::Repository;
pub use self::seal::Key;
pub use self::store::{Chunks, Location, Object, Store, Wanted};
pub use self::writer::{Content, Health, Member, Schedule, Step, write};
