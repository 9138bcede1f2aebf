//! Sends heartbeats to one follower.
//!
//! openraft has one heartbeat in flight, and a read needs one that was sent after it began. So a read would wait for
//! the response to a periodic heartbeat first, which is up to another round trip. It overtakes that heartbeat instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd_proto::peer::{AppendReply, AppendRequest};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Answer, Network, outcome, unreachable};
use crate::peer::link::Link;
use crate::peer::pool::CallError;
use crate::raft::types::TypeConfig;
use crate::raft::wire;

/// What consensus and its calls to all members know of each other.
#[derive(Default)]
pub(crate) struct Calls {
    /// Whether a periodic heartbeat was sent since the last read.
    is_periodic: AtomicBool,
    /// When the last read began that overtakes earlier heartbeats.
    read_at: watch::Sender<Option<Instant>>,
    /// Has a reference for each request for a vote that waits for its response.
    votes: Arc<()>,
}

impl Calls {
    pub(crate) fn note_periodic(&self) {
        self.is_periodic.store(true, Ordering::Relaxed);
    }

    /// For a read that begins now: the function that lets it overtake, if a periodic heartbeat may be in flight.
    pub(crate) fn overtaking(&self) -> Option<impl FnOnce() + Send + use<>> {
        self.is_periodic.swap(false, Ordering::Relaxed).then(|| {
            let (read_at, now) = (self.read_at.clone(), Instant::now());
            move || read_at.send_modify(|at| *at = Some(now))
        })
    }

    /// Whether this member, as a candidate, waits for a vote.
    pub(crate) fn awaits_votes(&self) -> bool {
        Arc::strong_count(&self.votes) > 1
    }

    pub(super) fn await_vote(&self) -> Arc<()> {
        Arc::clone(&self.votes)
    }
}

impl Network {
    /// Sends a heartbeat, and waits for its answer.
    pub(super) async fn heartbeat(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Answer {
        let previous = request.prev_log_id;
        let reply = self.exchange(wire::to_append(request)).await.map_err(|error| {
            self.meters.failures.inc();
            unreachable(error)
        })?;
        outcome(reply.ok_or_else(|| unreachable("a read has overtaken it"))?, previous, previous)
    }

    /// The reply; `None` if a read has overtaken the request. A link without a timely reply is given up, because TCP
    /// would try it again only after seconds.
    async fn exchange(&mut self, request: AppendRequest) -> Result<Option<AppendReply>, CallError> {
        let (skips, begun) = (std::mem::take(&mut self.is_overtaken), Instant::now());
        let mut link = self.take_link().await?;
        link.send(request)?;
        let (limit, mut reads) =
            (self.peers.timing_to(self.target), self.calls.read_at.subscribe());
        let overtaken = async { drop(reads.wait_for(|at| *at > Some(begun)).await) };
        let reply = tokio::select! {
            biased;
            reply = self.peers.limit(limit.response(), last_reply(&mut link, skips)) => Some(reply?),
            // Not twice in a row, or a distant follower would never be heard under many reads.
            () = overtaken, if !skips => None,
        };
        (self.link, self.is_overtaken) = (Some(link), reply.is_none());
        Ok(reply)
    }
}

/// Skips the reply to an earlier heartbeat. Reads rely on a reply to show that this member was still followed after its
/// own heartbeat was sent.
async fn last_reply(link: &mut Link<AppendRequest>, skips: bool) -> Result<AppendReply, CallError> {
    if skips {
        link.reply().await?;
    }
    link.reply().await
}

#[cfg(test)]
mod tests {
    use kvd_proto::peer::{Ballot, append_reply};

    use super::*;

    #[tokio::test]
    async fn a_late_reply_does_not_confirm_a_newer_heartbeat() {
        let (follower, replies) = tokio::sync::mpsc::channel(2);
        let reply = |result| AppendReply { result: Some(result) };
        let deposed = || reply(append_reply::Result::HigherVote(Ballot::default()));
        follower.send(reply(append_reply::Result::Success(true))).await.unwrap();
        follower.send(deposed()).await.unwrap();
        assert_eq!(last_reply(&mut Link::with_replies(replies), true).await.unwrap(), deposed());
    }
}
