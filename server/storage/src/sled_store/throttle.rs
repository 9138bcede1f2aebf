//! Adds pauses to background work, so that work for clients finds a free processor.
//!
//! A compaction turns tens of thousands of records into garbage, on all members at the same time. Marking them takes
//! seconds of CPU time; without pauses, it delayed puts for as long.

use std::time::{Duration, Instant};

use super::SledStore;

/// Work between two pauses: shorter than the time slice after which a scheduler runs other threads.
const STRETCH: Duration = Duration::from_micros(500);

/// Length of a pause, relative to the work before it. With three members on two processors, they use half a processor
/// in total.
const REST: u32 = 5;

/// Limit on the total pauses of one piece of work, because the next commit waits for it.
const RESTS_MAX: Duration = Duration::from_millis(500);

/// The pauses of one piece of work.
pub(super) struct Throttle<'a> {
    store: &'a SledStore,
    since: Instant,
    left: Duration,
}

impl<'a> Throttle<'a> {
    /// Starts the work.
    pub(super) fn new(store: &'a SledStore) -> Self {
        Self { store, since: Instant::now(), left: RESTS_MAX }
    }

    /// To be called after each short step; pauses if it is time.
    pub(super) fn step(&mut self) {
        let worked = self.since.elapsed();
        if worked < STRETCH || self.left.is_zero() {
            return;
        }
        let rest = self.left.min(REST * worked);
        self.left -= rest;
        self.store.pace.rest(rest);
        self.since = Instant::now();
    }
}
