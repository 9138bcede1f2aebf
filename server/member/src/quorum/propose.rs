//! Writes: admission, forwarding to the leader, and the wait until the result is visible here.
//!
//! A proposal is tried again only if certainly no log has it, or it could be applied twice. The client gets its answer
//! only after this member's own View has reached the entry, wherever it was proposed. So the client can read its write
//! here, as in etcd, which answers after the local apply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvd_core::codec;
use kvd_core::command::Proposal;
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::{Applied, Rejection};
use kvd_core::view::View;
use kvd_proto::peer::not_appended::Reason;
use kvd_proto::peer::outcome::Result as Reply;
use kvd_proto::peer::{NotAppended, Outcome, ProposeReply, ProposeRequest};
use kvd_telemetry::traces::Traces;
use prost::Message as _;
use tokio::sync::RwLock;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::attempt::{timed_out, until_applied};
use super::forward::Forwarder;
use crate::budget::holding;
use crate::cluster::Cluster;
use crate::config::{NodeLimits, World};
use crate::error::Unavailable;
use crate::fair::{Demand, Turn};
use crate::limits::PEER_MESSAGE_BYTES_MAX;
use crate::raft::{Proposed, WriteError};

/// Proposes on behalf of this member's clients, and of the other members' clients when this member leads.
pub(crate) struct Proposer {
    cluster: Cluster,
    forwarder: Forwarder,
    /// The most bytes of an encoded proposal; etcd's `--max-request-bytes`.
    request_bytes_max: usize,
    /// Shared by the proposals in flight.
    in_flight: RwLock<()>,
    is_finished: AtomicBool,
    pending: AtomicU64,
    failed: AtomicU64,
    traces: Traces,
}

/// The one deadline of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    /// Until then it may wait before the log. The rest of the time is for the log itself, because a client can repeat a
    /// refused write, but not one whose outcome is unknown.
    pub(crate) admission: Instant,
    pub(crate) outcome: Instant,
}

/// Counts one proposal as pending until it is answered or its client gives up.
struct Pending<'a>(&'a AtomicU64);

