//! Carries applied changes from the applier, which never waits, to the watch hub.
//!
//! The feed is bounded in bytes. Events that do not fit, or that happen while there is no watcher, are not kept: the
//! hub is told up to which revision events are missing, and its watchers read that part from history. So a slow watcher
//! never holds up the applier.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvd_core::event::Event;
use kvd_core::ids::Revision;
use kvd_core::view::View;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::memory::{Memory, Use};

/// Bytes that an event takes besides its key and value.
const EVENT_OVERHEAD: usize = 160;

/// The changes of one slice of entries.
pub(crate) struct Slice {
    /// The store's revision after it.
    pub(crate) revision: Revision,
    /// The events of each revision in order; `None` if they were not kept.
    pub(crate) changes: Option<Changes>,
}

/// Events, with a View in which to look up the values that they replaced.
pub(crate) struct Changes {
    /// One list per revision.
    pub(crate) revisions: Vec<Vec<Event>>,
    /// The View before these events: it keeps compaction from removing the replaced values.
    pub(crate) before: View,
    /// When the events became readable.
    pub(crate) at: Instant,
    bytes: usize,
}

/// The memory that an event takes.
pub(crate) fn event_bytes(event: &Event) -> usize {
    EVENT_OVERHEAD + event.kv.key.len() + event.kv.value.len()
}

impl Changes {
    /// Changes with the View that was published before them.
    pub(crate) fn new(revisions: Vec<Vec<Event>>, before: View) -> Self {
        let bytes = revisions.iter().flatten().map(event_bytes).sum();
        Self { revisions, before, at: Instant::now(), bytes }
    }
}

/// The queue from the applier to the hub; clones share it.
#[derive(Clone)]
pub(crate) struct Feed {
    memory: Memory,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    more: Notify,
    /// How many [`Interest`]s exist; without any, events are not kept.
    watching: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    slices: VecDeque<Slice>,
    bytes: usize,
}

/// Events are kept while this exists.
pub(crate) struct Interest(Feed);

impl Drop for Interest {
    fn drop(&mut self) {
        self.0.shared.watching.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Feed {
    pub(crate) fn new(memory: Memory) -> Self {
        Self { memory, shared: Arc::default() }
    }

    /// Keeps events from now on.
    pub(crate) fn interest(&self) -> Interest {
        self.shared.watching.fetch_add(1, Ordering::Relaxed);
        // Tells the hub of earlier changes at once, because a new watcher waits until the hub is up to date.
        self.shared.more.notify_one();
        Interest(self.clone())
    }

    /// Whether events are to be kept.
    pub(crate) fn is_watched(&self) -> bool {
        self.shared.watching.load(Ordering::Relaxed) > 0
    }

    /// Adds applied changes. Never waits: if they do not fit, they are dropped, and so is everything queued before
    /// them.
    pub(crate) fn push(&self, revision: Revision, changes: Option<Changes>) {
        let mut queue = self.shared.queue.lock();
        let bytes = changes.as_ref().map_or(0, |changes| changes.bytes);
        // A slice holds a View, so it must not stay queued until there is a watcher again.
        let is_held = changes.is_some();
        let is_gap_after_gap =
            changes.is_none() && queue.slices.back().is_some_and(|last| last.changes.is_none());
        if queue.bytes + bytes > self.memory.size(Use::Feed) && !queue.slices.is_empty() {
            *queue = Queue::default();
            queue.slices.push_back(Slice { revision, changes: None });
        } else if is_gap_after_gap {
            if let Some(last) = queue.slices.back_mut() {
                last.revision = revision;
            }
        } else {
            queue.bytes += bytes;
            queue.slices.push_back(Slice { revision, changes });
        }
        drop(queue);
        if is_held || self.is_watched() {
            self.shared.more.notify_one();
        }
    }

    /// The next slice, in order.
    pub(crate) async fn next(&self) -> Slice {
        loop {
            if let Some(slice) = self.take() {
                return slice;
            }
            self.shared.more.notified().await;
        }
    }

    fn take(&self) -> Option<Slice> {
        let mut queue = self.shared.queue.lock();
        let slice = queue.slices.pop_front()?;
        queue.bytes -= slice.changes.as_ref().map_or(0, |changes| changes.bytes);
        Some(slice)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvd_core::checkpoint::mem::MemStore;
    use kvd_core::event::{EventKind, KeyValue};
    use kvd_core::ids::ChangeId;
    use kvd_core::state::{Options, State};

    use super::*;

    fn changes(revision: i64, bytes: usize) -> Option<Changes> {
        let view = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap().view();
        let main = Revision(revision);
        let kv = KeyValue { value: Bytes::from(vec![0; bytes]), ..KeyValue::default() };
        let change = ChangeId { main, sub: 0 };
        let event = Event { kind: EventKind::Put, kv, change, prev: None };
        Some(Changes::new(vec![vec![event]], view))
    }

    #[tokio::test]
    async fn what_does_not_fit_is_told_as_a_gap() {
        let feed = Feed::new(Memory::ample());
        let _watching = feed.interest();
        feed.push(Revision(2), changes(2, Memory::ample().size(Use::Feed) / 2));
        feed.push(Revision(3), changes(3, Memory::ample().size(Use::Feed) / 2));
        feed.push(Revision(4), changes(4, 1));
        let gap = feed.next().await;
        assert!(gap.changes.is_none() && gap.revision == Revision(3));
        let after = feed.next().await;
        assert!(after.changes.is_some() && after.revision == Revision(4));
        assert_eq!(feed.shared.queue.lock().bytes, 0);
    }

    #[tokio::test]
    async fn one_slice_always_fits() {
        let feed = Feed::new(Memory::ample());
        let _watching = feed.interest();
        feed.push(Revision(2), changes(2, 2 * Memory::ample().size(Use::Feed)));
        assert!(feed.next().await.changes.is_some());
    }

    #[tokio::test]
    async fn gaps_come_as_one() {
        let feed = Feed::new(Memory::ample());
        for revision in 2..100 {
            feed.push(Revision(revision), None);
        }
        assert_eq!(feed.next().await.revision, Revision(99));
        assert!(feed.take().is_none());
    }
}
