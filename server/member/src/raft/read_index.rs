//! The index that a linearizable read must have seen (Raft dissertation, section 6.4).
//!
//! A leader may answer once a majority still followed it after the read began. A follower that asks for its readers
//! says in the same message which leader it follows: in a cluster of three, the two are the majority, and no heartbeat
//! is needed. That statement must be true when it is made, so it comes from the log, which stores a vote before any
//! other member learns of it.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::{OptionFuture, join};
use kvd_core::ids::{Index, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer;
use openraft::ReadPolicy;
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;

use super::types::RaftVote;
use super::{Raft, types, wire};

impl Raft {
    /// An index that covers every write acknowledged before the call, confirmed by a majority after it;
    /// `None` if this member cannot confirm that it leads.
    pub(crate) async fn read_index(&self) -> Option<Index> {
        if active(Mutant::LeaderAssumed) {
            return Some(self.committed());
        }
        let overtaking = self.calls.overtaking();
        // Consensus takes its messages in order, so the read's own heartbeat is waiting by then.
        let overtake = overtaking.map(|overtake| self.inner.external_request(|_| overtake()));
        let linearizer = self.inner.get_read_linearizer(ReadPolicy::ReadIndex);
        let (linearizer, _stopped) = join(linearizer, OptionFuture::from(overtake)).await;
        Some(types::log_id(linearizer.ok()?.read_log_id().log_id()).index)
    }

    /// Sends a heartbeat that no read waits for.
    pub(super) fn send_heartbeat(&self) {
        self.calls.note_periodic();
        // If the queue of consensus is full, it has other messages for the followers, or waits for its disk.
        unconstrained(self.inner.trigger().heartbeat()).now_or_never();
    }

    /// [`Self::read_index`] for the readers of another member.
    pub(crate) async fn serve_read_index(
        &self,
        caller: MemberId,
        request: peer::ReadIndexRequest,
    ) -> Option<Index> {
        if self.stopping.is_begun() {
            return None;
        }
        if !active(Mutant::LeaderAssumed)
            && let Ok(vote) = wire::from_ballot(request.follows)
            && let Some(index) = self.index_backed_by(caller, vote).await
        {
            return Some(index);
        }
        self.read_index().await
    }

    /// The leader that this member follows at this moment, as it tells others.
    pub(crate) fn followed(&self) -> Option<peer::Ballot> {
        let vote = self.stored_vote()?;
        vote.committed.then(|| wire::to_ballot(&vote))
    }

    /// This member's vote in its log.
    fn stored_vote(&self) -> Option<RaftVote> {
        types::from_stored(&self.purging.log().state().vote?).ok()
    }

    /// This member's committed index, if it still leads by the vote that `follower` said it follows, and if the two are
    /// a majority.
    async fn index_backed_by(&self, follower: MemberId, followed: RaftVote) -> Option<Index> {
        let own = self.own_id();
        let side = BTreeSet::from([own.0, follower.0]);
        let (answer, committed) = oneshot::channel();
        // Consensus checks all of it at one moment, after the follower made its statement.
        let looks = self.inner.external_request(move |state| {
            let leads = state.server_state.is_leader()
                && *state.vote_ref() == followed
                && followed.leader_id.node_id == own.0;
            let voters = state.membership_state.effective().membership().get_joint_config();
            let is_majority = |set: &BTreeSet<u64>| 2 * set.intersection(&side).count() > set.len();
            // A leader knows everything that is committed only once its own first entry is. This relies on leaders that
            // start as followers (`enable_leader_restore` is off): one that led on at once would know less than it had
            // acknowledged.
            let committed = state.local_committed().filter(|id| id.leader_id == followed.leader_id);
            let index = committed.filter(|_| leads && voters.iter().all(is_majority)).copied();
            let _gave_up = answer.send(index);
        });
        looks.await.ok()?;
        Some(types::log_id(&committed.await.ok()??).index)
    }
}
