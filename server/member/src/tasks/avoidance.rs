//! A member that avoids to lead, because its host is small or has other work.
//!
//! It votes like the others, and leads if no other voter can: it may be the only one with the last entries. As soon as
//! another voter has them too, that one takes over.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::availability::Availability;
use crate::cluster::Cluster;

/// Hands leadership over whenever this member leads and another voter can.
pub(super) async fn avoid_leadership(
    cluster: Cluster,
    availability: Arc<Availability>,
    interval: Duration,
) {
    loop {
        sleep(interval).await;
        if !availability.is_ready() || !cluster.leads() {
            continue;
        }
        let Some(target) = cluster.raft.transfer_targets().into_iter().next() else { continue };
        match cluster.raft.hand_over(target).await {
            Ok(leader) => {
                let name = cluster.name_of(leader);
                tracing::info!(%leader, name, "leadership handed over, because this member avoids it");
            }
            Err(error) => tracing::debug!(%error, %target, "leadership was not handed over"),
        }
    }
}
