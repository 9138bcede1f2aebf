//! The proposals in flight to a leader on another member. They go there without a task of their own.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvd_proto::peer::ProposeRequest;
use tokio::time::{Instant, timeout};

use super::{Attempt, Failed, Handed, ToLeader, from_outcome, proposals};
use crate::peer::link::Link;
use crate::peer::pool::{CallError, Lane, until};
use crate::raft::Leadership;

/// Sends proposals to the leader, and passes its replies to their callers.
pub(super) struct Line {
    to_leader: ToLeader,
    open: Option<Open>,
    /// The requests on the open link, the oldest first.
    sent: VecDeque<Sent>,
}

struct Open {
    leadership: Leadership,
    link: Link<ProposeRequest>,
    /// Ready once another member leads, and this one had time for its last replies.
    lost: BoxFuture<'static, ()>,
}

/// The proposals of one request, whose callers wait.
struct Sent {
    together: Vec<Handed>,
    at: Instant,
}

impl Line {
    pub(super) fn new(to_leader: ToLeader) -> Self {
        Self { to_leader, open: None, sent: VecDeque::new() }
    }

    /// Has these proposals sent to this leader by [`Self::serve`]. Waits only if it must connect first.
    pub(super) async fn send(&mut self, leadership: Leadership, together: Vec<Handed>) {
        if self.open.as_ref().is_none_or(|open| open.leadership != leadership) {
            // A former leader may still reply, and the new one must not wait for that.
            let former = std::mem::replace(self, Self::new(self.to_leader.clone()));
            tokio::spawn(former.drain());
            self.open = Open::connect(&self.to_leader, leadership).await;
        }
        let Some(open) = &mut self.open else {
            return self.to_leader.settle_later(together, Err(Failed::NotAppended));
        };
        let queued = open.link.send(ProposeRequest { proposals: proposals(&together) });
        self.sent.push_back(Sent { together, at: Instant::now() });
        if let Err(error) = queued {
            self.close(error.into());
        }
    }

    /// Sends proposals, and passes on the next reply. Never returns if there is nothing to do; may be dropped at any time.
    pub(super) async fn serve(&mut self) {
        let Some(Open { link, lost, .. }) = &mut self.open else { return pending().await };
        let limit = self.to_leader.timeout;
        let deadline = self.sent.front().map(|oldest| oldest.at + limit);
        let reply = tokio::select! {
            biased;
            reply = link.reply() => reply,
            () = lost => Err(CallError::Closed),
            () = until(deadline) => Err(CallError::Timeout(limit)),
        };
        match reply {
            Ok(reply) => {
                self.settle_oldest(Ok(reply.outcomes.into_iter().map(from_outcome).collect()))
            }
            Err(error) if error.had_no_effect() => self.settle_oldest(Err(error.into())),
            Err(error) => self.close(error.into()),
        }
    }

    async fn drain(mut self) {
        while !self.sent.is_empty() {
            self.serve().await;
        }
    }

    /// No more replies will come. The next proposals open another link.
    fn close(&mut self, failed: Failed) {
        self.open = None;
        while !self.sent.is_empty() {
            self.settle_oldest(Err(failed));
        }
    }

    fn settle_oldest(&mut self, attempts: Result<Vec<Attempt>, Failed>) {
        if let Some(oldest) = self.sent.pop_front() {
            self.to_leader.settle_later(oldest.together, attempts);
        }
    }
}

impl Open {
    /// `None` if the leader cannot be reached within the timeout of a request, or is replaced meanwhile.
    async fn connect(to_leader: &ToLeader, leadership: Leadership) -> Option<Self> {
        let raft = to_leader.raft.clone();
        let opening = Link::open(&to_leader.peers, leadership.leader, &[], Lane::Requests);
        let link = tokio::select! {
            biased;
            opened = timeout(to_leader.timeout, opening) => opened.ok()?.ok()?,
            () = raft.superseded(leadership, Duration::ZERO) => return None,
        };
        let last_word = to_leader.last_word;
        let lost = Box::pin(async move { raft.superseded(leadership, last_word).await });
        Some(Self { leadership, link, lost })
    }
}
