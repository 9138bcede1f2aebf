//! Why a request fails.

use kvd_core::excess::Excess;
use kvd_core::outcome::Rejection;
use thiserror::Error;

use crate::health::Sickness;

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Every member refuses it the same way.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// It exceeds a limit, and did not reach the log.
    #[error(transparent)]
    Excess(#[from] Excess),
    /// This member cannot serve it now.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why this member cannot serve now. Services choose the texts that clients get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Unavailable {
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// The leader changed while it answered a question that only a leader can answer.
    #[error("leader changed")]
    LeaderChanged,
    /// The log accepted the request, but it was not applied in time: it may still be applied.
    #[error("request timed out")]
    Timeout,
    /// As `Timeout`, and the request began shortly before the present leader was elected.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFail,
    /// As `Timeout`, and this member lost its leader since the request began.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// This leader did not apply the committed entries in time.
    #[error("request timed out, waiting for the applied index took too long")]
    TimeoutApplied,
    /// The log never accepted the request: there was no leader to take it in time.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// Too many entries wait to be applied, or the request exceeds a rate limit.
    #[error("too many requests")]
    TooManyRequests,
    /// This member is shutting down.
    #[error("server stopped")]
    Stopped,
    /// This member's state differs from the majority's. Serving it would spread wrong data.
    #[error("the state of this member differs from the majority's")]
    Diverged,
    /// A value is damaged on this member, and no member that responds has a copy.
    #[error("a stored value is damaged, and no member that responds has a copy")]
    Damaged,
    /// This member cannot do its job, but the other members can. The request was not proposed.
    #[error(transparent)]
    Sick(Sickness),
    /// This member is new, and lacks writes from before it joined. The request was not proposed.
    #[error("this member is still fetching its first state")]
    NoStateYet,
    /// Another cluster has taken over, so this one's keys and leases are stale.
    #[error("another cluster has taken over")]
    Moved,
    /// This member is a learner, which does not serve such requests.
    #[error("rpc not supported for learner")]
    Learner,
    /// Too few voters answer: a change of the membership could cost the cluster its majority.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// The queue of clients that wait for a snapshot is full.
    #[error("too many clients wait for a snapshot")]
    TooManyBackups,
    /// The client took its snapshot too slowly, and the member needs the space that compaction would free.
    #[error("the snapshot was read too slowly, and the member is short of space")]
    BackupTooSlow,
    /// The client took nothing of its snapshot for long, and others wait.
    #[error("the snapshot was not read for a minute, and other clients wait")]
    BackupStalled,
    /// This member's disk is too full for requests that grow the store.
    #[error("database space exceeded")]
    NoSpace,
}

/// Why leadership is not moved. Only the leader hands it over, and only to a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MoveRefused {
    /// This member does not lead.
    #[error("not leader")]
    NotLeader,
    /// The target is no voter, does not answer, or is sick.
    #[error("bad leader transferee")]
    BadTransferee,
}
