//! Replaces a leader as soon as its process is gone, without waiting for an election timeout.
//!
//! The operating system closes the connections of a dead process, and refuses new ones to it. If a leader is cut off,
//! hangs, or its machine lost power, there is no such sign, and the election timeout applies. A majority must elect the
//! new leader, so a member that is mistaken does no harm.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::ids::MemberId;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::peer::pool::Peers;
use crate::raft::{ConsensusError, Leadership};
use crate::shutdown::Shutdown;

/// Replaces leaders whose process ended. A silent leader is checked repeatedly: the system closes a process's sockets
/// one after the other, so the leader may still accept a connection after it closed another.
pub(crate) async fn follow(node: Arc<Node>, peers: Peers, shutdown: Shutdown) {
    loop {
        let silent = tokio::select! {
            silent = node.raft.silent_leader() => silent,
            () = shutdown.begun() => return,
        };
        if peers.is_gone(silent.leader).await {
            let name = node.name_of(silent.leader);
            tracing::warn!(leader = %silent.leader, name, "the leader's process is gone");
            if let Err(reason) = node.succeed(silent).await {
                tracing::debug!(%reason, "consensus has stopped, so no leader is replaced any more");
                return;
            }
        }
    }
}

impl Node {
    /// Has a new leader elected in place of one that is gone. The members take turns to stand for election, so that no
    /// two compete, until one has started an election.
    async fn succeed(&self, gone: Leadership) -> Result<(), ConsensusError> {
        let turn = Duration::from_millis(self.limits.heartbeat_ms) / 4;
        let until = Instant::now() + Duration::from_millis(self.limits.election_ms);
        let heirs = self.heirs(gone.leader);
        // A member that has not applied anything yet does not know the voters.
        while !heirs.is_empty() && Instant::now() < until {
            for heir in &heirs {
                // This is repeated each time, because messages that the old leader sent before it ended may have
                // arrived only now.
                self.raft.let_go(gone).await?;
                sleep(turn).await;
                if self.raft.term() > gone.term {
                    return Ok(());
                }
                if *heir == self.own.member_id && !self.fence.is_raised() {
                    self.raft.stand().await?;
                }
            }
        }
        Ok(())
    }

    /// All voters except the leader that is gone.
    fn heirs(&self, gone: MemberId) -> BTreeSet<MemberId> {
        let view = self.view();
        let voters = view.membership().1.voters.iter().flatten().copied();
        voters.filter(|voter| *voter != gone).collect()
    }
}
