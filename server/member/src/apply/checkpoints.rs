//! When the applier cuts a checkpoint, and how it slows down while the one in flight is not durable.
//!
//! The checkpointer pauses after each step, to leave device and processors to writes. But if the changes in no durable
//! checkpoint reach 1.25 times the bytes of one checkpoint, it makes no more pauses. At twice these bytes, this
//! member's clients get only a narrow window, and at six times, applying waits.

use kvd_core::checkpoint::Meta;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::space::{Contents, Removal};

use super::ApplyWorker;
use crate::limits::{
    MARK_BYTES, UNSEALED_MAX, UNSEALED_NARROW, UNSEALED_URGENT, UNSEALED_WITHIN_BATCH_MAX,
};
use crate::memory::Use;

impl ApplyWorker {
    /// So many quarters of the bytes of one checkpoint.
    pub(super) fn quarters(&self, quarters: u64) -> u64 {
        let of_memory = self.budgets.memory.bytes(Use::Unsaved) / UNSEALED_WITHIN_BATCH_MAX;
        of_memory.min(self.volume.plan().checkpoint_bytes() / 4) * quarters
    }

    /// Whether more entries must wait for the checkpoint in flight.
    pub(super) fn is_ahead_of_disk(&self) -> bool {
        self.checkpoint_in_flight && self.state.unsealed_bytes() >= self.quarters(UNSEALED_MAX)
    }

    /// As changes pile up behind the checkpoint in flight, first ends its pauses, and then holds this member's clients back.
    pub(super) fn heed_backlog(&mut self) {
        let backlog = if self.checkpoint_in_flight { self.state.unsealed_bytes() } else { 0 };
        if backlog >= self.quarters(UNSEALED_URGENT) {
            self.state.hurry_checkpoint();
        }
        let is_narrow = backlog >= self.quarters(UNSEALED_NARROW);
        if std::mem::replace(&mut self.is_narrow, is_narrow) != is_narrow {
            self.budgets.writes.set_narrow(is_narrow);
        }
    }

    /// Has the cache of blocks follow the memory limit.
    pub(super) fn heed_memory(&mut self) {
        let bytes = self.budgets.memory.size(Use::BlockCache);
        if std::mem::replace(&mut self.cache_bytes, bytes) != bytes {
            self.state.limit_cache(bytes);
        }
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        let (applied, (_, members)) = (self.state.applied().index, self.state.membership());
        self.state.unsealed_bytes().max(self.entry_bytes) >= self.quarters(4)
            || self.rhythm.is_due(self.checkpointed_at, applied, members)
    }

    pub(super) fn checkpoint(&mut self) -> Option<Meta> {
        if self.checkpoint_in_flight {
            return None;
        }
        assert!(!self.void, "a state that failed is checkpointed");
        let mut checkpoint = self.state.checkpoint();
        assert!(checkpoint.meta.applied.index >= self.checkpointed_at, "a checkpoint goes back");
        if active(Mutant::ApplyTwice) {
            checkpoint.meta.applied.index.0 = checkpoint.meta.applied.index.0.saturating_sub(1);
        }
        self.checkpointed_at = checkpoint.meta.applied.index;
        self.entry_bytes = 0;
        self.volume.begin_checkpoint(self.contents());
        let meta = checkpoint.meta.clone();
        self.checkpoint_in_flight = true;
        (self.send_checkpoint)(self.generation, checkpoint);
        self.heed_backlog();
        Some(meta)
    }

    /// Tells the watch of free space of a state that is whole in its store.
    pub(super) fn note_stored(&self) {
        self.volume.note_state(self.contents());
    }

    fn contents(&self) -> Contents {
        let mark_bytes = MARK_BYTES * self.state.lease_count();
        let removal = Removal { tombstone_bytes: self.state.tombstone_bytes(), mark_bytes };
        Contents { index: self.state.applied().index, removal }
    }
}
