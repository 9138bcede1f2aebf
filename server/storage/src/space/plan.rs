//! The one plan for a volume: every size and every reserve follows from the bytes that this member could use there.
//! Does no I/O.
//!
//! ```text
//!   free bytes   |--- critical ---|-------- the way out --------|----------- growth -----------|
//!                  a checkpoint     tombstones of all keys,       puts, and log for slow peers
//!                                   the copy of one file
//! ```
//! Without bytes for growth, a member is low on space. Below the critical bytes it accepts no entries.

use crate::fs::Shortage;

/// The smallest size in production: half a segment of sled.
pub const GRAIN_BYTES: u64 = 256 << 10;

/// Sizes are multiples of a unit, which is this fraction of the usable bytes.
const UNITS: u64 = 128;

/// From 4 GiB on, sizes stay as they are: larger files would only make each step of freeing space longer.
const UNIT_BYTES_MAX: u64 = 32 << 20;

/// More changes would take memory and make starts slow.
pub const CHECKPOINT_BYTES_MAX: u64 = 8 << 20;

/// Free bytes from which the plan does not depend on the member's own bytes.
pub(super) const AMPLE_BYTES: u64 = UNITS * UNIT_BYTES_MAX;

/// How much room is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// There is hardly room for a checkpoint: the member accepts no entries.
    Critical,
    /// Only the way out is left: the member has no room for commands that add data.
    Low,
    /// There is enough room.
    Plenty,
}

/// A volume, as one member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Bytes that the process may still write.
    pub free_bytes: u64,
    /// Bytes of the member's files.
    pub own_bytes: u64,
    /// The part of those that is ballast.
    pub ballast_bytes: u64,
    /// The resource that limits the member, unless the stated free bytes do.
    pub shortage: Option<Shortage>,
}

impl Volume {
    /// The volume's size would say less, because other programs may use any part of it.
    fn usable_bytes(self) -> u64 {
        self.free_bytes.saturating_add(self.own_bytes)
    }
}

/// The bytes that deleting and compacting all data could add before any are freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// A tombstone for each key.
    pub tombstone_bytes: u64,
    /// The rows that mark ended leases.
    pub mark_bytes: u64,
}

/// The sizes of a member's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    grain: u64,
    unit: u64,
    /// No larger than `unit`; it differs if the log has a smaller volume of its own.
    log_unit: u64,
}

impl Plan {
    /// The plan for a large volume.
    pub const AMPLE: Self =
        Self { grain: GRAIN_BYTES, unit: UNIT_BYTES_MAX, log_unit: UNIT_BYTES_MAX };

    /// The plan for these usable bytes.
    #[must_use]
    pub fn new(grain: u64, usable_bytes: u64) -> Self {
        let unit = (usable_bytes / UNITS).clamp(grain, UNIT_BYTES_MAX);
        Self { grain, unit, log_unit: unit }
    }

    /// The smallest size of anything, and that of the log's first segments.
    #[must_use]
    pub fn grain_bytes(self) -> u64 {
        self.grain
    }

    /// Bytes of changes or of entries after which a checkpoint is cut.
    #[must_use]
    pub fn checkpoint_bytes(self) -> u64 {
        self.log_unit.min(CHECKPOINT_BYTES_MAX)
    }

    /// Bytes of entries after the last checkpoint that the reserve covers: those of the next one, and of the one in flight.
    #[must_use]
    pub fn slack_bytes(self) -> u64 {
        2 * self.checkpoint_bytes()
    }

    /// Bytes of the next segment of a log of this length. A power of two, so that most segments can be reused.
    #[must_use]
    pub fn segment_bytes(self, log_bytes: u64) -> u64 {
        1 << (log_bytes / 8).clamp(self.grain, self.log_unit.min(64 * self.grain)).ilog2()
    }

    /// Free bytes for the copy of one file with its outlines, or of one shard of format 5.
    #[must_use]
    pub fn copy_bytes(self) -> u64 {
        8 * self.unit
    }

    /// The most bytes of blocks in sled. It writes each of them several times, and its cache ignores its limit for
    /// pages that are seldom read.
    #[must_use]
    pub fn newest_bytes(self) -> u64 {
        self.unit.min(4 * self.grain)
    }

    /// Bytes of garbage that are not worth a copy of anything.
    #[must_use]
    pub fn negligible_bytes(self) -> u64 {
        self.unit.min(16 * self.grain)
    }

    /// Bytes of blocks from which a file takes no more. They are sorted in memory. With smaller files, the
    /// values of a list would lie in more places.
    #[must_use]
    pub fn value_file_bytes(self) -> u64 {
        (self.copy_bytes() / 2).min(128 * self.grain)
    }

