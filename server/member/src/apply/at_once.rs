//! Applies a few quick entries on the thread of consensus.
//!
//! To wake the applier's thread, and to be woken by it, costs many times more than a put. But heartbeats must not wait,
//! so all other entries, checkpoints and compaction stay on the applier's thread.

use kvd_core::state::State;

use super::{Applier, ApplyError, ApplyWorker, Committed};
use crate::limits::APPLY_AT_ONCE_ENTRIES_MAX;

impl Applier {
    /// Leaves all entries to the applier's thread during a read with a low priority. Such a reader can lose its processor
    /// for long while it holds a lock of the state.
    pub(crate) async fn beside_slow_read<T>(&self, read: impl Future<Output = T>) -> T {
        let _permit = self.at_once.acquire().await;
        read.await
    }

    /// Applies and removes the quick entries at the front, unless the applier is busy. Returns whether nothing is left
    /// for the applier's thread.
    pub(super) fn apply_at_once(&self, entries: &mut Committed) -> Result<bool, ApplyError> {
        if entries.len() <= APPLY_AT_ONCE_ENTRIES_MAX
            && let Ok(_permit) = self.at_once.try_acquire()
            && let Some(worker) = self.worker.upgrade()
            && let Some(mut worker) = worker.try_lock()
            && !worker.void
        {
            worker.apply_while(entries, State::is_quick).map_err(|error| worker.end(error))?;
            return Ok(entries.is_empty() && !worker.needs_its_thread());
        }
        Ok(false)
    }
}

impl ApplyWorker {
    /// Whether there is more to do after a batch than to report it.
    fn needs_its_thread(&self) -> bool {
        self.compaction_blocked
            || self.is_ahead_of_disk()
            || (!self.checkpoint_in_flight && self.is_checkpoint_due())
    }
}
