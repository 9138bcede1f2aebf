//! Takes clients' requests to the leader, be it this member or another one.
//!
//! Proposals that arrive together are sent together, because a call costs more than its contents. A call to another
//! member has one of three results for the proposals in it: each has its own outcome, no log has any of them, or their
//! outcome is unknown. In the last case this member's own log may still show it ([`Receipt`]). A proposal is tried
//! again only if it is never committed, or it could be applied twice.
//!
//! A forwarded write does not depend on the leader's response. The follower gives each proposal a ticket, and names the
//! one leadership that may append it (`raft/tickets.rs`). If it applies an entry with its own ticket before the
//! response has come, it builds a spare answer. `raft/receipts.rs` tells when a proposal can no longer appear.

mod line;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvd_core::codec;
use kvd_core::ids::{Index, Revision};
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::Applied;
use kvd_proto::peer::not_appended::Reason;
use kvd_proto::peer::outcome::Result as Outcome;
use kvd_proto::peer::{self, ChangeMembersRequest};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use self::line::Line;
use super::attempt::Attempt;
use super::rates::Rates;
use crate::apply::Published;
use crate::cluster::Cluster;
use crate::config::NodeLimits;
use crate::error::Unavailable;
use crate::fair::Turn;
use crate::limits::{FORWARD_BYTES_MAX, FORWARD_PROPOSALS_MAX};
use crate::peer::pool::{CallError, Peers, within};
use crate::raft::{Leadership, Raft, Receipt};
use crate::refusals::Refusals;

/// Calls the leader.
#[derive(Clone)]
struct ToLeader {
    raft: Raft,
    peers: Peers,
    published: Published,
    rates: Arc<Rates>,
    /// How long to wait for an answer.
    timeout: Duration,
}

/// Forwards what this member's clients propose.
#[derive(Clone)]
pub(crate) struct Forwarder {
    to_leader: ToLeader,
    queue: mpsc::Sender<Handed>,
}

/// A proposal whose caller waits for the outcome.
struct Handed {
    /// The entry stays in the log if its client gives up, so its turn must not end with the call.
    _turn: Arc<Turn>,
    proposal: Bytes,
    answer: oneshot::Sender<Attempt>,
}

impl Forwarder {
    /// Also returns the task that gathers proposals.
    pub(crate) fn new(
        cluster: Cluster,
        limits: &NodeLimits,
        refusals: Refusals,
    ) -> (Self, BoxFuture<'static, ()>) {
        let Cluster { raft, peers, published, .. } = cluster;
        let rates = Arc::new(Rates::new(refusals));
        let to_leader =
            ToLeader { raft, peers, published, rates, timeout: limits.request_timeout() };
        let (queue, handed) = mpsc::channel(FORWARD_PROPOSALS_MAX);
        (Self { to_leader: to_leader.clone(), queue }, Box::pin(gather(to_leader, handed)))
    }

    /// Has the leader append a proposal, and waits until its outcome is visible here too.
    pub(crate) async fn propose(&self, turn: Arc<Turn>, proposal: Bytes) -> Attempt {
        let (answer, attempt) = oneshot::channel();
        if self.queue.send(Handed { _turn: turn, proposal, answer }).await.is_err() {
            return Attempt::Refused(Unavailable::Stopped);
        }
        attempt.await.unwrap_or(Attempt::Unknown)
    }

    /// The rate limits, which also count the proposals that other members forward to this one.
    pub(super) fn rates(&self) -> &Rates {
        &self.to_leader.rates
    }

    /// Has the leader change the membership.
    pub(crate) async fn change(
        &self,
        leadership: Leadership,
        change: ChangeMembersRequest,
    ) -> Attempt {
        let to_leader = &self.to_leader;
        let request = to_leader.peers.request(leadership.leader, change);
        let mut leader = to_leader.peers.client_of(leadership.leader);
        let answer = tokio::select! {
            biased;
            answer = within(to_leader.timeout, leader.change_members(request)) => answer,
            _ = to_leader.raft.superseded(leadership) => return Attempt::Unknown,
        };
        answer.map_or_else(|error| Failed::from(error).into(), from_outcome)
    }
}

/// Sends waiting proposals at once. Those that arrive meanwhile go next, and do not wait for the answer to the ones
/// before.
async fn gather(to_leader: ToLeader, mut handed: mpsc::Receiver<Handed>) {
    let mut line = Line::new(to_leader.clone());
    loop {
        let first = tokio::select! {
            biased;
            () = line.serve() => {
                line.mend().await;
                continue;
            }
            first = handed.recv() => match first {
                Some(first) => first,
                None => return,
            },
        };
        let mut bytes = first.proposal.len();
        let mut together = vec![first];
        while bytes < FORWARD_BYTES_MAX
            && together.len() < FORWARD_PROPOSALS_MAX
            && let Ok(next) = handed.try_recv()
        {
            bytes += next.proposal.len();
            together.push(next);
        }
        match to_leader.raft.leader() {
            Some(leadership) if leadership.leader == to_leader.raft.own_id() => {
                tokio::spawn(to_leader.clone().append_here(together));
            }
            Some(leadership) => line.send(leadership, together).await,
            None => to_leader.settle_later(together, Err(Failed::NotAppended), None),
        }
    }
}

