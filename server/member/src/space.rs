//! The free space of the whole cluster: every member reports its room, and admits a write that adds data only while a
//! quorum has room for it. So the reserves of a quorum stay free for deletes, compactions and changes of members.
//!
//! ```text
//!   1 storage/space    measures the volume; its plan derives all sizes and reserves
//!   2 tasks/probes     each member reports its bytes for growth, and the entry at which it measured them
//!   3 space/fit        the member that serves a write admits growth if a quorum has room for it and for all later
//!                      entries; the write waits if a newer report or the freeing of space may bring room; a member
//!                      that is behind the log counts only if a whole state fits too
//!   4 peer_side        a member below its critical bytes accepts no entries
//!   5 tasks/outgrown   if it then makes no progress, it replaces its state by a newer one that fits
//! ```
//!
//! If a restore or another program has taken the reserve, `request/write.rs` refuses deletes whose tombstones do not
//! fit.
//!
//! A full disk raises no alarm, and the cluster resumes by itself: an alarm outlives its reason, and one full follower
//! must not stop the others. The NOSPACE alarm is only for the quota.

mod fit;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvd_core::ids::{Index, MemberId, Revision};
use kvd_proto::peer;
use kvd_storage::log::RaftLog;
use kvd_storage::space::{Level, Measured, SpaceWatch, owed, stored};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use self::fit::{Fit, Offer, of_quorum};
use crate::apply::Published;
use crate::peer::pool::Peers;
use crate::raft::Raft;

/// See the module.
pub(crate) struct Space {
    pub(crate) volume: Arc<SpaceWatch>,
    log: RaftLog,
    raft: Raft,
    peers: Peers,
    published: Published,
    store: Mutex<StoreUse>,
    /// Bytes that may be admitted without another look, and until when.
    credit: Mutex<(u64, Instant)>,
    /// Bytes of admitted writes that have no outcome yet.
    admitted: AtomicU64,
    /// Whether this member may give its state up, so that no other member must rely on it.
    pub(crate) is_stuck: AtomicBool,
}

/// The findings of the task that frees space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoreUse {
    /// Bytes of the store that are neither data nor garbage.
    pub(crate) overhead_bytes: u64,
    /// The last compaction whose garbage was freed, or zero; `None` while space is being freed.
    pub(crate) freed: Option<Revision>,
}

/// The bytes that a write takes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Takes {
    /// In the log and in the store.
    Data(u64),
    /// Only in the log.
    Entry(u64),
}

/// Counts a write as long as the log may lack it.
pub(crate) struct Admitted<'a>(&'a AtomicU64, u64);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Space {
    pub(crate) fn new(
        volume: Arc<SpaceWatch>,
        log: RaftLog,
        raft: Raft,
        peers: Peers,
        published: Published,
    ) -> Self {
        let store = Mutex::new(StoreUse { overhead_bytes: 0, freed: Some(Revision(0)) });
        let (credit, admitted) = (Mutex::new((0, Instant::now())), AtomicU64::new(0));
        Self {
            volume,
            log,
            raft,
            peers,
            published,
            store,
            credit,
            admitted,
            is_stuck: AtomicBool::new(false),
        }
    }

