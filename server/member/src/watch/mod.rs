//! Watches: streams of events, each sent exactly once and in order.
//!
//! ```text
//!   applier ──feed──> hub ──offer──> outbox of each stream ──> client
//!                      │  ▲                 │
//!               behind │  │ events          │ room again
//!                      ▼  │                 ▼
//!                     catch-up: one scan of history for all watchers that need it
//! ```
//!
//! The hub gets every revision once, in order. It alone decides what a watcher is sent. Events, answers and progress of
//! a stream go through one queue.
//!
//! - The hub hands out many waiting revisions before the streams run, and a stream joins the small ones of a watch. So
//!   a backlog costs few responses and writes, and a lone event waits for nothing.
//! - `prev_kv` is read once per event, from the View before the event, so compaction cannot remove it in between.
//! - Events that arrive during a scan are delivered from memory, so a watcher catches up even under constant writes.
//! - If the budget for large events is used up (`batch.rs`), watchers lag.

mod batch;
mod catch_up;
mod classes;
mod hub;
mod lagging;
mod large;
mod outbox;
mod request;
mod rights;
mod stream;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use kvd_core::ids::Revision;
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::Fatal;
use kvd_core::view::{Access, ReadError, View};
use kvd_telemetry::metrics::WatchMeters;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use self::catch_up::Manner;
use self::hub::{Delivering, Delivery, Found, Hub, ScanResult};
use self::outbox::Waiting;
use crate::apply::Published;
use crate::apply::feed::{Changes, Feed, event_bytes};
use crate::budget::{Budget, Budgets};
use crate::damage::Damage;
use crate::limits::{CATCH_UP_OFFER_BYTES, DELIVERY_BYTES, HUB_TURN_BYTES, WATCH_STREAM_BYTES_MIN};
use crate::threads::ReaderPool;

pub use self::batch::Batch;
pub use self::hub::{Counts, TOO_MANY};
pub use self::outbox::{Framing, Message};
pub use self::request::{Create, Interest, WatchId};
pub use self::rights::{INVALID_TOKEN, OLD_REVISION};
pub use self::stream::{WatchMessages, WatchStream};

/// All watches of a member.
pub(crate) struct Watches {
    hub: Mutex<Hub>,
    feed: Feed,
    published: Published,
    readers: ReaderPool,
    damage: Damage,
    meters: WatchMeters,
    waiting: Arc<Waiting>,
    budget: Budget,
    /// The last revision that the hub has handled.
    revision: watch::Sender<Revision>,
    /// Notified when a watcher is behind and its stream has room.
    behind: Notify,
    /// Whether a watch ends when its user loses the right to its keys.
    ends_watches: bool,
}

impl Watches {
    pub(crate) fn new(
        feed: Feed,
        published: Published,
        readers: ReaderPool,
        damage: Damage,
        meters: WatchMeters,
        budgets: &Budgets,
        ends_watches: bool,
    ) -> Self {
        let budget = budgets.events.clone();
        let revision = published.view().revision();
        Self {
            hub: Mutex::new(Hub::new(revision, budget.clone())),
            budget,
            feed,
            published,
            readers,
            damage,
            meters,
            waiting: Arc::new(Waiting::new(budgets.memory.clone())),
            revision: watch::Sender::new(revision),
            behind: Notify::new(),
            ends_watches,
        }
    }

    /// Numbers of streams and watches.
    pub(crate) fn counts(&self) -> Counts {
        self.hub().counts()
    }

    /// The number of events in the queues of all streams.
    pub(crate) fn pending_events(&self) -> usize {
        self.waiting.events()
    }

    /// Waits until the hub has handled every revision that can be read on this member. A watch that is created after
    /// that misses no event, and gets none from before its creation.
    async fn up_to_date(&self) {
        let visible = self.published.view().revision();
        let mut revision = self.revision.subscribe();
        // The sender lives as long as `self`, so waiting can only end with the revision.
        let _reached = revision.wait_for(|revision| *revision >= visible).await;
    }

    /// Delivers the applier's events to live watchers.
    pub(crate) async fn follow(self: Arc<Self>) -> Result<(), Fatal> {
        let mut turn_bytes = 0;
        loop {
            let slice = self.feed.next().await;
            let visible = self.judged_view(&mut self.hub()).at().index;
            match slice.changes {
                Some(changes) => {
                    let is_visible = changes.before.at().index < visible;
                    assert!(
                        is_visible || active(Mutant::EventBeforeApply),
                        "an event would be sent before its write can be read on this member"
                    );
                    self.deliver(changes, &mut turn_bytes).await?;
                    self.hub().reached(slice.revision);
                }
                None => self.hub().gap(slice.revision),
            }
            self.tell();
        }
    }

    /// Delivers the events of a slice, a revision at a time. `turn_bytes` counts the work since other tasks had a turn.
    async fn deliver(&self, changes: Changes, turn_bytes: &mut usize) -> Result<(), Fatal> {
        let Changes { revisions, before, at, .. } = changes;
        let ends = revisions.iter().scan(0, |end, events| {
            *end += events.len();
            Some(*end)
        });
        let ends: Vec<usize> = ends.collect();
        let mut delivering = Delivering::new(revisions.into_iter().flatten().collect());
        let wanted = {
            let hub = self.hub();
            let events = (0..ends.last().copied().unwrap_or(0)).filter(|at| {
                delivering.lacks_previous(*at) && hub.wants_prev(delivering.event(*at))
            });
            events.collect()
        };
        self.look_up(&mut delivering, &before, wanted).await?;
        let mut start = 0;
        for end in ends {
            // A watch that was created meanwhile may want previous values that were not looked up.
            let delivered = loop {
                let delivered = self.hub().deliver(&mut delivering, start..end);
                match delivered {
                    Delivery::Sent(events) => break events,
                    Delivery::LookUp(unknown) => {
                        self.look_up(&mut delivering, &before, unknown).await?
                    }
                }
            };
            let bytes: usize = (start..end).map(|at| event_bytes(delivering.event(at))).sum();
            *turn_bytes += bytes + delivered * DELIVERY_BYTES;
            start = end;
            self.meters.events.inc_by(delivered as u64);
            if *turn_bytes >= HUB_TURN_BYTES {
                *turn_bytes = 0;
                self.tell();
                tokio::task::yield_now().await;
            }
        }
        self.meters.lag_seconds.observe(at.elapsed().as_secs_f64());
        Ok(())
    }

