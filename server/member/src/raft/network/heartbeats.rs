//! Sends heartbeats to one follower, on a link that outlives those that come late.
//!
//! openraft gives a heartbeat up after one interval. A new link takes up to three round trips, so if it ended with its
//! heartbeat, a distant follower would never hear one.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kvd_proto::peer::{AppendReply, AppendRequest};
use openraft::raft::AppendEntriesRequest;
use sync_wrapper::SyncWrapper;

use super::{Answer, Network, outcome, unreachable};
use crate::peer::link::Link;
use crate::peer::pool::CallError;
use crate::raft::types::TypeConfig;
use crate::raft::wire;

/// Intervals that a link may take to open.
const OPENING_INTERVALS: u32 = 4;

/// With this many unanswered heartbeats a link counts as dead: TCP would try it again only after seconds.
const UNANSWERED_MAX: usize = 2;

/// The link for heartbeats.
#[derive(Default)]
pub(super) enum HeartbeatLink {
    #[default]
    Closed,
    Opening(SyncWrapper<BoxFuture<'static, Result<Link<AppendRequest>, CallError>>>),
    Open {
        link: Box<Link<AppendRequest>>,
        unanswered: usize,
    },
}

impl Network {
    /// Sends a heartbeat, and waits for its answer. If the future is dropped, the next heartbeat goes on with the link.
    pub(super) async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        interval: Duration,
    ) -> Answer {
        let previous = request.prev_log_id;
        let reply = self.exchange(wire::to_append(request), interval).await.map_err(|error| {
            self.meters.failures.inc();
            self.heartbeats = HeartbeatLink::Closed;
            unreachable(error)
        })?;
        outcome(reply, previous, previous)
    }

    async fn exchange(
        &mut self,
        request: AppendRequest,
        interval: Duration,
    ) -> Result<AppendReply, CallError> {
        loop {
            self.heartbeats = match &mut self.heartbeats {
                HeartbeatLink::Closed => {
                    let opening = self.open_link(OPENING_INTERVALS * interval);
                    HeartbeatLink::Opening(SyncWrapper::new(opening))
                }
                HeartbeatLink::Opening(opening) => {
                    HeartbeatLink::Open { link: Box::new(opening.get_mut().await?), unanswered: 0 }
                }
                HeartbeatLink::Open { unanswered: UNANSWERED_MAX.., .. } => {
                    self.meters.failures.inc();
                    HeartbeatLink::Closed
                }
                HeartbeatLink::Open { link, unanswered } => {
                    link.send(request)?;
                    *unanswered += 1;
                    return last_reply(link, unanswered).await;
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
