//! Reports a state that a start has set aside, and deletes it once the member needs the room and agrees with a quorum.

use std::sync::Arc;

use super::supervisor::Done;
use crate::agreement::hear;
use crate::agreement::verdict::is_confirmed;
use crate::handles::Handles;
use crate::limits::RECLAIM_LOOK;

/// Ends when no such state is left.
pub(super) fn run(handles: &Handles<'_>) -> impl Future<Output = Done> + use<> {
    let (cluster, applier) = (handles.cluster.clone(), handles.applier.clone());
    let (fence, readers) = (handles.availability.fence().clone(), handles.readers.clone());
    let (stores, gauge) =
        (Arc::clone(&handles.world.stores), handles.world.meters.aside_bytes.clone());
    async move {
        loop {
            let (measured, stores) = (Arc::clone(&stores), Arc::clone(&stores));
            let bytes = match readers.run(move || measured.aside_bytes()).await {
                None | Some(Ok(0)) => break,
                // The listing fails while the system has no descriptors.
                Some(bytes) => bytes.unwrap_or(gauge.get().cast_unsigned()),
            };
            gauge.set(bytes.cast_signed());
            if cluster.space.volume.room().is_short() {
                let (own, members) = (cluster.own_id(), cluster.view().membership().1.clone());
                let told = hear(&cluster.peers, own, members.nodes, &applier, &fence).await;
                if is_confirmed(own, &told, &members.voters)
                    && let Some(Ok(())) = readers.run(move || stores.remove_aside()).await
                {
                    tracing::warn!(
                        bytes,
                        "deleted the state that was set aside, to free disk space"
                    );
                    break;
                }
            }
            tokio::time::sleep(RECLAIM_LOOK).await;
        }
        gauge.set(0);
        Done
    }
}
