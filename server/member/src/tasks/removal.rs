//! Stops a member that was removed from its cluster. The member learns of its removal from its own log. If the others
//! no longer send it entries, it learns of it from their answers: each of them refuses its calls for this reason
//! ([`crate::peer::line`]).

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Fuse, FusedFuture as _, join_all};
use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::datadir::{Marker, MarkerFiles};
use tokio::time::{Instant, sleep};

use super::supervisor::Done;
use crate::availability::{Availability, PULSE, Presence, is_pause};
use crate::cluster::Cluster;
use crate::handles::Handles;
use crate::limits::GREETING;
use crate::peer::line::PERMANENTLY_REMOVED;
use crate::threads::ReaderPool;

/// Members with their peer URLs.
type Members = BTreeMap<MemberId, Vec<String>>;

/// Notices the removal of this member.
pub(super) struct Removal {
    cluster: Cluster,
    availability: Arc<Availability>,
    readers: ReaderPool,
    markers: MarkerFiles,
    /// The members to ask until the state contains this one. A new member may be removed before it has applied any entry.
    started_with: Members,
    interval: Duration,
}

impl Removal {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            readers: handles.readers.clone(),
            markers: handles.world.markers.clone(),
            started_with: handles.config.founders.clone(),
            interval: Duration::from_millis(handles.config.limits.heartbeat_ms),
        }
    }

    /// Stops this member for good once it was removed. The removal is noted on disk first, because at the next start
    /// there may be no other member left to report it.
    pub(super) async fn run(self) -> Done {
        self.until_removed().await;
        tracing::warn!(
            member = %self.cluster.own_id(), error = PERMANENTLY_REMOVED,
            "this member was removed from the cluster and stops"
        );
        self.cluster.peers.note_removed();
        let note = move || self.markers.write(&Marker::Removed(true));
        if let Some(Err(error)) = self.readers.write(note).await {
            tracing::warn!(%error, "could not record on disk that this member was removed");
        }
        self.availability.note_removed();
        Done
    }

    /// A member that misses its leader asks the others for the reason: at once, then once per election timeout.
    async fn until_removed(&self) {
        let Cluster { raft, peers, published, .. } = &self.cluster;
        let mut asked: Option<Instant> = None;
        loop {
            tokio::select! {
                biased;
                () = peers.told_removed() => return,
                () = sleep(self.interval) => {}
            }
            if active(Mutant::RemovedGoesOn) {
                continue;
            }
            let view = published.view();
            let nodes = &view.membership().1.nodes;
            if !nodes.is_empty() {
                peers.keep(|member| nodes.contains_key(&member));
            }
            if view.members().removed.contains(&raft.own_id()) {
                return;
            }
            if raft.misses_leader() && asked.is_none_or(|at| at.elapsed() >= raft.round_timeout()) {
                let has_joined = nodes.contains_key(&raft.own_id());
                ask(&self.cluster, if has_joined { nodes } else { &self.started_with }).await;
                asked = Some(Instant::now());
            }
        }
    }
}

/// Records that the process runs, and asks the other members after it was frozen.
pub(super) async fn keep_presence(cluster: Cluster, availability: Arc<Availability>) {
    let presence = availability.presence();
    let _recording = Recording(presence);
    let mut asking = pin!(Fuse::terminated());
    let mut ran_at = 0;
    loop {
        tokio::select! {
            biased;
            () = sleep(PULSE) => {}
            () = &mut asking => {}
        }
        // A removed member records no more times, and may wait long for its disk before it ends.
        if cluster.peers.is_removed() {
            continue;
        }
        // The clock is read once: the process may be frozen between any two lines, and while it asks.
        let now = presence.now();
        if is_pause(std::mem::replace(&mut ran_at, now), now) {
            asking.set(ask_after_pause(&cluster).fuse());
        } else if asking.is_terminated() {
            presence.confirm(now);
        }
    }
}

/// Ends with the task that records the time.
struct Recording<'a>(&'a Presence);

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

async fn ask_after_pause(cluster: &Cluster) {
    tracing::warn!(
        "this process was paused; asking the other members whether this one was removed"
    );
    let members = cluster.view().membership().1.nodes.clone();
    // A member that restarted meanwhile would seem silent on a connection whose end this process has not read yet.
    for member in members.keys() {
        cluster.peers.drop_channels(*member);
    }
    ask(cluster, &members).await;
}

/// Asks the other members whether this one was removed; [`crate::peer::pool::Peers::is_removed`] has the answer.
async fn ask(cluster: &Cluster, members: &Members) {
    let others = members.iter().filter(|(id, _)| **id != cluster.own_id());
    // Clients may wait for these answers.
    let limit = cluster.raft.round_timeout().min(GREETING);
    join_all(others.map(|(id, urls)| cluster.peers.greet(*id, urls, limit))).await;
}
