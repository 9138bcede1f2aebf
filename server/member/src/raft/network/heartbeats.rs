//! Sends heartbeats to one follower, on a link that outlives those that come late.
//!
//! openraft gives a heartbeat up after a timeout. A new link takes up to three round trips, so if it ended with its
//! heartbeat, a distant follower would never hear one.

use futures_util::future::BoxFuture;
use kvd_proto::peer::{AppendReply, AppendRequest};
use openraft::raft::AppendEntriesRequest;
use sync_wrapper::SyncWrapper;

use super::{Answer, Network, outcome, unreachable};
use crate::peer::link::Link;
use crate::peer::pool::CallError;
use crate::raft::types::TypeConfig;
use crate::raft::wire;

/// The link for heartbeats.
#[derive(Default)]
pub(super) enum HeartbeatLink {
    #[default]
    Closed,
    Opening(SyncWrapper<BoxFuture<'static, Result<Link<AppendRequest>, CallError>>>),
    Open {
        link: Box<Link<AppendRequest>>,
        unanswered: usize,
        /// Whether an unanswered heartbeat has had its whole timeout on this link. The link then counts as dead,
        /// because TCP would try it again only after seconds.
        is_overdue: bool,
    },
}

impl Network {
    /// Sends a heartbeat, and waits for its answer. If the future is dropped, the next heartbeat goes on with the link.
    pub(super) async fn heartbeat(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Answer {
        let previous = request.prev_log_id;
        let reply = self.exchange(wire::to_append(request)).await.map_err(|error| {
            self.meters.failures.inc();
            self.heartbeats = HeartbeatLink::Closed;
            unreachable(error)
        })?;
        outcome(reply, previous, previous)
    }

    async fn exchange(&mut self, request: AppendRequest) -> Result<AppendReply, CallError> {
        let mut has_whole_timeout = true;
        loop {
            self.heartbeats = match &mut self.heartbeats {
                HeartbeatLink::Closed => HeartbeatLink::Opening(SyncWrapper::new(self.open_link())),
                HeartbeatLink::Opening(opening) => {
                    let link = Box::new(opening.get_mut().await?);
                    has_whole_timeout = false;
                    HeartbeatLink::Open { link, unanswered: 0, is_overdue: false }
                }
                HeartbeatLink::Open { is_overdue: true, .. } => {
                    self.meters.failures.inc();
                    HeartbeatLink::Closed
                }
                HeartbeatLink::Open { link, unanswered, is_overdue } => {
                    link.send(request)?;
                    *unanswered += 1;
                    *is_overdue = has_whole_timeout;
                    let reply = last_reply(link, unanswered).await;
                    *is_overdue = false;
                    return reply;
                }
            };
        }
    }
}

/// Skips the replies to earlier heartbeats. Reads rely on a reply to show that this member was still followed after its
/// own heartbeat was sent.
async fn last_reply(
    link: &mut Link<AppendRequest>,
    unanswered: &mut usize,
) -> Result<AppendReply, CallError> {
    loop {
        let reply = link.reply().await?;
        *unanswered -= 1;
        if *unanswered == 0 {
            return Ok(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use kvd_proto::peer::{Ballot, append_reply};

    use super::*;

    #[tokio::test]
    async fn a_late_reply_does_not_confirm_a_newer_heartbeat() {
        let (follower, replies) = tokio::sync::mpsc::channel(2);
        let (mut link, mut unanswered) = (Link::with_replies(replies), 2);
        let reply = |result| AppendReply { result: Some(result) };
        follower.send(reply(append_reply::Result::Success(true))).await.unwrap();
        assert!(last_reply(&mut link, &mut unanswered).now_or_never().is_none());

        let deposed = || reply(append_reply::Result::HigherVote(Ballot::default()));
        follower.send(deposed()).await.unwrap();
        assert_eq!(last_reply(&mut link, &mut unanswered).await.unwrap(), deposed());
    }
}
