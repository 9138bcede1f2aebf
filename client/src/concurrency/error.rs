//! How locks, elections and the like can fail.

use thiserror::Error;

use crate::etcd_error::EtcdError;
use crate::hub::WatchEnd;

/// Why a lock, an election or a similar operation failed.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// A call failed.
    #[error(transparent)]
    Call(crate::Error),
    /// The server refused to watch the keys.
    #[error("watching: {0}")]
    Watch(#[from] WatchEnd),
    /// The session's lease has ended, or may have. Another client may already hold everything that the session held.
    #[error("the session's lease has ended, or may have")]
    SessionLost,
    /// The key that held this was deleted, by a client or because its lease ended.
    #[error("the key that held this is gone")]
    KeyDeleted,
    /// The transaction was abandoned, because other clients changed what it had read at every attempt.
    #[error("{attempts} attempts conflicted with other writers")]
    Conflict {
        /// The number of attempts.
        attempts: u32,
    },
    /// The parameters of an election in Kubernetes' style are invalid.
    #[error("{0}")]
    InvalidElection(&'static str),
    /// The key does not contain the record of an election in Kubernetes' style.
    #[error("no record of an election: {0}")]
    InvalidRecord(String),
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        match error.etcd() {
            Some(EtcdError::LeaseNotFound) => Self::SessionLost,
            _ => Self::Call(error),
        }
    }
}

impl Error {
    /// Whether the operation may nevertheless have happened.
    #[must_use]
    pub fn outcome_is_unknown(&self) -> bool {
        matches!(self, Self::Call(error) if error.outcome_is_unknown())
    }

    /// Whether no endpoint accepted the request. Retrying is harmless and may help.
    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self, Self::Call(crate::Error::Unavailable { .. }))
    }

    /// Whether the failure is temporary. Retrying may help if the request may be repeated.
    pub(super) fn is_passing(&self) -> bool {
        self.is_unavailable() || self.outcome_is_unknown()
    }
}
