//! The keys of a workload: one group at a time, until it has had its share of operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32};

use parking_lot::Mutex;

use super::Shared;

/// Keys in a group; a transaction uses up to all of them.
pub(super) const KEYS: i64 = 4;

/// Operations on one group.
const OPERATIONS: u32 = 150;

/// The groups of one workload.
pub(super) struct Lane {
    /// All its keys begin with this.
    pub(super) prefix: String,
    groups: Mutex<Groups>,
}

#[derive(Default)]
struct Groups {
    /// The groups whose keys are not deleted yet; the last one is in use.
    kept: Vec<Arc<Group>>,
    operations_left: u32,
}

/// Keys that are used together.
pub(super) struct Group {
    /// All its keys begin with this.
    pub(super) prefix: String,
    /// The history's name for its first key; the others follow.
    pub(super) first: i64,
    /// A recent value of the first key, which a compare-and-set may expect.
    pub(super) recent: AtomicI64,
    /// How often its lock was acquired.
    pub(super) acquisitions: AtomicU32,
}

impl Lane {
    /// A lane without groups.
    pub(super) fn new(prefix: String) -> Arc<Self> {
        Arc::new(Self { prefix, groups: Mutex::default() })
    }

    /// The group for one more operation. Its keys stay while the caller holds it.
    pub(super) fn group(&self, shared: &Shared) -> Arc<Group> {
        let mut groups = self.groups.lock();
        if groups.operations_left == 0 {
            let first = shared.unique() * KEYS;
            let prefix = format!("{}{first}/", self.prefix);
            let (recent, acquisitions) = Default::default();
            groups.kept.push(Arc::new(Group { prefix, first, recent, acquisitions }));
            groups.operations_left = OPERATIONS;
        }
        groups.operations_left -= 1;
        Arc::clone(groups.kept.last().expect("a group was just added, or has operations left"))
    }

    /// The prefix of a group that no client will use again.
    pub(super) fn retired(&self) -> Option<String> {
        let groups = self.groups.lock();
        let (_in_use, earlier) = groups.kept.split_last()?;
        let unused = earlier.iter().find(|group| Arc::strong_count(group) == 1);
        unused.map(|group| group.prefix.clone())
    }

    /// The keys of this group were deleted.
    pub(super) fn forget(&self, prefix: &str) {
        self.groups.lock().kept.retain(|group| group.prefix != prefix);
    }
}

impl Group {
    /// The store's key for a name in the history.
    pub(super) fn key(&self, name: i64) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// The numbers in a value: they are separated by commas, and padding follows a space. Anything else becomes -1, which
/// no client writes, so the checkers report it.
pub(super) fn numbers(value: &[u8]) -> Vec<i64> {
    let text = String::from_utf8_lossy(value);
    let numbers = text.split(' ').next().unwrap_or_default().split(',');
    numbers.map(|number| number.parse().unwrap_or(-1)).collect()
}

/// Numbers with this separator between them.
pub(super) fn joined(numbers: &[i64], separator: &str) -> String {
    numbers.iter().map(i64::to_string).collect::<Vec<_>>().join(separator)
}

/// The value of a register as EDN.
pub(super) fn scalar(kv: Option<&kvd_check::KeyValue>) -> String {
    kv.map_or_else(|| "nil".to_owned(), |kv| numbers(&kv.value)[0].to_string())
}
