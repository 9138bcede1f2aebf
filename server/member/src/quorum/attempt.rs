//! Attempts to have the leader apply something: their outcomes, and when they are repeated.

use kvd_core::outcome::Applied;
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::Cluster;
use crate::error::Unavailable;
use crate::raft::{Leadership, WriteError};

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

/// Repeats the attempt until the leader has applied the request.
pub(super) async fn until_applied<A: Future<Output = Attempt>>(
    cluster: &Cluster,
    deadline: Instant,
    attempt: impl Fn() -> A,
) -> Result<Applied, Unavailable> {
    let before = cluster.raft.leader();
    let mut changes = None;
    loop {
        match timeout_at(deadline, attempt()).await {
            Ok(Attempt::Applied(applied)) => return Ok(applied),
            Ok(Attempt::Unknown) => return Err(Unavailable::TimeoutLeaderFail),
            Ok(Attempt::Refused(unavailable)) => return Err(unavailable),
            Ok(Attempt::NotAppended) if cluster.peers.is_removed() => {
                return Err(Unavailable::Stopped);
            }
            Ok(Attempt::NotAppended) => {}
            Err(_elapsed) => return Err(timed_out(cluster, before)),
        }
        // A change of leadership is the usual reason to try again; the timeout covers other reasons.
        let changes = changes.get_or_insert_with(|| cluster.raft.leadership_changes());
        let retry = cluster.peers.timing().retry();
        let _sooner = Box::pin(timeout(retry, changes.changed())).await;
        // This check comes last: an attempt without enough time left would be reported as one that a log may have.
        if Instant::now() + retry >= deadline {
            return Err(Unavailable::DeadlineExceeded);
        }
    }
}

/// Which of etcd's three timeout errors fits. Clients tell errors by their text.
pub(super) fn timed_out(cluster: &Cluster, before: Option<Leadership>) -> Unavailable {
    match (before, cluster.raft.leader()) {
        (_, None) => Unavailable::TimeoutConnectionLost,
        (before, now) if before != now => Unavailable::TimeoutLeaderFail,
        _ => Unavailable::Timeout,
    }
}
