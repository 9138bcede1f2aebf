//! The two limits on a growing store: the quota, and the free space of this member's disk.
//!
//! The quota limits the live data in the state, not the space that the store takes on disk. Live data is the same on
//! all members, and space that compaction freed counts as free at once. The store itself never shrinks, so an alarm
//! that depended on its size would never end.

use kvd_core::view::View;
use kvd_storage::space::Level;
use tokio::sync::watch;

use crate::handles::Handles;

/// The quota in bytes if the flag is 0; etcd's default.
const QUOTA_DEFAULT: i64 = 2 << 30;

/// Tells how close the store is to its limits.
#[derive(Clone)]
pub(crate) struct Quota {
    /// `None` for no limit.
    bytes: Option<u64>,
    space: watch::Receiver<Level>,
}

impl Quota {
    pub(crate) fn new(handles: &Handles<'_>) -> Self {
        let bytes = match handles.config.limits.quota_bytes {
            0 => QUOTA_DEFAULT,
            configured => configured,
        };
        Self { bytes: u64::try_from(bytes).ok(), space: handles.world.space.clone() }
    }

    pub(crate) fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// Whether at least this part of the quota is used.
    pub(crate) fn is_used(&self, view: &View, percent: u64) -> bool {
        self.bytes.is_some_and(|quota| view.in_use_bytes() >= quota / 100 * percent)
    }

    /// Whether the quota allows the store to grow by this much.
    pub(super) fn allows(&self, view: &View, more_bytes: u64) -> bool {
        self.bytes.is_none_or(|quota| view.in_use_bytes().saturating_add(more_bytes) < quota)
    }

    /// How much free space the disk has.
    pub(crate) fn disk(&self) -> Level {
        *self.space.borrow()
    }
}
