//! Transfer of leadership to another member.

use std::cmp::Reverse;
use std::time::Duration;

use kvd_core::ids::MemberId;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::{ConsensusError, LOOK, Raft};

/// Why leadership was not handed over.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("no other member took over in time")]
    Timeout,
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
}

impl Raft {
    /// Voters other than this member that answered within an election timeout, those with most of the log first. Only
    /// they may be handed leadership: openraft stops leading at once, and never resumes if the target does not answer.
    pub(crate) fn transfer_targets(&self) -> Vec<MemberId> {
        let metrics = self.inner.metrics();
        let metrics = metrics.borrow_watched();
        let (Some(replication), Some(heartbeat)) = (&metrics.replication, &metrics.heartbeat)
        else {
            return Vec::new();
        };
        let age_max = Duration::from_millis(self.config.election_ms);
        let answered = |id| {
            let at = heartbeat.get(id).and_then(Option::as_ref);
            at.is_some_and(|at| at.elapsed() <= age_max)
        };
        let voters: Vec<u64> = metrics.membership_config.membership().voter_ids().collect();
        let mut targets: Vec<_> = replication
            .iter()
            .filter(|(id, matched)| {
                **id != self.config.member_id.0
                    && voters.contains(id)
                    && matched.is_some()
                    && answered(*id)
            })
            .map(|(id, matched)| (*matched, MemberId(*id)))
            .collect();
        targets.sort_by_key(|(matched, _)| Reverse(*matched));
        targets.into_iter().map(|(_, id)| id).collect()
    }

    /// Waits until a member has all entries that are in this leader's log now, or until this member stops leading.
    pub(crate) async fn until_caught_up(&self, member: MemberId) {
        let last = self.last();
        let lacks_entries = || self.acknowledged_by(member).is_none_or(|at| at.index < last);
        while self.own_leadership().is_some() && lacks_entries() {
            sleep(LOOK).await;
        }
    }

    /// Hands leadership to that member and waits until another member leads, for at most an election timeout. Returns
    /// the new leader, or why there is none.
    pub(crate) async fn hand_over(&self, target: MemberId) -> Result<MemberId, HandoverError> {
        let limit = Duration::from_millis(self.config.election_ms);
        let in_time = timeout(limit, self.offer_leadership(target)).await;
        Ok(in_time.map_err(|_elapsed| HandoverError::Timeout)??)
    }

    /// The same without a time limit. The offer is repeated, because openraft makes it once, and gives it up if the
    /// target's disk needs a quarter of an election timeout.
    pub(crate) async fn offer_leadership(
        &self,
        target: MemberId,
    ) -> Result<MemberId, ConsensusError> {
        let pause = Duration::from_millis(self.config.election_ms) / 4;
        loop {
            if self.transfer_targets().contains(&target) {
                let offered = self.inner.trigger().transfer_leader(target.0).await;
                offered.map_err(ConsensusError::new)?;
            }
            if let Ok(leader) = timeout(pause, self.another_leader()).await {
                return Ok(leader);
            }
        }
    }

    async fn another_leader(&self) -> MemberId {
        let mut changes = self.leadership_changes();
        loop {
            match self.leader() {
                Some(now) if now.leader != self.own_id() => return now.leader,
                // A new leader is noted before the change is announced, so the wait below cannot miss it.
                _ => drop(timeout(LOOK, changes.changed()).await),
            }
        }
    }
}
