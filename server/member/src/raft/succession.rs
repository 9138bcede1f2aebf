//! Replaces a leader whose process is gone, without waiting until its lease ends.

use std::time::Duration;

use kvd_core::ids::{MemberId, Term};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use super::types::RaftVote;
use super::{ConsensusError, Leadership, Raft};

impl Raft {
    /// Notes that a member closed a stream of entries or heartbeats.
    pub(crate) fn hang_up(&self, member: MemberId) {
        self.heard.hang_up(member);
    }

    /// Returns once the leader has closed a stream or missed a heartbeat, and was not heard since.
    pub(crate) async fn silent_leader(&self) -> Leadership {
        let heartbeat = Duration::from_millis(self.config.heartbeat_ms);
        loop {
            tokio::select! {
                () = self.heard.hung_up() => {}
                () = sleep(heartbeat / 4) => {}
            }
            if let Some(silent) = self.heard.silent(heartbeat * 2)
                && self.leader() == Some(silent)
            {
                return silent;
            }
        }
    }

    /// Whether this member follows no leader, or one that closed a stream or missed a heartbeat.
    pub(crate) fn misses_leader(&self) -> bool {
        let heartbeat = Duration::from_millis(self.config.heartbeat_ms);
        let leader = self.leader();
        leader.is_none() || leader == self.heard.silent(heartbeat * 2)
    }

    /// Stops following this leader, unless it is heard again, so that this member may vote for another.
    ///
    /// To openraft it looks as if that leader had handed its leadership over: the successor need not wait for the lease
    /// (Raft dissertation, 4.2.3).
    pub(crate) async fn let_go(&self, gone: Leadership) -> Result<(), ConsensusError> {
        self.heard.forget(gone);
        let leader_id = LeaderId { term: gone.term.0, node_id: gone.leader.0 };
        let vote = RaftVote { leader_id, committed: true };
        let request = TransferLeaderRequest::new(vote, gone.leader.0, None);
        let answer = self.inner.handle_transfer_leader(request).await;
        answer.map(drop).map_err(ConsensusError::new)
    }

    /// The term of this member's vote in its log. Unlike [`Self::term`], it is known before consensus has taken a step.
    pub(crate) fn stored_term(&self) -> Term {
        Term(self.stored_vote().map_or(0, |vote| vote.leader_id.term))
    }

    /// Stands for election if a majority says that it would vote for this member.
    pub(crate) async fn stand(&self) -> Result<(), ConsensusError> {
        self.inner.trigger().elect(true).await.map_err(ConsensusError::new)
    }
}
