//! Samples of the state's hashes, taken by the applier at regular indexes. Members compare them all the time, because a
//! difference that is found late has spread. A member also samples its newest state whenever it is asked: in a quiet
//! cluster, all members are at one index.
//!
//! A sample describes the state after exactly one entry. Equal states have equal samples on every member, whatever each
//! of them did to its checkpoints, snapshots and compactions meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvd_core::ids::{Index, Revision};
use kvd_core::state::State;
use kvd_core::view::{StateHash, View};
use parking_lot::{Mutex, MutexGuard};

use crate::limits::STATE_SAMPLES_KEPT;

/// The state after one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// The entry.
    pub(crate) index: Index,
    /// The continuous hashes after it.
    pub(crate) hash: StateHash,
    /// The store's revision after it.
    pub(crate) revision: Revision,
    /// The compaction mark after it.
    pub(crate) compacted: Option<Revision>,
}

/// The newest samples of this member's state; clones share them.
#[derive(Clone)]
pub(crate) struct Samples {
    /// Entries between two samples.
    every: u64,
    kept: Arc<Mutex<Kept>>,
}

#[derive(Default)]
struct Kept {
    regular: VecDeque<Sample>,
    /// Those that were taken on request. They stay, so that a difference which one member has seen is seen by all.
    asked: BTreeMap<Index, Sample>,
}

impl Samples {
    /// Samples the state at each multiple of this index.
    pub(crate) fn new(every: u64) -> Self {
        assert!(every > 0, "a sample is taken at the latest after that many entries");
        Self { every, kept: Arc::default() }
    }

    /// Takes a sample if one is due after the last applied entry. Must be called after each entry.
    pub(crate) fn note(&self, state: &State) {
        let index = state.applied().index;
        if !index.0.is_multiple_of(self.every) {
            return;
        }
        let (revision, compacted) = state.revision_and_compacted();
        let sample = Sample { index, hash: state.hash(), revision, compacted };
        let kept = &mut self.lock().regular;
        // A second sample of one index could come from a replaced state, and make this member look diverged.
        assert!(
            kept.back().is_none_or(|newest| newest.index < index),
            "sample {index} is out of order"
        );
        if kept.len() == STATE_SAMPLES_KEPT {
            kept.pop_front();
        }
        kept.push_back(sample);
    }

    /// The index of the first sample after this one.
    pub(crate) fn next_after(&self, index: Index) -> Index {
        Index((index.0 / self.every + 1) * self.every)
    }

    /// Forgets all samples: the state was replaced, and they say nothing about the new one.
    pub(crate) fn clear(&self) {
        *self.lock() = Kept::default();
    }

    /// Takes a sample of the View that `newest` returns, and returns all samples, oldest first.
    pub(crate) fn with(&self, newest: impl FnOnce() -> View) -> Vec<Sample> {
        // Locked first, so that no sample of a replaced state follows `clear`.
        let Kept { regular, asked } = &mut *self.lock();
        let view = newest();
        let (index, revision, compacted) = (view.at().index, view.revision(), view.compacted());
        if index > Index(0) {
            asked.insert(index, Sample { index, hash: view.state_hash(), revision, compacted });
        }
        if asked.len() > STATE_SAMPLES_KEPT {
            asked.pop_first();
        }
        let mut all = asked.clone();
        all.extend(regular.iter().map(|sample| (sample.index, *sample)));
        all.into_values().collect()
    }

    /// The regular samples, oldest first.
    #[cfg(test)]
    pub(crate) fn all(&self) -> Vec<Sample> {
        self.lock().regular.iter().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        // A panic aborts the process; either way the content is whole.
        self.kept.lock()
    }
}
