//! Chooses the id of a new history, and keeps the file HISTORY up to date.

use std::sync::Arc;

use futures_util::future::join;
use kvd_core::lineage::Lineage;
use kvd_storage::datadir::Marker;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::handles::Handles;
use crate::limits::RECLAIM_LOOK;
use crate::threads::log_lane::{Random, draw_history};

/// `stored` is the content of the file at the start.
pub(super) fn run(handles: &Handles<'_>, mut stored: Lineage) -> impl Future<Output = ()> + use<> {
    let (cluster, readers) = (handles.cluster.clone(), handles.readers.clone());
    let (markers, random) = (handles.world.markers.clone(), Arc::clone(&handles.world.random));
    let mut known = cluster.lineage.subscribe();
    let store = async move {
        while let Ok(lineage) = known.wait_for(|it| *it != stored).await.map(|it| it.clone()) {
            let (markers, marker) = (markers.clone(), Marker::History(lineage.clone()));
            match readers.run(move || markers.write(&marker)).await {
                Some(Ok(())) => {
                    tracing::info!(%lineage, "the history is recorded");
                    stored = lineage;
                }
                failed => {
                    tracing::debug!(?failed, "the history is not recorded yet");
                    sleep(RECLAIM_LOOK).await;
                }
            }
        }
    };
    async move {
        join(choose(cluster, random), store).await;
    }
}

async fn choose(cluster: Cluster, random: Random) {
    while cluster.lineage.borrow().id().is_none() {
        let own = cluster.own_id();
        cluster.raft.until_lead(|lead| lead.known().is_some_and(|it| it.leader == own)).await;
        let is_settled = cluster.published.at().term == cluster.raft.term();
        if !is_settled || cluster.raft.peer_urls().len() > 1 {
            // Another member may know the id.
            cluster.peers.hurry();
            sleep(cluster.peers.timing().heartbeat).await;
        }
        if is_settled && cluster.leads() {
            let id = draw_history(&random);
            cluster.lineage.send_modify(|own| *own = own.clone().named(id));
            cluster.peers.hurry();
        }
    }
}
