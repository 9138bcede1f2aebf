//! Hands leadership over, on request or because this member stops; and the last steps of a stopping member.

use std::time::Duration;

use kvd_core::ids::MemberId;

use crate::error::MoveRefused;
use crate::node::Node;

/// How long a stopping member waits for its last checkpoint. One of the usual size takes a fraction of that.
const LAST_CHECKPOINT_LIMIT: Duration = Duration::from_secs(3);

impl Node {
    /// Hands leadership to a voter, for an operator. Returns whether that member leads afterwards.
    ///
    /// # Errors
    /// If this member does not lead, or the target cannot take over.
    pub(crate) async fn hand_leadership_to(&self, target: MemberId) -> Result<bool, MoveRefused> {
        if self.raft.own_leadership().is_none() {
            return Err(MoveRefused::NotLeader);
        }
        if target == self.own.member_id {
            return Ok(true);
        }
        let votes = self.view().membership().1.voters.iter().any(|set| set.contains(&target));
        if !votes || !self.raft.transfer_targets().contains(&target) {
            return Err(MoveRefused::BadTransferee);
        }
        let moved = async {
            // This member accepts no writes after its offer, so a slow target catches up before.
            self.raft.until_caught_up(target).await;
            self.raft.offer_leadership(target).await
        };
        let moved = tokio::time::timeout(self.proposer.timeout, moved).await;
        Ok(matches!(moved, Ok(Ok(leader)) if leader == target))
    }

    /// Reports this member as not ready, and hands leadership to the voter with the most of the log.
    pub async fn drain(&self) {
        self.ready.send_replace(false);
        if self.leader() != Some(self.own.member_id) {
            return;
        }
        let Some(target) = self.raft.transfer_targets().into_iter().next() else {
            return;
        };
        match self.raft.hand_over(target).await {
            Ok(leader) => {
                tracing::info!(%leader, name = self.name_of(leader), "leadership handed over")
            }
            Err(error) => {
                let name = self.name_of(target);
                tracing::warn!(%error, %target, name, "leadership was not handed over");
            }
        }
    }

    /// Stops taking part in the cluster, and makes a last checkpoint, so that the next start has little to replay. If
    /// the checkpoint fails or takes too long, nothing is lost.
    pub async fn stop(&self) {
        self.proposer.finish().await;
        self.raft.stop().await;
        if self.fence.is_raised() {
            // The state is wrong and will not be used again.
            return;
        }
        let last = self.checkpoints.durable_at(&self.applier, self.published.applied());
        match tokio::time::timeout(LAST_CHECKPOINT_LIMIT, last).await {
            Ok(Ok(meta)) => tracing::info!(index = %meta.applied.index, "checkpoint made"),
            Ok(Err(reason)) => tracing::info!(%reason, "no last checkpoint"),
            Err(_elapsed) => tracing::info!("no last checkpoint in time"),
        }
    }
}
