//! Turns an arriving snapshot into a complete, verified state directory. This runs outside Raft, so that the member
//! keeps voting and answering heartbeats meanwhile.
//!
//! The snapshot is streamed into an empty store in a directory that `CURRENT` does not name. Records are flushed as
//! they arrive. Nothing counts until [`Receiver::finish`] has made everything durable and verified it against the meta.
//! If a receiver is dropped earlier, the next start deletes its directory.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Meta, StoreError, Table};

use crate::fs::RealDisk;
use crate::sled_store::{Loading, MayShard, ShardedStore, SledStore};
use crate::split_store::Filling;

/// A state directory that is being filled.
pub struct Receiver {
    sled: Loading,
    files: Filling,
}

impl Receiver {
    /// Fills an empty store.
    pub fn new(store: SledStore, may_shard: MayShard) -> Result<Self, StoreError> {
        Self::syncing_after(store.plan().flush_bytes(), store, may_shard)
    }

    /// Fills an empty store while no member runs here, so that no log waits for the device. Syncing this much takes
    /// little longer than syncing a quarter of it.
    pub fn alone(store: SledStore, may_shard: MayShard) -> Result<Self, StoreError> {
        let mut receiver = Self::syncing_after(4 * store.plan().flush_bytes(), store, may_shard)?;
        receiver.files.hurry();
        Ok(receiver)
    }

    fn syncing_after(
        bytes: u64,
        store: SledStore,
        may_shard: MayShard,
    ) -> Result<Self, StoreError> {
        let files = Filling::new(Arc::new(RealDisk::new(store.dir())), store.plan(), bytes);
        Ok(Self { files, sled: Loading::new(store, may_shard, bytes)? })
    }

    /// Adds a block. Its sequence must not be above the meta's.
    pub fn put_block(&mut self, id: BlockId, block: &Bytes) -> Result<(), StoreError> {
        self.sled.block(id, block)
    }

    /// Adds a [large block](kvd_core::mvcc::LargeBlock::is_one) to a file of values, which needs the fourth format.
    pub fn put_large(&mut self, id: BlockId, block: &[u8]) -> Result<(), StoreError> {
        self.files.put(id, block)
    }

    /// Adds a table row; each id may occur only once.
    pub fn put_row(&mut self, table: Table, id: &[u8], row: &Bytes) -> Result<(), StoreError> {
        self.sled.row(table, id, row)
    }

    /// Makes the state durable and returns its store, ready to become the live one.
    pub fn finish(mut self, meta: Meta) -> Result<ShardedStore, StoreError> {
        let (meta, rows) = self.files.finish(&meta)?;
        rows.iter().try_for_each(|(id, row)| self.sled.row(Table::ValueFile, id, row))?;
        self.sled.finish(&meta)
    }
}
