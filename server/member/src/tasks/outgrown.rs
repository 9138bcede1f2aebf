//! The way out for a member that has no room to catch up: neither for the entries that lead to the deletes, nor for a newer
//! state beside its own. Once a quorum of the others has newer states that would fit in place of its own, it deletes its
//! own and restarts, which fetches one. Its log and its vote stay.
//!
//! A member reports no state from its first shortage on, for longer than a report counts. So members that are all stuck
//! never rely on each other.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvd_core::checkpoint::{CheckpointStore as _, StoreError};
use kvd_core::ids::Index;
use kvd_storage::space::Room;

use crate::cluster::Cluster;
use crate::fatal::{FatalSignal, Restart};
use crate::handles::Handles;
use crate::stores::Stores;
use crate::threads::ReaderPool;
use crate::verdict::choice::Situation;

/// See the module.
pub(super) struct Outgrown {
    cluster: Cluster,
    stores: Arc<dyn Stores>,
    readers: ReaderPool,
    fatal: FatalSignal,
    standstill: Standstill,
}

impl Outgrown {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            stores: Arc::clone(&handles.world.stores),
            readers: handles.readers.clone(),
            fatal: handles.world.fatal.clone(),
            standstill: Standstill::default(),
        }
    }

    /// If the member is stuck and its state is superseded, returns the step that checks the sizes and gives it up.
    pub(super) fn look(
        &mut self,
        situation: &Situation,
        now: Duration,
    ) -> Option<BoxFuture<'static, ()>> {
        let Cluster { raft, peers, published, space, .. } = &self.cluster;
        let (applied, volume) = (published.applied(), Arc::clone(&space.volume));
        let progress = (applied, volume.measured().stored);
        let is_stuck =
            self.standstill.lasts(progress, volume.shortages(), now, situation.timing.hiccup());
        space.is_stuck.store(self.standstill.since.is_some(), Ordering::Relaxed);
        // A whole log would rebuild the same state.
        if !is_stuck || raft.purged() == Index(0) {
            return None;
        }
        let table = peers.table();
        let reports = situation.voters.iter().filter_map(|voter| peers.present(table.get(voter)?));
        let rooms = reports.filter(|report| !report.fenced).filter_map(|report| report.room);
        let others: Vec<_> = rooms.map(|room| (Index(room.applied), room.state_bytes)).collect();
        let state_bytes = successor_bytes(&others, situation.voters.len(), applied)?;
        let (stores, readers, fatal) =
            (Arc::clone(&self.stores), self.readers.clone(), self.fatal.clone());
        let give_up = move || {
            if !fits(state_bytes, stores.live().size_bytes()?, volume.room()) {
                return Ok(false);
            }
            volume.make_room_for_file();
            stores.supersede().map(|()| true)
        };
        Some(Box::pin(async move {
            let given_up: Option<Result<bool, StoreError>> = readers.run(give_up).await;
            match given_up {
                Some(Ok(true)) => fatal.raise(Restart(REASON.to_owned())),
                Some(Err(error)) => tracing::warn!(%error, "cannot make room for a newer state"),
                Some(Ok(false)) | None => {}
            }
        }))
    }
}

const REASON: &str =
    "the disk has no room for this member's state beside the newer one of the other members";

/// Finds out whether the member lacks room again and again, and makes no progress.
#[derive(Default)]
struct Standstill {
    /// The last entries that were applied and stored.
    progress: (Index, Index),
    shortages: u64,
    /// The first shortage since that progress.
    since: Option<Duration>,
}

impl Standstill {
    /// True at most once in each `limit`, at a new shortage.
    fn lasts(
        &mut self,
        progress: (Index, Index),
        shortages: u64,
        now: Duration,
        limit: Duration,
    ) -> bool {
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.since = None;
        }
        let is_new = std::mem::replace(&mut self.shortages, shortages) != shortages;
        let lasts = is_new && now - *self.since.get_or_insert(now) >= limit;
        if lasts {
            self.since = Some(now);
        }
        lasts
    }
}

/// The bytes of the largest state among the other voters, each given with its last entry, if a quorum of all voters has
/// everything that this member has applied.
fn successor_bytes(others: &[(Index, u64)], voters: usize, applied: Index) -> Option<u64> {
    let newer =
        others.iter().filter(|(index, _)| *index >= applied.max(Index(1))).map(|(_, bytes)| *bytes);
    newer.clone().max().filter(|_| 2 * newer.count() > voters)
}

/// Whether a member would accept entries again with another state in place of its own.
fn fits(state_bytes: u64, own_bytes: u64, room: Room) -> bool {
    !room.is_of_log && state_bytes + 2 * room.plan.critical_bytes() <= own_bytes + room.free_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quorum_of_newer_states_supersedes() {
        let of = |others: &[(u64, u64)], voters| {
            let others: Vec<_> = others.iter().map(|(at, bytes)| (Index(*at), *bytes)).collect();
            successor_bytes(&others, voters, Index(10))
        };
        assert_eq!(of(&[(10, 1), (12, 2)], 3), Some(2));
        assert_eq!([of(&[(9, 1), (12, 2)], 3), of(&[(12, 2)], 3)], [None, None]);
        assert_eq!([of(&[(12, 2)], 2), of(&[], 1), of(&[(12, 2); 2], 5)], [None; 3]);
    }

    #[test]
    fn a_shortage_that_passes_is_no_standstill() {
        let mut standstill = Standstill::default();
        let mut lasts = |seconds, applied, shortages| {
            let [now, limit] = [seconds, 3].map(Duration::from_secs);
            standstill.lasts((Index(applied), Index(0)), shortages, now, limit)
        };
        assert!(!lasts(1, 5, 0) && !lasts(100, 5, 1), "it was idle until now");
        assert!(!lasts(104, 5, 1) && !lasts(105, 6, 2) && !lasts(107, 6, 3));
        assert!(lasts(108, 6, 4) && !lasts(109, 6, 5));
    }
}
