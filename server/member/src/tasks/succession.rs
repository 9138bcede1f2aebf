//! Replaces a leader as soon as its process is gone, without waiting for an election timeout.
//!
//! The operating system closes the connections of a dead process, and refuses new ones to it. If a leader is cut off,
//! hangs, or its machine lost power, there is no such sign, and the election timeout applies. A majority must elect the
//! new leader, so a member that is mistaken does no harm.

use std::collections::BTreeSet;
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::fence::Fence;
use crate::handover::{Ending, Reason};
use crate::raft::{ConsensusError, Leadership};

/// Replaces leaders whose process ended. A silent leader is checked repeatedly: the system closes a process's sockets
/// one after the other, so the leader may still accept a connection after it closed another.
pub(super) async fn follow(
    cluster: Cluster,
    fence: Fence,
    heartbeat: Duration,
) -> Result<(), ConsensusError> {
    loop {
        let silent = cluster.raft.silent_leader().await;
        if cluster.peers.is_gone(silent.leader).await {
            let name = cluster.name_of(silent.leader);
            tracing::warn!(leader = %silent.leader, name, "the leader's process is gone");
            cluster.handovers.note_ending(silent, Ending::Gone);
            succeed(&cluster, &fence, silent, heartbeat / 4).await?;
        }
    }
}

/// Has a new leader elected in place of one that is gone. The members take turns to stand for election, so that no
/// two compete, until one has started an election.
async fn succeed(
    cluster: &Cluster,
    fence: &Fence,
    gone: Leadership,
    turn: Duration,
) -> Result<(), ConsensusError> {
    let begun = Instant::now();
    let until = begun + cluster.raft.round_timeout();
    let mut heirs: BTreeSet<MemberId> =
        cluster.view().membership().1.voters.iter().flatten().copied().collect();
    heirs.remove(&gone.leader);
    // A member that has not applied anything yet does not know the voters.
    while !heirs.is_empty() && Instant::now() < until {
        for heir in &heirs {
            // This is repeated each time, because messages that the old leader sent before it ended may have
            // arrived only now.
            cluster.raft.let_go(gone).await?;
            sleep(turn).await;
            if cluster.raft.term() > gone.term {
                return Ok(());
            }
            if *heir == cluster.own_id()
                && !fence.is_raised()
                && !holds_back(cluster, gone.leader, begun.elapsed())
            {
                cluster.raft.stand().await?;
            }
        }
    }
    Ok(())
}

/// Whether this member leaves its turn to a healthier voter. It does so only at first, because it may be the only one
/// with the last entries.
fn holds_back(cluster: &Cluster, gone: MemberId, waited: Duration) -> bool {
    let mut situation = cluster.handovers.situation();
    situation.present.remove(&gone);
    let trouble = situation.trouble(situation.own).filter(|_| !active(Mutant::SickStandsFirst));
    trouble.is_some_and(|it| it == Reason::DiskStalled || waited < situation.election / 5)
}
