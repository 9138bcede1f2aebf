//! Decides how many expired leases are ended together.
//!
//! A batch shares its syncs and its messages, so large batches end leases fast. But a client's write waits behind the
//! batch in flight. So batches grow while they take little longer than a single write, and shrink when they take longer.

use std::time::Duration;

use kvd_core::lease::deadlines::Overdue;

use crate::limits::{
    FAIR_SLACK_FOR_LIGHT, LEASE_BATCH_KEY_BYTES, LEASE_BATCH_MAX, LEASE_BATCH_MIN,
};

/// The size of the next batch, from the times of the earlier ones.
pub(super) struct Pace {
    leases: usize,
    /// The time that a write takes without a batch. Each smallest batch measures it anew, so a disk that became slow, or
    /// a busy client, does not keep the batches small.
    single: Duration,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { leases: LEASE_BATCH_MIN, single: Duration::MAX }
    }

    /// The most leases in the next batch.
    pub(super) fn leases(&self) -> usize {
        self.leases
    }

    /// Notes how long a batch took, from its proposal until it was applied.
    pub(super) fn note(&mut self, leases: usize, took: Duration) {
        self.single = if leases <= LEASE_BATCH_MIN { took } else { self.single.min(took) };
        let is_quick = took <= self.single + self.single.max(FAIR_SLACK_FOR_LIGHT);
        let next = if is_quick { leases + leases / 4 + LEASE_BATCH_MIN } else { leases * 3 / 4 };
        self.leases = next.clamp(LEASE_BATCH_MIN, LEASE_BATCH_MAX);
    }
}

/// The number of leases at the front that may be in flight together; at least one. The times of earlier batches do not
/// tell that the next leases have many keys.
pub(super) fn fitting(leases: &[Overdue], key_bytes: impl Fn(&Overdue) -> u64) -> usize {
    let mut bytes = 0_u64;
    let fits = leases.iter().take_while(|lease| {
        bytes = bytes.saturating_add(key_bytes(lease));
        bytes <= LEASE_BATCH_KEY_BYTES
    });
    fits.count().max(1)
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{Index, LeaseId};

    use super::*;

    /// Ends 100,000 leases, and returns the whole time and the longest batch. Times are in microseconds.
    fn end_all(pace: &mut Pace, commit: u64, each: u64) -> (Duration, Duration) {
        let (mut left, mut all, mut longest) = (100_000, Duration::ZERO, Duration::ZERO);
        while left > 0 {
            let leases = pace.leases().min(left);
            let took = Duration::from_micros(commit + each * leases as u64);
            pace.note(leases, took);
            (left, all, longest) = (left - leases, all + took, longest.max(took));
        }
        (all, longest)
    }

    #[test]
    fn batches_are_large_enough_and_delay_a_write_little() {
        // A fast disk, a usual one, a cloud volume, distant members.
        for commit in [100, 1_000, 10_000, 40_000] {
            let (all, longest) = end_all(&mut Pace::new(), commit, 15);
            assert!(all < Duration::from_secs(5), "{all:?} with commits of {commit} µs");
            let commit = Duration::from_micros(commit);
            assert!(
                longest < 3 * commit.max(FAIR_SLACK_FOR_LIGHT),
                "{longest:?} beside {commit:?}"
            );
        }
    }

    #[test]
    fn a_disk_that_became_slow_does_not_keep_batches_small() {
        let mut pace = Pace::new();
        end_all(&mut pace, 1_000, 15);
        let (all, _) = end_all(&mut pace, 20_000, 15);
        assert!(all < Duration::from_secs(5), "{all:?}");
    }

    #[test]
    fn leases_with_many_keys_end_a_few_at_a_time() {
        let leases = [Overdue { id: LeaseId(1), granted_at: Index(1) }; 10];
        for (each, fit) in [(0, 10), (LEASE_BATCH_KEY_BYTES / 3, 3), (u64::MAX, 1)] {
            assert_eq!(fitting(&leases, |_| each), fit);
        }
    }
}
