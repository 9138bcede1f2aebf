//! The proposals in flight to a leader on another member. They go there without a task of their own.
//!
//! If the connection fails while the leader stays, calls with tickets are sent once more on a new one. The leader accepts
//! only one copy of each.

use std::collections::VecDeque;
use std::future::pending;

use futures_util::future::{BoxFuture, OptionFuture};
use kvd_proto::peer::ProposeRequest;
use tokio::time::{Instant, sleep, timeout};

use super::{Attempt, Failed, Handed, ToLeader, from_outcome, proposals};
use crate::peer::link::Link;
use crate::peer::pool::{CallError, Lane, until};
use crate::raft::{Leadership, Receipt, Receipts};

/// Sends proposals to the leader, and passes its replies to their callers.
pub(super) struct Line {
    to_leader: ToLeader,
    open: Option<Open>,
    /// The calls without a reply, the oldest first. Without an open link, they wait for [`Self::mend`].
    sent: VecDeque<Call>,
}

struct Open {
    leadership: Leadership,
    link: Link<ProposeRequest>,
    /// `None` if the leader's release ignores tickets.
    receipts: Option<Receipts>,
    /// Ready once another member leads, and no more replies are awaited from this one.
    lost: BoxFuture<'static, ()>,
}

/// The proposals of one request, whose callers wait.
struct Call {
    together: Vec<Handed>,
    receipt: Option<Receipt>,
    is_repeated: bool,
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
        let Some(open) = &self.open else {
            return self.to_leader.settle_later(together, Err(Failed::NotAppended), None);
        };
        let receipt = open.receipts.as_ref().map(|it| it.issue(leadership, together.len()));
        self.queue(Call { together, receipt, is_repeated: false, at: Instant::now() });
        self.mend().await;
    }

    /// Sends proposals, and passes on the next reply. Never returns if there is nothing to do; may be dropped at any time.
    /// [`Self::mend`] must follow when it returns.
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
        let attempts = match reply {
            Ok(reply) => Ok(reply.outcomes.into_iter().map(from_outcome).collect()),
            Err(error) if error.had_no_effect() => Err(error.into()),
            Err(_broken) => {
                self.open = None;
                return;
            }
        };
        if let Some(oldest) = self.sent.pop_front() {
            oldest.settle(&self.to_leader, attempts);
        }
    }

    /// If the link has failed, repeats or ends the calls that were on it.
    pub(super) async fn mend(&mut self) {
        while self.open.is_none() && !self.sent.is_empty() {
            let leader = self.to_leader.raft.leader();
            let (again, over): (Vec<_>, Vec<_>) =
                self.sent.drain(..).partition(|call| call.may_be_repeated_to(leader));
            over.into_iter().for_each(|call| call.give_up(&self.to_leader));
            let Some(leadership) = leader.filter(|_| !again.is_empty()) else { return };
            let open = Box::pin(Open::connect(&self.to_leader, leadership)).await;
            self.open = open.filter(|open| open.receipts.is_some());
            for call in again {
                self.queue(Call { is_repeated: true, at: Instant::now(), ..call });
            }
        }
    }

    fn queue(&mut self, call: Call) {
        let claim = call.receipt.as_ref().map(|receipt| receipt.claim(call.is_repeated));
        let request = ProposeRequest { proposals: proposals(&call.together), claim };
        self.sent.push_back(call);
        self.open.take_if(|open| open.link.send(request).is_err());
    }

    async fn drain(mut self) {
        while !self.sent.is_empty() {
            self.serve().await;
            self.mend().await;
        }
    }
}

impl Call {
    fn may_be_repeated_to(&self, leader: Option<Leadership>) -> bool {
        !self.is_repeated
            && self.receipt.as_ref().is_some_and(|receipt| Some(receipt.leadership()) == leader)
            && self.together.iter().any(|handed| !handed.answer.is_closed())
    }

    /// No reply will come.
    fn give_up(self, to_leader: &ToLeader) {
        to_leader.settle_later(self.together, Err(CallError::Closed.into()), self.receipt);
    }

    fn settle(self, to_leader: &ToLeader, mut attempts: Result<Vec<Attempt>, Failed>) {
        if self.is_repeated {
            // The refusal of this copy says nothing about the first one.
            let if_applied = |attempt| match attempt {
                applied @ Attempt::Applied(_) => applied,
                _ => Attempt::Unknown,
            };
            attempts = Ok(attempts.unwrap_or_default().into_iter().map(if_applied).collect());
        }
        to_leader.settle_later(self.together, attempts, self.receipt);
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
            _ = raft.superseded(leadership) => return None,
        };
        let receipts = link.honors_claims().then(|| raft.receipts().clone());
        // With tickets, the log shows the outcomes under the next leader. Without them, only the old one knows.
        let last_word = receipts.is_none().then(|| to_leader.peers.timing().brief());
        let lost = Box::pin(async move {
            raft.superseded(leadership).await;
            OptionFuture::from(last_word.map(sleep)).await;
        });
        Some(Self { leadership, link, receipts, lost })
    }
}
