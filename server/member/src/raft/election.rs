//! This member's part in elections: it stands, votes, and steps down.
//!
//! A member that knows a leader supports no other candidate, so that one member's faulty link deposes no leader (Raft
//! dissertation, 4.2.3). A candidate first asks whether it would get a quorum's votes (9.6).

use futures_util::FutureExt as _;
use kvd_core::ids::MemberId;
use kvd_proto::peer;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;

use super::types::{RaftLogId, RaftVote, TypeConfig};
use super::{ConsensusError, Lead, Leadership, Raft, wire};

impl Raft {
    /// Stands for election if a quorum says that it would vote for this member.
    pub(crate) async fn stand(&self) -> Result<(), ConsensusError> {
        let (vote, _) = self.position().await?;
        // A voter answers only once its disk has the vote. Another election would void that answer.
        let awaits_votes = self.calls.awaits_votes();
        if awaits_votes || matches!(self.lead(), Lead::Known(_) | Lead::Expected(_)) {
            return Ok(());
        }
        if vote.committed && vote.leader_id.node_id != self.own.0 {
            // openraft's lease of the last leader ends only by a handover. This one names no successor.
            let ends = TransferLeaderRequest::new(vote, vote.leader_id.node_id, None);
            let _accepted =
                self.inner.handle_transfer_leader(ends).await.map_err(ConsensusError::new)?;
        }
        self.inner.trigger().elect(true).await.map_err(ConsensusError::new)
    }

    /// Answers a candidate.
    pub(super) async fn answer_candidate(
        &self,
        vote: RaftVote,
        request: peer::VoteRequest,
    ) -> Result<VoteResponse<TypeConfig>, ConsensusError> {
        let (own, last) = self.position().await?;
        let from = wire::from_ballot(request.transfer_from).ok();
        let has_left = |it: Leadership| {
            let has_handed_over = from.is_some_and(|from| Leadership::from(&from) == it);
            it.leader == MemberId(vote.leader_id.node_id) || has_handed_over
        };
        let is_free = match self.lead() {
            Lead::Known(leadership) => has_left(leadership),
            // A candidate that has passed its pre-vote has raised its term, and would depose that leader later.
            Lead::Expected(leadership) => has_left(leadership) || !request.pre_vote,
            Lead::None | Lead::Lost(_) | Lead::Gone(_) => true,
        };
        let last_log_id = wire::from_id(request.last);
        if request.pre_vote || !is_free {
            return Ok(VoteResponse::new(own, last, is_free && last_log_id >= last && vote >= own));
        }
        // openraft ignores its lease for a candidate that the leader has named.
        let request = VoteRequest { vote, last_log_id, leadership_transfer_from: Some(own) };
        let response = self.inner.vote(request).await.map_err(ConsensusError::new)?;
        if response.vote_granted {
            self.leads.note(Lead::Expected, Leadership::from(&vote));
        }
        Ok(response)
    }

    /// Ends this member's leadership, so that the followers that it still reaches are free to elect another.
    ///
    /// openraft steps down only for a higher vote. The next higher one keeps the term, and deposes no other leader.
    pub(super) fn step_down(&self, Leadership { term, leader }: Leadership) {
        let ballot = |node_id, committed| RaftVote {
            leader_id: LeaderId { term: term.0, node_id },
            committed,
        };
        let request = VoteRequest {
            vote: ballot(leader.0.saturating_add(1), false),
            last_log_id: Some(RaftLogId::new(ballot(leader.0, true).leader_id, self.last().0)),
            leadership_transfer_from: Some(ballot(leader.0, true)),
        };
        // If the queue of consensus is full, the next heartbeat tries again.
        unconstrained(self.inner.vote(request)).now_or_never();
    }

    /// This member's vote and its last entry.
    async fn position(&self) -> Result<(RaftVote, Option<RaftLogId>), ConsensusError> {
        let (answer, position) = oneshot::channel();
        let asked = self.inner.external_request(|it| {
            let _gave_up = answer.send((*it.vote_ref(), it.log_ids.last().copied()));
        });
        asked.await.map_err(ConsensusError::new)?;
        position.await.map_err(ConsensusError::new)
    }
}