fn proposals(together: &[Handed]) -> Vec<Bytes> {
    together.iter().map(|handed| handed.proposal.clone()).collect()
}

impl ToLeader {
    async fn append_here(self, mut together: Vec<Handed>) {
        self.refuse_beyond_rates(&mut together);
        if together.is_empty() {
            return;
        }
        let written = self.raft.write(proposals(&together)).await;
        self.settle(together, written.into_iter().map(Attempt::from).collect()).await;
    }

    fn refuse_beyond_rates(&self, together: &mut Vec<Handed>) {
        let view = self.published.view();
        if !view.quotas().has_rates() {
            return;
        }
        let is_beyond = |handed: &mut Handed| {
            let proposal = codec::decode_proposal(handed.proposal.clone());
            proposal.is_ok_and(|proposal| !self.rates.admit(&view, &proposal))
        };
        for handed in together.extract_if(.., is_beyond) {
            let _gave_up = handed.answer.send(Attempt::Refused(Unavailable::TooManyRequests));
        }
    }

    /// Settles on another task, so that the next proposals do not wait.
    fn settle_later(
        &self,
        together: Vec<Handed>,
        attempts: Result<Vec<Attempt>, Failed>,
        receipt: Option<Receipt>,
    ) {
        let mut attempts =
            attempts.unwrap_or_else(|failed| together.iter().map(|_| failed.into()).collect());
        // Outcomes that the leader left out are unknown.
        attempts.resize_with(together.len(), || Attempt::Unknown);
        let receipt = receipt.filter(|_| attempts.iter().any(|it| matches!(it, Attempt::Unknown)));
        let to_leader = self.clone();
        tokio::spawn(async move {
            if let Some(receipt) = receipt {
                Box::pin(to_leader.look_up(&mut attempts, receipt)).await;
            }
            to_leader.settle(together, attempts).await;
        });
    }

    /// Takes unknown outcomes from this member's own log. It shows a proposal's absence only under a new leader, so this
    /// waits for as long as an election may take.
    async fn look_up(&self, attempts: &mut [Attempt], mut receipt: Receipt) {
        let timing = self.peers.timing();
        let deadline = Instant::now() + timing.silence() + timing.handover();
        for (at, attempt) in attempts.iter_mut().enumerate() {
            if matches!(attempt, Attempt::Unknown)
                && let Ok(fate) = timeout_at(deadline, receipt.fate(at)).await
            {
                *attempt = fate.into();
            }
        }
    }

    /// Answers the callers, once what was applied is visible here.
    async fn settle(&self, together: Vec<Handed>, mut attempts: Vec<Attempt>) {
        // A client that was told of its write must be able to read it here. All callers wait for the last entry, so
        // that they are woken once. Each caller has an earlier deadline than this one.
        let last = attempts.iter().filter_map(applied_at).max().unwrap_or_default();
        let visible = timeout(self.timeout, self.published.visible(last));
        let failed = tokio::select! {
            biased;
            // After a standstill of the process, this deadline may be noticed before those of the callers.
            visible = visible => visible.err().map(|_elapsed| Unavailable::Timeout),
            // The rest will never be visible here, because the others send no entries to a removed member.
            () = self.peers.told_removed() => Some(Unavailable::Stopped),
        };
        if let Some(reason) = failed {
            let applied = self.published.applied();
            for attempt in &mut attempts {
                if applied_at(attempt).is_some_and(|at| at > applied) {
                    *attempt = Attempt::Refused(reason);
                }
            }
        }
        for (handed, attempt) in together.into_iter().zip(attempts) {
            let _gave_up = handed.answer.send(attempt);
        }
    }
}

/// The entry of an attempt that was applied.
fn applied_at(attempt: &Attempt) -> Option<Index> {
    match attempt {
        Attempt::Applied(applied) => Some(applied.log_id.index),
        _ => None,
    }
}

/// The possible effect of a failed call.
#[derive(Clone, Copy)]
enum Failed {
    /// The leader did not append it.
    NotAppended,
    /// The leader may have appended it, or may still do so.
    Unknown,
}

impl From<CallError> for Failed {
    fn from(error: CallError) -> Self {
        if error.had_no_effect() || active(Mutant::ForwardRetried) {
            Self::NotAppended
        } else {
            Self::Unknown
        }
    }
}

impl From<Failed> for Attempt {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::NotAppended => Self::NotAppended,
            Failed::Unknown => Self::Unknown,
        }
    }
}

fn from_outcome(outcome: peer::Outcome) -> Attempt {
    match outcome.result {
        Some(Outcome::Applied(applied)) => match codec::decode_outcome(applied) {
            Ok(applied) => {
                let revision_before = outcome.revision_before.map(Revision);
                Attempt::Applied(Applied { revision_before, ..applied })
            }
            // It was applied, but the answer cannot be decoded.
            Err(_malformed) => Attempt::Unknown,
        },
        Some(Outcome::NotAppended(refusal)) => match refusal.reason() {
            Reason::NotLeader | Reason::Stopped => Attempt::NotAppended,
            Reason::TooManyRequests => Attempt::Refused(Unavailable::TooManyRequests),
            Reason::NoSpace => Attempt::Refused(Unavailable::NoSpace),
            Reason::Unhealthy => Attempt::Refused(Unavailable::Unhealthy),
        },
        Some(Outcome::Unknown(_)) | None => Attempt::Unknown,
    }
}
