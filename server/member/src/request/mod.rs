//! The requests of clients, from the door to their responses.

pub(crate) mod backup;
mod door;
mod journal;
mod large_answers;
mod management;
mod members;
mod read;
mod state_reader;
pub(crate) mod write;

pub use self::backup::{Backup, BackupPart};
pub use self::door::Needs;
pub use self::journal::Journal;

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read began, on whichever member it is asked.
    Linearizable,
    /// Sees what this member has applied, without asking other members. It may be old, but never goes back on one
    /// member.
    Serializable,
}
