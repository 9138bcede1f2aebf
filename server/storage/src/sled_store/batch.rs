//! Writes items into the tree in batches, each after its room has been allocated.

use kvd_core::checkpoint::StoreError;
use sled::IVec;

use super::throttle::Throttle;
use super::{SledStore, commit, failed, items};

/// Items that were not passed to sled yet.
pub(super) struct Batch {
    items: Vec<(IVec, IVec)>,
    bytes: u64,
    /// Number of bytes after which the batch is written and flushed.
    bytes_max: u64,
}

impl Batch {
    /// A batch that is full after this many bytes.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { items: Vec::new(), bytes: 0, bytes_max }
    }

    /// Adds a record.
    pub(super) fn record(
        &mut self,
        store: &SledStore,
        name: &[u8],
        payload: &[u8],
    ) -> Result<(), StoreError> {
        for (key, value) in items::encode(name, payload) {
            self.item(key.into(), value.into());
        }
        if self.is_full() { self.flush(store) } else { Ok(()) }
    }

    /// Adds an item as it is.
    pub(super) fn item(&mut self, key: IVec, value: IVec) {
        self.bytes += (key.len() + value.len()) as u64;
        self.items.push((key, value));
    }

    /// Whether the batch is large enough to be written.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Writes the collected items and flushes them to the device.
    pub(super) fn flush(&mut self, store: &SledStore) -> Result<(), StoreError> {
        if self.items.is_empty() {
            return Ok(());
        }
        commit::assert_room(store, self.bytes)?;
        // There may be tens of thousands of rows and marks.
        let mut throttle = Throttle::new(store);
        for (key, value) in self.items.drain(..) {
            store.tree.insert(&key, &value).map_err(failed)?;
            store.count_accesses(&key, value.len())?;
            throttle.step();
        }
        self.bytes = 0;
        store.pace.flush(&store.tree)
    }
}
