//! Appends proposals to the log of this member, which must lead.
//!
//! The outcome of a write is never guessed. After [`WriteError::NotAppended`] the caller may retry, because the write is
//! never committed. After [`WriteError::Unknown`] it must not: the write may still happen, and a retry would apply it
//! twice.

use bytes::Bytes;
use futures_util::StreamExt as _;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, LeaseRenew, Proposal};
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::Applied;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::WriteOption;
use tokio::task::coop::unconstrained;

use super::types::{Proposed, TypeConfig};
use super::{Leadership, Raft};

/// Why a write has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteError {
    /// The write is never committed: this member does not lead, or is handing leadership over.
    NotAppended,
    /// The write may have happened, or may still happen.
    Unknown,
    /// This member is stopping. The write may have happened: openraft also reports this for appended entries.
    Stopped,
}

impl Raft {
    /// Returns the answers in the order of the proposals, after the entries were applied here.
    pub(crate) async fn write(
        &self,
        proposals: Vec<impl Into<Proposed>>,
    ) -> Vec<Result<Applied, WriteError>> {
        let proposals: Vec<Proposed> = proposals.into_iter().map(Into::into).collect();
        let Some(own) = self.admitting() else {
            return proposals.iter().map(|_| Err(WriteError::NotAppended)).collect();
        };
        if proposals.iter().all(|proposal| proposal.claim.is_none()) {
            return self.write_in_any_term(proposals).await;
        }
        let mut written = Vec::with_capacity(proposals.len());
        let mut answers = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            let claim = proposal.claim.filter(|_| !active(Mutant::ClaimUnchecked));
            let leadership = claim.map_or(own, |claim| claim.leadership);
            // openraft joins the proposals that wait for it. If this task paused in between, they would be two batches.
            answers.push(unconstrained(self.submit(leadership, proposal)).await);
        }
        for answer in answers {
            written.push(answer.await);
        }
        written
    }

    /// Like [`Raft::write`], but only while this leadership lasts: a decision made as the leader of one term must not
    /// be written in a later term.
    pub(crate) async fn write_as(
        &self,
        leadership: Leadership,
        proposal: Bytes,
    ) -> Result<Applied, WriteError> {
        self.admitting().ok_or(WriteError::NotAppended)?;
        self.submit(leadership, proposal.into()).await.await
    }

    /// This member's leadership, unless it is being handed over. A former leader must refuse writes by itself: openraft
    /// handles nothing while it waits for the disk to store its vote for the successor.
    fn admitting(&self) -> Option<Leadership> {
        self.own_leadership().filter(|_| self.admission.is_open())
    }

    /// One message to openraft carries all proposals, but it cannot name a leadership.
    async fn write_in_any_term(
        &self,
        proposals: Vec<Proposed>,
    ) -> Vec<Result<Applied, WriteError>> {
        let count = proposals.len();
        let mut answers =
            match self.inner.client_write_many(proposals, WriteOption::default()).await {
                Ok(answers) => answers,
                Err(fatal) => return (0..count).map(|_| Err(ended(&fatal))).collect(),
            };
        let mut written = Vec::with_capacity(count);
        while let Some(answer) = answers.next().await {
            written.push(match answer {
                Ok(Ok(response)) => Ok(response.response),
                Ok(Err(error)) => Err(refused(&error)),
                Err(fatal) => Err(ended(&fatal)),
            });
        }
        // If consensus ended, answers are missing at the end; the outcome of those writes is unknown.
        written.resize_with(count, || Err(WriteError::Unknown));
        written
    }

    /// Queues a proposal that only this leadership may append. The returned future waits for the answer.
    async fn submit(
        &self,
        leadership: Leadership,
        proposal: Proposed,
    ) -> impl Future<Output = Result<Applied, WriteError>> + use<> {
        let (responder, answer) = ProgressResponder::complete_only();
        let expected = LeaderId { term: leadership.term.0, node_id: leadership.leader.0 };
        let queued = self.inner.write(proposal).with_leader(expected).responder(responder).await;
        let queued = queued.map_err(|fatal| ended(&fatal));
        async move {
            queued?;
            match answer.await {
                Ok(Ok(response)) => Ok(response.data),
                Ok(Err(error)) => Err(refused(&error)),
                // Without an answer consensus has ended, and the write may or may not be in the log.
                Err(_ended) => Err(WriteError::Unknown),
            }
        }
    }
}

/// A proposal that changes nothing. Every release knows it.
pub(crate) fn empty_proposal() -> Bytes {
    encode_proposal(&Proposal::internal(Command::LeaseRenew(LeaseRenew { ids: Vec::new() })))
}

/// Whether a write that consensus refused may still have reached the log.
fn refused(error: &ClientWriteError<TypeConfig>) -> WriteError {
    match error {
        // Only this variant promises that nothing was appended; `LogEntryDiscarded` looks alike, but does not.
        ClientWriteError::ForwardToLeader(_) => WriteError::NotAppended,
        _ if active(Mutant::DiscardedRetried) => WriteError::NotAppended,
        _ => WriteError::Unknown,
    }
}

/// Whether a write may have reached the log if consensus ended before the answer.
fn ended(fatal: &Fatal<TypeConfig>) -> WriteError {
    match fatal {
        Fatal::Stopped => WriteError::Stopped,
        _ => WriteError::Unknown,
    }
}