    /// Looks up the values that events replaced: first in memory, then the missing ones together on a reader thread.
    async fn look_up(
        &self,
        delivering: &mut Delivering,
        before: &View,
        mut wanted: Vec<usize>,
    ) -> Result<(), Fatal> {
        let mut failed = None;
        wanted.retain(|at| match before.previous(delivering.event(*at), Access::Memory) {
            Ok(previous) => {
                delivering.set_previous(*at, previous);
                false
            }
            Err(ReadError::Miss) => true,
            Err(error) => {
                failed = Some(error.into_fatal());
                false
            }
        });
        if let Some(fatal) = failed {
            return Err(fatal);
        }
        if wanted.is_empty() {
            return Ok(());
        }
        loop {
            let events: Vec<_> = wanted.iter().map(|at| delivering.event(*at).clone()).collect();
            let view = before.clone();
            let read = self.readers.run(move || {
                let previous = events.iter().map(|event| view.previous(event, Access::Disk));
                previous.collect::<Result<Vec<_>, _>>()
            });
            match read.await {
                Some(Ok(found)) => {
                    for (at, previous) in wanted.into_iter().zip(found) {
                        delivering.set_previous(at, previous);
                    }
                    return Ok(());
                }
                Some(Err(ReadError::Damaged(_))) => self.damage.next_round().await,
                Some(Err(error)) => return Err(error.into_fatal()),
                // The process is ending. Clients read the events that were not sent from another member.
                None => std::future::pending().await,
            }
        }
    }

    /// Reads history for watchers that are behind, one scan at a time.
    pub(crate) async fn catch_up(self: Arc<Self>) -> Result<(), Fatal> {
        loop {
            let wanted = self.hub().next_turn();
            if wanted.is_empty() {
                self.behind.notified().await;
                continue;
            }
            let view = self.published.view();
            let current = view.revision();
            let manner = self.manner(Access::Disk);
            let waiting: Vec<_> = wanted.iter().map(|one| (one.watcher, one.next)).collect();
            let scan = self.readers.run(move || catch_up::scan(&view, wanted, manner));
            // Without readers, the process is ending.
            let Some(found) = scan.await else { return std::future::pending().await };
            if matches!(found, Err(ReadError::Damaged(_))) {
                self.hub().not_read(waiting.into_iter());
                self.damage.next_round().await;
                continue;
            }
            let found = found.map_err(ReadError::into_fatal)?;
            let mut covered = Vec::with_capacity(found.len());
            for one in found {
                match &one.events {
                    Some(Found::Read(batch)) if !batch.is_covered(&self.budget) => {
                        // The batches so far may hold the memory that this one needs.
                        self.deliver_scanned(std::mem::take(&mut covered), current)?;
                        batch.cover(&self.budget).await;
                    }
                    Some(Found::Large(large)) => large.release_later(),
                    _ => {}
                }
                covered.push(one);
            }
            self.deliver_scanned(covered, current)?;
            tokio::task::yield_now().await;
        }
    }

    /// Delivers what a scan found. Watchers that now lack only the events that happened during the scan get them from
    /// memory, under the hub's lock: otherwise they would never catch up with a store that is written to all the time.
    fn deliver_scanned(&self, found: Vec<ScanResult>, current: Revision) -> Result<(), Fatal> {
        let mut hub = self.hub();
        let view = self.judged_view(&mut hub);
        for one in found {
            hub.deliver_scanned(one, current, &self.meters.events);
        }
        let near = hub.nearly_there();
        if near.is_empty() {
            return Ok(());
        }
        let waiting: Vec<_> = near.iter().map(|one| (one.watcher, one.next)).collect();
        match catch_up::scan(&view, near, self.manner(Access::Memory)) {
            Ok(found) => {
                for one in found {
                    hub.deliver_scanned(one, view.revision(), &self.meters.events);
                }
            }
            // The events are no longer in memory, so the watchers get another turn that reads from disk.
            Err(ReadError::Miss) => hub.not_read(waiting.into_iter()),
            Err(error) => return Err(error.into_fatal()),
        }
        Ok(())
    }

    /// How to scan: each watcher is offered less if much data waits in all streams already.
    fn manner(&self, access: Access) -> Manner {
        let is_full = !self.waiting.has_room_for(0);
        let offer_bytes = if is_full { WATCH_STREAM_BYTES_MIN } else { CATCH_UP_OFFER_BYTES };
        Manner { access, offer_bytes }
    }

    /// Announces the hub's revision, and wakes the task that reads history if a watcher needs it.
    fn tell(&self) {
        let (revision, is_anyone_behind) = {
            let hub = self.hub();
            (hub.revision(), hub.is_anyone_behind())
        };
        self.revision.send_if_modified(|known| {
            // Another thread may have announced a later revision meanwhile.
            let is_news = revision > *known;
            *known = revision.max(*known);
            is_news
        });
        if is_anyone_behind {
            self.behind.notify_one();
        }
    }

    fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock()
    }
}