impl<'a> Pending<'a> {
    fn new(pending: &'a AtomicU64) -> Self {
        pending.fetch_add(1, Ordering::Relaxed);
        Self(pending)
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Proposer {
    pub(crate) fn new(
        cluster: Cluster,
        forwarder: Forwarder,
        limits: &NodeLimits,
        world: &World,
    ) -> Self {
        Self {
            cluster,
            forwarder,
            request_bytes_max: limits.request_bytes_max,
            in_flight: RwLock::new(()),
            is_finished: AtomicBool::new(false),
            pending: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            traces: world.traces.clone(),
        }
    }

    /// The number of proposals that wait for their outcome, and the number that have failed.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.pending.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }

    /// Encodes a proposal, unless it is too large.
    pub(crate) fn encode(&self, proposal: &Proposal) -> Result<Bytes, Rejection> {
        let proposal = codec::encode_proposal(proposal);
        if proposal.len() > self.request_bytes_max {
            return Err(Rejection::RequestTooLarge);
        }
        Ok(proposal)
    }

    /// Waits for the proposal's turn, proposes it, and waits until its result is visible here. A command with a request
    /// id is applied once, however often it is proposed.
    pub(crate) async fn propose(
        &self,
        demand: Demand,
        deadline: Deadline,
        proposal: Bytes,
    ) -> Result<Applied, Unavailable> {
        let pending = Pending::new(&self.pending);
        let result = self.propose_in_turn(demand, deadline, proposal).await;
        drop(pending);
        if result.is_err() {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        let applied = result?;
        debug_assert!(
            applied.log_id.index <= self.cluster.published.applied()
                || active(Mutant::AnswerBeforeVisible),
            "a write is answered before it can be read on this member"
        );
        Ok(applied)
    }

    async fn propose_in_turn(
        &self,
        demand: Demand,
        deadline: Deadline,
        proposal: Bytes,
    ) -> Result<Applied, Unavailable> {
        let turn = Arc::new(match self.cluster.budgets.writes.try_enter(demand) {
            Some(turn) => turn,
            None => Box::pin(self.wait_for_turn(demand, deadline.admission)).await?,
        });
        let _in_flight = self.begin().await.ok_or(Unavailable::Stopped)?;
        let attempt = || self.forwarder.propose(Arc::clone(&turn), proposal.clone());
        let applied = until_applied(&self.cluster, deadline.outcome, attempt).await?;
        self.cluster.budgets.writes.served(&turn);
        Ok(applied)
    }

    /// Proposes in one turn and in this order, unless the leader changes meanwhile. The proposals may have any size.
    pub(crate) async fn propose_all(
        &self,
        demand: Demand,
        deadline: Deadline,
        proposals: &[Bytes],
    ) -> Result<Vec<Applied>, Unavailable> {
        let _pending = Pending::new(&self.pending);
        let turn = &Arc::new(self.wait_for_turn(demand, deadline.admission).await?);
        let _in_flight = self.begin().await.ok_or(Unavailable::Stopped)?;
        let mut attempts = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            let attempt = move || self.forwarder.propose(Arc::clone(turn), proposal.clone());
            attempts.push(until_applied(&self.cluster, deadline.outcome, attempt));
        }
        // Futures that have used up the task's budget would go on in another order.
        unconstrained(try_join_all(attempts)).await
    }

    async fn wait_for_turn(&self, demand: Demand, deadline: Instant) -> Result<Turn, Unavailable> {
        let before = self.cluster.raft.leader();
        let turn = timeout_at(deadline, self.cluster.budgets.writes.enter(demand)).await;
        turn.map_err(|_elapsed| match timed_out(&self.cluster, before) {
            Unavailable::Timeout => Unavailable::TooManyRequests,
            // The writes in flight lacked a leader, so the load is not to blame.
            other => other,
        })
    }

    /// Answers a member that forwarded proposals. Only the leader does this; it never forwards them again.
    ///
    /// Proposals that this member cannot decode are refused: once in the log, such an entry would stop every member
    /// that applies it. Its first byte could also be taken for another kind of entry, as the encoded membership starts
    /// with a byte of its own.
    pub(crate) async fn serve(&self, request: ProposeRequest) -> Result<ProposeReply, Status> {
        let is_full = self.cluster.space.is_full();
        let is_leaving = is_full && self.cluster.handovers.is_leaving();
        let _steps = self.traces.steps("propose", &request.proposals);
        let Some(forwarded) = self.cluster.raft.arrivals().accept(request) else {
            // Without outcomes, the caller looks for them in its log.
            return Ok(ProposeReply::default());
        };
        let mut proposals = Vec::with_capacity(forwarded.len());
        let mut refused = Vec::with_capacity(forwarded.len());
        let view = self.cluster.view();
        for proposal in forwarded {
            let read = codec::decode_proposal(proposal.bytes.clone())
                .map_err(|error| Status::invalid_argument(format!("proposal: {error}")))?;
            let reason = self.screen(&view, is_full, &read);
            refused.push(reason);
            if reason.is_none() {
                proposals.push(proposal);
            }
        }
        drop(view);
        let mut written = self.serve_here(proposals).await.into_iter();
        let outcome = |refused| match refused {
            Some(Reason::NoSpace) if is_leaving => refusal(Reason::NotLeader),
            Some(reason) => refusal(reason),
            None => written.next().unwrap_or_else(unknown),
        };
        let outcomes: Vec<_> = refused.into_iter().map(outcome).collect();
        Ok(fit(ProposeReply { outcomes }, PEER_MESSAGE_BYTES_MAX))
    }

    /// Why a forwarded proposal must stay out of the log.
    fn screen(&self, view: &View, is_disk_full: bool, proposal: &Proposal) -> Option<Reason> {
        if is_disk_full && proposal.command.grows() {
            return Some(Reason::NoSpace);
        }
        let is_admitted =
            active(Mutant::RateSkipsForwarded) || self.forwarder.rates().admit(view, proposal);
        (!is_admitted).then_some(Reason::TooManyRequests)
    }

    /// Admits no more proposals, and waits until those from other members are answered: if consensus ended before, the
    /// answer would have to be that the outcome is unknown. Later proposals are refused, and their senders try the new
    /// leader.
    pub(crate) async fn finish(&self) {
        // Without a majority there is no answer, so the wait is limited.
        let _answered =
            timeout(self.cluster.peers.timing().silence(), self.in_flight.write()).await;
        self.is_finished.store(true, Ordering::Relaxed);
    }

    /// Counts a proposal as in flight; `None` once the member has finished.
    async fn begin(&self) -> Option<impl Send + '_> {
        Some(self.in_flight.read().await).filter(|_| !self.is_finished.load(Ordering::Relaxed))
    }

    async fn serve_here(&self, proposals: Vec<Proposed>) -> Vec<Outcome> {
        let Some(_in_flight) = self.begin().await else {
            return proposals.iter().map(|_| refusal(Reason::Stopped)).collect();
        };
        let written = self.cluster.raft.write(proposals).await.into_iter();
        let outcomes = written.map(|written| match written {
            Ok(applied) => outcome_of(&applied),
            Err(WriteError::NotAppended) => refusal(Reason::NotLeader),
            Err(WriteError::Unknown | WriteError::Stopped) => unknown(),
        });
        outcomes.collect()
    }
}

pub(super) fn refusal(reason: Reason) -> Outcome {
    Outcome {
        result: Some(Reply::NotAppended(NotAppended { reason: reason.into() })),
        revision_before: None,
    }
}

fn unknown() -> Outcome {
    Outcome { result: Some(Reply::Unknown(true)), revision_before: None }
}

fn outcome_of(applied: &Applied) -> Outcome {
    let mut encoded = codec::encode_outcome(applied);
    if applied.hold.0.is_some() {
        encoded = holding(encoded, applied.hold.clone());
    }
    let revision_before = applied.revision_before.map(|revision| revision.0);
    Outcome { result: Some(Reply::Applied(encoded)), revision_before }
}

/// Leaves out the largest answers if one message cannot hold all of them. Otherwise the whole message would fail, and
/// every outcome with it.
fn fit(mut reply: ProposeReply, bytes_max: usize) -> ProposeReply {
    for _ in 0..reply.outcomes.len() {
        if reply.encoded_len() <= bytes_max {
            break;
        }
        if let Some(largest) = reply.outcomes.iter_mut().max_by_key(|one| one.encoded_len()) {
            *largest = without_answer(largest);
        }
    }
    reply
}

/// Keeps only the revision at which the write was applied.
fn without_answer(outcome: &Outcome) -> Outcome {
    let Some(Reply::Applied(applied)) = &outcome.result else { return unknown() };
    let Ok(mut applied) = codec::decode_outcome(applied.clone()) else { return unknown() };
    applied.drop_answer();
    Outcome { revision_before: outcome.revision_before, ..outcome_of(&applied) }
}

#[cfg(test)]
mod tests {
    use kvd_core::event::KeyValue;
    use kvd_core::ids::{LogId, Revision};
    use kvd_core::outcome::{DeleteAnswer, Response};

