//! Decides which part of the store is worth a copy. Does no I/O.

use kvd_storage::space::{Plan, Room, stored};
use kvd_storage::split_store::Effort;

use crate::limits::{
    RECLAIM_COMPACTED_PERCENT, RECLAIM_DEAD_ONE_IN, RECLAIM_RATIO_PERCENT, RECLAIM_THOROUGH_ONE_IN,
};

/// How hard to try, if a client has asked or not. A copy takes the last bytes only if space is short anyway.
pub(super) fn effort(room: Room, is_asked: bool) -> Effort {
    let room_bytes = if room.is_short() { room.freeing_bytes } else { room.entry_bytes() };
    let dead_one_in = match (room.is_short(), is_asked) {
        (true, _) => RECLAIM_THOROUGH_ONE_IN,
        (false, true) => u64::MAX,
        (false, false) => RECLAIM_DEAD_ONE_IN,
    };
    Effort { room_bytes, dead_one_in, files_below: u64::MAX, growth_bytes: room.growth_bytes() }
}

/// Whether there is room for a copy of so many live bytes.
pub(super) fn fits(live_bytes: u64, effort: Effort) -> bool {
    stored(live_bytes) <= effort.room_bytes
}

/// Size of sled's file and its mirror, in bytes: the space they take on disk, and their live records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    pub(super) taken: u64,
    pub(super) alive: u64,
}

impl Head {
    /// The bytes that a copy would take, judging by the last one. That is needed because small records take more space
    /// than large ones, and table rows do not count as records.
    pub(super) fn needed(self, last: Option<Self>, plan: Plan) -> u64 {
        let then = last.map_or(0, |last| {
            // A nearly empty state says nothing about the space for each byte.
            if last.alive < plan.negligible_bytes() {
                return last.taken;
            }
            let taken = u128::from(last.taken) * u128::from(self.alive);
            u64::try_from(taken / u128::from(last.alive)).unwrap_or(u64::MAX)
        });
        self.alive.max(then)
    }

    /// Whether it takes much more than that.
    pub(super) fn is_worth_it(self, last: Option<Self>, plan: Plan, was_compacted: bool) -> bool {
        let percent = if was_compacted { RECLAIM_COMPACTED_PERCENT } else { RECLAIM_RATIO_PERCENT };
        self.taken > plan.negligible_bytes() + self.needed(last, plan).saturating_mul(percent) / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_had_smaller_is_left_as_it_is() {
        let size = |(taken, alive): (u64, u64)| Head { taken: taken << 20, alive: alive << 20 };
        let is_worth_it = |now, last: Option<_>, was_compacted| {
            size(now).is_worth_it(last.map(size), Plan::AMPLE, was_compacted)
        };
        assert!(is_worth_it((2000, 200), None, false) && !is_worth_it((300, 200), None, false));
        assert!(!is_worth_it((3, 0), None, false), "a new store takes some room too");
        // Small records take twice the space of their bytes.
        let last = Some((500, 200));
        assert!(!is_worth_it((500, 200), last, false) && !is_worth_it((1000, 400), last, false));
        assert!(
            is_worth_it((1100, 200), last, false) && is_worth_it((1000, 200), Some((1, 0)), false)
        );
        assert!(!is_worth_it((100, 0), Some((100, 0)), false), "the rows of leases stay");
        // A compaction frees a quarter, unless the last copy was no smaller.
        assert!(is_worth_it((1400, 1000), None, true) && !is_worth_it((1300, 1000), None, true));
        assert!(!is_worth_it((1400, 1000), Some((1400, 1000)), true));
    }
}
