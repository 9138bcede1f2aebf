//! Whether physical compaction is under way, and how long it has waited for a reader: one that still uses old data
//! keeps compaction from freeing it.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::ids::Revision;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::limits::COMPACTION_BLOCKED_TOLD_AFTER;

/// The current wait; clones share it.
#[derive(Clone, Default)]
pub(crate) struct Pins {
    wait: Arc<Mutex<Option<Wait>>>,
    is_compacting: Arc<watch::Sender<bool>>,
}

struct Wait {
    since: Instant,
    is_told: bool,
}

impl Pins {
    /// Compaction waits for a reader that began when history was compacted up to this revision; zero for never.
    pub(crate) fn blocked(&self, now: Instant, oldest: Revision) {
        let mut wait = self.lock();
        let wait = wait.get_or_insert(Wait { since: now, is_told: false });
        let waited = now - wait.since;
        if waited >= COMPACTION_BLOCKED_TOLD_AFTER && !std::mem::replace(&mut wait.is_told, true) {
            tracing::warn!(
                seconds = waited.as_secs(), begun_at = %oldest,
                "compaction frees nothing: a snapshot transfer or a hash of all keys still reads the \
                 history before it"
            );
        }
    }

    /// No reader blocks compaction any more; `goes_on` tells whether more is left to compact. Returns whether more was
    /// left before.
    pub(crate) fn released(&self, goes_on: bool) -> bool {
        *self.lock() = None;
        self.is_compacting.send_replace(goes_on)
    }

    /// Notes whether something is left to compact.
    pub(crate) fn set_compacting(&self, is_compacting: bool) {
        self.is_compacting.send_replace(is_compacting);
    }

    /// Whether something is left to compact.
    pub(crate) fn is_compacting(&self) -> bool {
        *self.is_compacting.borrow()
    }

    /// Returns once nothing is left to compact.
    pub(crate) async fn compacted(&self) {
        // The sender lives in `self`, so the channel never closes.
        let mut compacting = self.is_compacting.subscribe();
        let _open = compacting.wait_for(|compacting| !compacting).await;
    }

    /// How long compaction has waited for a reader; zero if it does not wait.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        self.lock().as_ref().map_or(Duration::ZERO, |wait| now - wait.since)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Wait>> {
        // A panic aborts the process; either way the content is whole.
        self.wait.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_counted_from_its_first_moment() {
        let (pins, begun) = (Pins::default(), Instant::now());
        let after = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(pins.waited(after(0)), Duration::ZERO);
        for (seconds, is_told) in [(10, false), (50, false), (70, true), (90, true)] {
            pins.blocked(after(seconds), Revision(0));
            assert_eq!(pins.lock().as_ref().map(|wait| wait.is_told), Some(is_told), "{seconds}");
        }
        assert_eq!(pins.waited(after(100)), Duration::from_secs(90));
        assert!(!pins.released(true) && pins.released(false));
        assert_eq!(pins.waited(after(110)), Duration::ZERO);
    }
}
