//! Writes items into the tree in an order in which sled writes each item about once instead of four times.
//!
//! sled writes a whole leaf when it splits it, at seventeen items, and again with every tenth change. So the keys are
//! inserted first: leaves are split while they are nearly empty, and then hold fewer than ten items, whose values
//! follow one by one. For 300 MB of blocks, sled wrote 4.0 times as much before, and 1.2 times as much with this order.

use kvd_core::checkpoint::StoreError;
use sled::IVec;

use super::throttle::Throttle;
use super::{SledStore, commit, failed, items, verify};

/// Values up to this length are inserted with their keys, because a separate step would gain nothing.
const SMALL_BYTES: usize = 128;

/// Number of bytes written between two notifications of the cache: about one page of sled.
const PAGE_BYTES: usize = 32 * 1024;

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
        let is_small = |value: &IVec| value.len() <= SMALL_BYTES;
        // There may be tens of thousands of rows and marks.
        let mut throttle = Throttle::new(store);
        for (key, value) in &self.items {
            let first = if is_small(value) { value.clone() } else { IVec::default() };
            store.tree.insert(key, first).map_err(failed)?;
            throttle.step();
        }
        let mut written = 0;
        for (key, value) in self.items.drain(..).filter(|(_, value)| !is_small(value)) {
            written += value.len();
            store.tree.insert(&key, value).map_err(failed)?;
            if written >= PAGE_BYTES {
                verify::tell_cache(&store.tree, &key)?;
                written = 0;
            }
        }
        self.bytes = 0;
        store.pace.flush(&store.tree)
    }
}
