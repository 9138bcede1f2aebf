//! Takes the pulse of the process, and stops a member that was removed from its cluster. The member learns of its removal
//! from its own log. If the others no longer send it entries, it learns of it from the probes: each member refuses its
//! calls for this reason ([`crate::peer::line`]).

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{Fuse, FusedFuture as _};
use kvd_core::mutants::{Mutant, active};
use kvd_storage::datadir::{Marker, MarkerFiles};
use kvd_storage::log::RaftLog;
use tokio::time::{sleep, sleep_until};

use super::supervisor::Done;
use crate::availability::Availability;
use crate::cluster::Cluster;
use crate::fatal::FatalSignal;
use crate::handles::Handles;
use crate::peer::line::{LATER_ENTRIES, PERMANENTLY_REMOVED};
use crate::peer::table::Table;
use crate::presence::Presence;
use crate::threads::ReaderPool;
use crate::threads::log_lane::SyncDelay;

/// Notices the removal of this member.
pub(super) struct Removal {
    cluster: Cluster,
    availability: Arc<Availability>,
    readers: ReaderPool,
    markers: MarkerFiles,
    log: RaftLog,
    fatal: FatalSignal,
    pause: SyncDelay,
}

impl Removal {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            readers: handles.readers.clone(),
            markers: handles.world.markers.clone(),
            log: handles.log.clone(),
            fatal: handles.world.fatal.clone(),
            pause: Arc::clone(&handles.world.pause),
        }
    }

    /// Stops this member for good once it was removed. The removal is noted on disk first, because at the next start
    /// there may be no other member left to report it.
    pub(super) async fn run(self) -> Done {
        let _recording = Recording(self.cluster.peers.presence());
        self.until_removed().await;
        let last = self.log.state().last.unwrap_or_default();
        let is_ahead = self.cluster.peers.is_ahead_of_forced(last);
        if !is_ahead {
            tracing::warn!(
                member = %self.cluster.own_id(), error = PERMANENTLY_REMOVED,
                "this member was removed from the cluster and stops"
            );
        }
        self.cluster.peers.note_removed();
        let markers = self.markers.clone();
        let marker = if is_ahead { Marker::RemovedWithLaterEntries } else { Marker::Removed(true) };
        let note = move || markers.write(&marker);
        if let Some(Err(error)) = self.readers.write(note).await {
            tracing::warn!(%error, "could not record on disk that this member was removed");
        }
        if is_ahead {
            self.fatal.raise(LATER_ENTRIES.to_owned());
        } else {
            self.availability.note_removed();
        }
        Done
    }

    async fn until_removed(&self) {
        let Cluster { raft, peers, published, .. } = &self.cluster;
        let (presence, timing) = (peers.presence(), peers.timing());
        let is_in_log = || published.view().members().removed.contains(&raft.own_id());
        let mut asking = pin!(Fuse::terminated());
        while !peers.is_removed() && (!is_in_log() || active(Mutant::RemovedGoesOn)) {
            let next = presence.next_tick(timing.tick());
            if presence.pulse(next, timing.retry()) {
                asking.set(self.ask_after_freeze().fuse());
            } else if asking.is_terminated() {
                presence.confirm();
            }
            tokio::select! {
                biased;
                () = peers.told_removed() => {}
                () = sleep_until(next) => {}
                () = &mut asking => {}
            }
            let pause = (self.pause)();
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }

    /// Waits for a new probe of each member. A quorum is not enough: it may have been frozen too.
    async fn ask_after_freeze(&self) {
        tracing::warn!(
            "this process was paused; asking the other members whether this one was removed"
        );
        let (peers, mut others) = (&self.cluster.peers, self.cluster.raft.peer_urls());
        others.remove(&self.cluster.own_id());
        let are_probed = |table: &Table, round| {
            let is_probed = |id| table.get(id).is_some_and(|it| it.contact.probed >= Some(round));
            others.keys().all(is_probed).then_some(())
        };
        peers
            .presence()
            .timeout(peers.timing().confirmation(), peers.probe_until(are_probed))
            .await;
    }
}

/// Ends with the task that takes the pulse.
struct Recording<'a>(&'a Presence);

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}
