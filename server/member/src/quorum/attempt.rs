//! The outcome of one attempt to have the leader apply something.

use kvd_core::outcome::Applied;

use crate::error::Unavailable;
use crate::raft::WriteError;

/// The outcome of one attempt.
#[expect(clippy::large_enum_variant, reason = "almost every attempt is applied")]
pub(crate) enum Attempt {
    /// The leader applied it.
    Applied(Applied),
    /// No log has it, so it can safely be tried again.
    NotAppended,
    /// It may have been applied, or may still be. Another attempt could apply it twice.
    Unknown,
    /// It was refused, and is not tried again.
    Refused(Unavailable),
}

impl From<Result<Applied, WriteError>> for Attempt {
    fn from(written: Result<Applied, WriteError>) -> Self {
        match written {
            Ok(applied) => Self::Applied(applied),
            Err(WriteError::NotAppended) => Self::NotAppended,
            Err(WriteError::Unknown) => Self::Unknown,
            Err(WriteError::Stopped) => Self::Refused(Unavailable::Stopped),
        }
    }
}