    /// Bytes written between two syncs; small, so that one sync does not delay those of the log for long.
    #[must_use]
    pub fn flush_bytes(self) -> u64 {
        self.checkpoint_bytes().min(4 * self.grain)
    }

    /// Free bytes for a small file or for one write of sled, which pads segments and moves a page.
    #[must_use]
    pub fn spare_bytes(self) -> u64 {
        4 * self.grain
    }

    /// Free bytes for a start, and for a few more unless the volume is tiny. sled writes its page table and fills its last
    /// segment, or is rebuilt.
    #[must_use]
    pub fn ballast_bytes(self, own_bytes: u64) -> u64 {
        let more = self.unit.min(2 * self.spare_bytes()) + (own_bytes / 32).min(8 * UNIT_BYTES_MAX);
        2 * self.spare_bytes() + more / self.grain * self.grain
    }

    /// Free bytes below which a member accepts no entries.
    #[must_use]
    pub fn critical_bytes(self) -> u64 {
        2 * self.spare_bytes() + self.checkpoint_bytes()
    }

    /// Free bytes below which a volume with only the log is low on space.
    fn low_bytes_of_log(self) -> u64 {
        self.critical_bytes() + stored(self.slack_bytes())
    }

    /// Free bytes below which the state's volume is low on space. If a share of the keys is deleted, their tombstones
    /// take that share of their reserve, and the emptiest file needs at most the other share of its own. So one
    /// reserve serves both.
    fn low_bytes(self, removal: Removal) -> u64 {
        let way_out = stored(removal.tombstone_bytes).max(self.copy_bytes()) + removal.mark_bytes;
        self.low_bytes_of_log().saturating_add(way_out)
    }
}

/// The most bytes that a store takes for so many bytes of blocks.
#[must_use]
pub fn stored(block_bytes: u64) -> u64 {
    block_bytes.saturating_add(block_bytes / 8)
}

/// What may grow on a member's volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The sizes of files.
    pub plan: Plan,
    /// How much room is left.
    pub level: Level,
    /// Free bytes on the volume with the least room.
    pub free_bytes: u64,
    /// Free bytes below which that volume is low on space.
    pub low_bytes: u64,
    /// Whether that volume has only the log.
    pub is_of_log: bool,
    /// See [`Volume::shortage`].
    pub shortage: Option<Shortage>,
    /// Bytes for a copy that frees space. It may take all, the ballast too: without that copy, the member would stay
    /// full for good.
    pub freeing_bytes: u64,
    /// Bytes of tombstones for which there is no room. It is zero unless the reserve was taken by a restore, or by another
    /// program.
    pub undeletable_bytes: u64,
}

impl Room {
    /// Divides the free bytes of the state's volume, and of the log's if it has its own. The level falls at once, but
    /// rises only with a grain more than it needs, so that it does not flap.
    #[must_use]
    pub fn assess(
        grain: u64,
        state: Volume,
        log: Option<Volume>,
        removal: Removal,
        before: Level,
    ) -> Self {
        let of_log = Plan::new(grain, log.unwrap_or(state).usable_bytes());
        let plan = Plan::new(grain, state.usable_bytes());
        let plan = Plan { log_unit: plan.unit.min(of_log.unit), ..plan };
        let freeing_bytes =
            state.free_bytes.saturating_add(state.ballast_bytes).saturating_sub(plan.spare_bytes());
        let deletable = state.free_bytes.saturating_sub(plan.critical_bytes()) / 17 * 16;
        let undeletable_bytes = removal.tombstone_bytes.saturating_sub(deletable);
        let room = |volume: Volume, low_bytes: u64, is_of_log| {
            let Volume { free_bytes, shortage, .. } = volume;
            let is_above =
                |limit: u64, level| free_bytes > limit + u64::from(before <= level) * grain;
            let level = if !is_above(plan.critical_bytes(), Level::Critical) {
                Level::Critical
            } else if !is_above(low_bytes, Level::Low)
                || shortage.is_some_and(|it| it != Shortage::Quota)
            {
                Level::Low
            } else {
                Level::Plenty
            };
            Self {
                plan,
                level,
                free_bytes,
                low_bytes,
                is_of_log,
                shortage,
                freeing_bytes,
                undeletable_bytes,
            }
        };
        let of_state = room(state, plan.low_bytes(removal), false);
        let of_log = log.map(|log| room(log, plan.low_bytes_of_log(), true));
        let left = |room: &Self| (room.level, room.growth_bytes());
        of_log.filter(|of_log| left(of_log) < left(&of_state)).unwrap_or(of_state)
    }

    /// Bytes for commands that add data.
    #[must_use]
    pub fn growth_bytes(self) -> u64 {
        if self.level == Level::Plenty { self.free_bytes - self.low_bytes } else { 0 }
    }