    /// Admits a write; `None` if there is no room. Waits until the deadline while room is about to appear.
    pub(crate) async fn admit(&self, takes: Takes, deadline: Instant) -> Option<Admitted<'_>> {
        loop {
            let (bytes, fit) = match takes {
                Takes::Data(bytes) => (bytes, self.fit(bytes)),
                Takes::Entry(bytes) => (bytes, self.fit_in_log(bytes)),
            };
            match fit {
                Fit::Yes(_) => {
                    self.admitted.fetch_add(bytes, Ordering::Relaxed);
                    return Some(Admitted(&self.admitted, bytes));
                }
                Fit::Soon if Instant::now() < deadline => {
                    Box::pin(sleep(self.peers.unknown_distance().retry())).await;
                }
                Fit::Soon | Fit::No => return None,
            }
        }
    }

    /// A checkpoint frees the log, so an entry that adds no data only has to wait.
    fn fit_in_log(&self, bytes: u64) -> Fit {
        let Measured { room, stored } = self.volume.measured();
        let before = self.log.bytes_after(stored) + self.admitted.load(Ordering::Relaxed);
        let slack = room.plan.slack_bytes();
        let fits = before <= slack || owed(before + bytes, slack) <= room.entry_bytes();
        if fits { Fit::Yes(0) } else { Fit::Soon }
    }

    /// Bytes of tombstones for which no quorum has room.
    pub(crate) fn undeletable_bytes(&self) -> u64 {
        let voters = self.raft.voters();
        let rooms = voters.iter().filter_map(|voter| self.room(*voter));
        let mut all: Vec<u64> = rooms.map(|room| room.undeletable_bytes).collect();
        all.sort_unstable();
        all.get(voters.len() / 2).copied().unwrap_or(0)
    }

    /// Whether every write that adds data is refused.
    pub(crate) fn is_full(&self) -> bool {
        self.fit(0) == Fit::No
    }

    /// This member's part of its report.
    pub(crate) fn report(&self) -> peer::Room {
        let (Measured { room, stored: index }, store) = (self.volume.measured(), *self.store());
        let view = self.published.view();
        peer::Room {
            growth_bytes: room.growth_bytes(),
            stored: index.0,
            slack_bytes: room.plan.slack_bytes(),
            freed_revision: store.freed.map(|revision| revision.0),
            applied: if self.is_stuck.load(Ordering::Relaxed) { 0 } else { view.at().index.0 },
            undeletable_bytes: room.undeletable_bytes,
            state_bytes: view.stored_bytes() + stored(store.overhead_bytes),
        }
    }

    /// The findings of the task that frees space.
    pub(crate) fn store(&self) -> MutexGuard<'_, StoreUse> {
        self.store.lock()
    }

    fn room(&self, member: MemberId) -> Option<peer::Room> {
        if member == self.raft.own_id() {
            return Some(self.report());
        }
        self.peers.present(self.peers.table().get(&member)?)?.room
    }

    fn fit(&self, bytes: u64) -> Fit {
        let now = Instant::now();
        let mut credit = self.credit.lock();
        if let Some(left) = credit.0.checked_sub(bytes).filter(|_| now < credit.1) {
            credit.0 = left;
            return Fit::Yes(left);
        }
        let fit = self.look(bytes);
        *credit = match fit {
            Fit::Yes(left) => (left, now + self.peers.unknown_distance().retry()),
            Fit::Soon | Fit::No => (0, now),
        };
        fit
    }

    fn look(&self, bytes: u64) -> Fit {
        // This member takes no entries, so it could not wait for the answer.
        if self.volume.room().level == Level::Critical {
            return Fit::No;
        }
        let voters = self.raft.voters();
        let compacted = self.published.view().compacted().unwrap_or_default();
        // The other members admit writes too, which this one does not see.
        let members = voters.len().max(1) as u64;
        let admitted = members * self.admitted.load(Ordering::Relaxed);
        let (purged, state_bytes) = (self.raft.purged(), self.report().state_bytes);
        let offer = |member: MemberId| {
            let room = self.room(member)?;
            let offer = Offer {
                growth_bytes: room.growth_bytes,
                slack_bytes: room.slack_bytes,
                later_bytes: self.log.bytes_after(Index(room.stored)) + admitted,
                is_freeing: room.freed_revision.is_none_or(|freed| freed < compacted.0),
            };
            let is_behind = member != self.raft.own_id() && Index(room.applied) < purged;
            let is_stuck = room.applied == 0 && room.stored > 0;
            Some(if is_behind { offer.after_state(state_bytes, is_stuck) } else { offer })
        };
        let offers: Vec<_> = voters.iter().map(|voter| offer(*voter)).collect();
        let leader = self.raft.leader().and_then(|it| offer(it.leader));
        match of_quorum(&offers, leader, bytes) {
            Fit::Yes(left) => Fit::Yes(left / members),
            other => other,
        }
    }
}
