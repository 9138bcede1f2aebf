//! The quota limits the live data in the state, not the space that the store takes on disk. Live data is the same on
//! all members, and space that compaction freed counts as free at once.

use kvd_core::view::View;

use crate::handles::Handles;
use crate::limits::QUOTA_WARNING_PERCENT;

/// The quota in bytes if the flag is 0; etcd's default.
const QUOTA_DEFAULT: i64 = 2 << 30;

/// The total size of an empty etcd. Scripts that read it from etcdctl expect at least kilobytes.
const EMPTY_BYTES: u64 = 20 << 10;

/// Tells how close the store is to its quota.
#[derive(Clone)]
pub(crate) struct Quota {
    /// `None` for no limit.
    bytes: Option<u64>,
}

impl Quota {
    pub(crate) fn new(handles: &Handles<'_>) -> Self {
        let bytes = match handles.config.limits.quota_bytes {
            0 => QUOTA_DEFAULT,
            configured => configured,
        };
        Self { bytes: u64::try_from(bytes).ok() }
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

    /// The store's size for etcd's tools, which take a size near the quota for a sign that writes will stop, and the
    /// difference from the size in use for what a defragmentation would free. Garbage stops no write here, so it counts
    /// only up to the level of the first warning.
    pub(crate) fn total_bytes(&self, view: &View, garbage_bytes: u64) -> u64 {
        let warning = self.bytes.map_or(u64::MAX, |quota| quota / 100 * QUOTA_WARNING_PERCENT);
        (view.in_use_bytes() + garbage_bytes).max(EMPTY_BYTES).min(warning).max(view.in_use_bytes())
    }
}