    use super::*;

    /// The outcome of a delete that returns a value of this size.
    fn deleted(revision: i64, value_bytes: usize) -> Outcome {
        let kv = KeyValue { value: vec![b'v'; value_bytes].into(), ..KeyValue::default() };
        let answer = DeleteAnswer { deleted: 1, prev_kvs: vec![kv] };
        let (at, revision) = (LogId::default(), Revision(revision));
        let outcome = Ok(Response::DeleteRange(answer));
        outcome_of(&Applied { outcome, ..Applied::refused(at, revision, Rejection::Corrupt) })
    }

    #[test]
    fn an_answer_that_is_too_large_takes_no_other_with_it() {
        let outcomes = vec![deleted(1, 10), deleted(2, 900), deleted(3, 400), unknown()];
        let whole = ProposeReply { outcomes };
        assert_eq!(fit(whole.clone(), 2000), whole);
        let fitting = fit(whole.clone(), 1000);
        assert!(fitting.encoded_len() <= 1000);
        for at in [0, 2, 3] {
            assert_eq!(fitting.outcomes[at], whole.outcomes[at]);
        }
        let Some(Reply::Applied(applied)) = &fitting.outcomes[1].result else {
            panic!("it was applied");
        };
        let applied = codec::decode_outcome(applied.clone()).unwrap();
        assert_eq!(applied.outcome, Err(Rejection::AnswerNotKept { revision: Revision(2) }));
    }
}
