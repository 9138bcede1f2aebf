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
use crate::sled_store::{Bulk, MirroredStore, SledStore};
use crate::split_store::Filling;

/// A state directory that is being filled.
pub struct Receiver {
    sled: Bulk,
    files: Filling,
    last: Option<BlockId>,
}

impl Receiver {
    /// Fills an empty store.
    pub fn new(store: SledStore) -> Result<Self, StoreError> {
        Self::syncing_after(store.plan().flush_bytes(), store)
    }

    /// Fills an empty store while no member runs here, so that no log waits for the device. Syncing this much takes
    /// little longer than syncing a quarter of it.
    pub fn alone(store: SledStore) -> Result<Self, StoreError> {
        let mut receiver = Self::syncing_after(4 * store.plan().flush_bytes(), store)?;
        receiver.files.hurry();
        Ok(receiver)
    }

    fn syncing_after(bytes: u64, store: SledStore) -> Result<Self, StoreError> {
        let files =
            Filling::new(Arc::new(RealDisk::new(store.dir())), store.options().clone(), bytes);
        Ok(Self { files, sled: Bulk::new(store, bytes)?, last: None })
    }

    /// Adds a block. They come in order, and their sequences must not be above the meta's.
    pub fn put_block(&mut self, id: BlockId, block: &Bytes) -> Result<(), StoreError> {
        if self.last.replace(id) >= Some(id) {
            return Err(StoreError::Corrupt(format!("block {id:?} is out of order")));
        }
        self.files
            .put(id, block)?
            .iter()
            .try_for_each(|(id, it)| self.sled.block(*id, &it.encode()))
    }

    /// Adds a table row; each id may occur only once.
    pub fn put_row(&mut self, table: Table, id: &[u8], row: &Bytes) -> Result<(), StoreError> {
        self.sled.row(table, id, row)
    }

    /// Makes the state durable and returns its store, ready to become the live one.
    pub fn finish(mut self, meta: Meta) -> Result<MirroredStore, StoreError> {
        let (meta, blocks, rows) = self.files.finish(&meta)?;
        blocks.iter().try_for_each(|(id, block)| self.sled.block(*id, &block.encode()))?;
        rows.iter().try_for_each(|(table, id, row)| self.sled.row(*table, id, row))?;
        MirroredStore::new(self.sled.finish(meta)?)
    }
}
