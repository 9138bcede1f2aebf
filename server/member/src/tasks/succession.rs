//! Has a leader elected without an election timeout: after a start, and as soon as the leader's process is gone.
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
    // All members may have ended together. If there is a leader, its followers refuse the pre-vote.
    elect(&cluster, &fence, None, heartbeat / 4).await?;
    loop {
        let silent = cluster.raft.silent_leader().await;
        if cluster.peers.is_gone(silent.leader).await {
            let name = cluster.name_of(silent.leader);
            tracing::warn!(leader = %silent.leader, name, "the leader's process is gone");
            cluster.handovers.note_ending(silent, Ending::Gone);
            elect(&cluster, &fence, Some(silent), heartbeat / 4).await?;
        }
    }
}

/// Has a leader elected in place of one that is gone, or the first one of this process. The members take turns to stand
/// for election, so that no two compete, until one has started an election.
async fn elect(
    cluster: &Cluster,
    fence: &Fence,
    gone: Option<Leadership>,
    turn: Duration,
) -> Result<(), ConsensusError> {
    let begun = Instant::now();
    let until = begun + cluster.raft.round_timeout();
    let mut heirs: BTreeSet<MemberId> =
        cluster.view().membership().1.voters.iter().flatten().copied().collect();
    heirs.retain(|heir| gone.is_none_or(|gone| gone.leader != *heir));
    let term = gone.map_or_else(|| cluster.raft.stored_term(), |gone| gone.term);
    // A member that has not applied anything yet does not know the voters.
    while !heirs.is_empty() && Instant::now() < until {
        for heir in &heirs {
            // This is repeated each time, because messages that the old leader sent before it ended may have
            // arrived only now.
            if let Some(gone) = gone {
                cluster.raft.let_go(gone).await?;
            }
            sleep(turn).await;
            if cluster.raft.term() > term || cluster.raft.leader() > gone {
                return Ok(());
            }
            if *heir == cluster.own_id()
                && !fence.is_raised()
                && !holds_back(cluster, gone, begun.elapsed())
            {
                cluster.raft.stand().await?;
            }
        }
    }
    Ok(())
}

/// Whether this member leaves its turn to a healthier voter. It does so only at first, because it may be the only one
/// with the last entries.
fn holds_back(cluster: &Cluster, gone: Option<Leadership>, waited: Duration) -> bool {
    let mut situation = cluster.handovers.situation();
    let Some(gone) = gone else {
        // The others may not have reported yet, so a member that avoids leadership cannot compare itself with them.
        let avoids = situation.present.get(&situation.own).is_some_and(|own| own.fitness.avoids);
        return avoids || situation.trouble(situation.own).is_some();
    };
    situation.present.remove(&gone.leader);
    let trouble = situation.trouble(situation.own).filter(|_| !active(Mutant::SickStandsFirst));
    trouble.is_some_and(|it| it == Reason::DiskStalled || waited < situation.election / 5)
}