    /// Bytes for entries of any kind.
    #[must_use]
    pub fn entry_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.plan.critical_bytes())
    }

    /// Whether so little is left that garbage is worth removing even where it is thin.
    #[must_use]
    pub fn is_short(self) -> bool {
        self.growth_bytes() < self.plan.copy_bytes()
    }

    /// The most bytes of a log of this length that are kept for a follower that is slow or that receives a state. A
    /// large store takes minutes to send, so a fixed limit would keep a member from ever catching up under load. The
    /// log gives way as the store grows.
    #[must_use]
    pub fn log_bytes_max(self, log_bytes: u64) -> u64 {
        if self.level == Level::Plenty {
            log_bytes.saturating_add(self.growth_bytes()) / 3
        } else {
            0
        }
    }
}

/// The bytes that entries after the last checkpoint may still take in log and store, beyond this slack.
#[must_use]
pub fn owed(entry_bytes: u64, slack_bytes: u64) -> u64 {
    entry_bytes.saturating_sub(slack_bytes).saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn room(size: u64, own_bytes: u64, before: Level) -> Room {
        let volume = Volume { free_bytes: size - own_bytes, own_bytes, ..Volume::default() };
        Room::assess(GRAIN_BYTES, volume, None, Removal::default(), before)
    }

    #[test]
    fn sizes_follow_the_volume() {
        let sizes = |mib: u64| {
            let Room { plan, low_bytes, .. } = room(mib * MIB, 0, Level::Plenty);
            [plan.segment_bytes(u64::MAX), plan.checkpoint_bytes(), plan.copy_bytes(), low_bytes]
                .map(|bytes| bytes >> 10)
        };
        assert_eq!(sizes(32), [256, 256, 2048, 4928]);
        assert_eq!(sizes(512), [4096, 4096, 32_768, 48_128]);
        assert_eq!(sizes(4096), [16_384, 8192, 262_144, 290_816]);
        assert_eq!(sizes(1 << 20), sizes(4096));
        assert_eq!(Plan::AMPLE.segment_bytes(0), GRAIN_BYTES, "a short log has small segments");
    }

    #[test]
    fn the_tombstones_of_all_keys_stay_free() {
        let volume = Volume { free_bytes: 100 * MIB, own_bytes: 412 * MIB, ..Volume::default() };
        let level = |tombstones: u64| {
            let removal = Removal { tombstone_bytes: tombstones * MIB, mark_bytes: 10 * MIB };
            Room::assess(GRAIN_BYTES, volume, None, removal, Level::Plenty).level
        };
        assert_eq!([level(60), level(70)], [Level::Plenty, Level::Low]);
        let undeletable = |tombstones: u64| {
            let removal = Removal { tombstone_bytes: tombstones * MIB, mark_bytes: 0 };
            Room::assess(GRAIN_BYTES, volume, None, removal, Level::Plenty).undeletable_bytes / MIB
        };
        assert_eq!([undeletable(70), undeletable(100)], [0, 11]);
    }

    #[test]
    fn a_small_volume_of_the_log_makes_no_small_files() {
        let state = Volume { free_bytes: 100 << 30, own_bytes: 0, ..Volume::default() };
        let log = Volume { free_bytes: 2 * MIB, own_bytes: 30 * MIB, ..Volume::default() };
        let room = Room::assess(GRAIN_BYTES, state, Some(log), Removal::default(), Level::Plenty);
        assert!(room.is_of_log && room.level == Level::Critical);
        assert_eq!(room.plan.copy_bytes(), Plan::AMPLE.copy_bytes());
        assert_eq!(room.plan.checkpoint_bytes(), GRAIN_BYTES);
    }

    #[test]
    fn a_full_member_has_its_ballast_to_free_space() {
        let full =
            Volume { free_bytes: MIB, own_bytes: 77 * MIB, ballast_bytes: 4 * MIB, shortage: None };
        let room = Room::assess(GRAIN_BYTES, full, None, Removal::default(), Level::Plenty);
        assert_eq!((room.entry_bytes(), room.freeing_bytes), (0, 4 * MIB));
    }

    proptest! {
        #[test]
        fn the_way_out_is_left_when_growth_ends(size in 16 * MIB..8192 * MIB, used in 0..=1000u64) {
            let own = size / 1000 * used;
            let [falling, rising] = [Level::Plenty, Level::Critical].map(|it| room(size, own, it));
            prop_assert!(rising.level <= falling.level);
            prop_assert!(room(size, own / 2, Level::Plenty).level >= falling.level);
            let copy = falling.plan.copy_bytes();
            if falling.level == Level::Plenty {
                prop_assert!(falling.entry_bytes() - falling.growth_bytes() > copy);
            }
            prop_assert!(used > 500 || rising.level == Level::Plenty, "half a volume is not full");
        }
    }
}
