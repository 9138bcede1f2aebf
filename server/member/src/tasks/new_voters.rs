//! As leader, lets members that were added as voters vote once they have caught up.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_core::members::MemberChange;

use crate::cluster::Cluster;
use crate::quorum::attempt::Attempt;
use crate::quorum::members::MemberChanges;

/// A new voter has caught up if it lacks at most this many entries. It gets them within milliseconds, and until then it
/// cannot vote against another member.
const CAUGHT_UP: u64 = 1_000;

/// How often a leader checks whether a new voter has caught up.
const INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn promote(cluster: Cluster, changes: Arc<MemberChanges>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(member) = caught_up(&cluster) else { continue };
        match changes.change_here(&MemberChange::Seat(member)).await {
            Attempt::Applied(applied) if applied.outcome.is_ok() => {
                tracing::info!(%member, "a new member has caught up and is now a voter");
            }
            // The next round tries again, unless another leader has done it.
            _ => tracing::debug!(%member, "does not vote yet"),
        }
    }
}

/// A member that was added as a voter, does not vote yet, and has caught up.
fn caught_up(cluster: &Cluster) -> Option<MemberId> {
    cluster.raft.own_leadership()?;
    let view = cluster.view();
    let mut waiting = view.members().present.iter().filter(|(_, member)| {
        // A member that never published itself may have been stopped again. As a voter it would cost the others
        // their majority.
        member.seat_reserved && member.incarnation.is_some()
    });
    let connected = cluster.raft.seen().connected;
    let followers = cluster.raft.followers();
    let last = cluster.raft.last().0;
    let ready = waiting.find(|(id, _)| {
        let matched = followers.get(id).and_then(|follower| follower.matched);
        connected.contains(id) && matched.is_some_and(|at| last - last.min(at.0) <= CAUGHT_UP)
    });
    ready.map(|(id, _)| *id)
}
