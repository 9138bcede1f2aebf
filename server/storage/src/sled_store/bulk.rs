//! Fills an empty store record by record, for an arriving snapshot. Nothing counts until the end.

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Meta, StoreError, Table};

use super::batch::Batch;
use super::long_ids::{stored_id, stored_row};
use super::meta::{Covered, digest};
use super::{SledStore, commit, keys, verify};

/// The rows of a snapshot get the lowest possible sequence.
const ROW_SEQUENCE: u64 = 1;

/// An empty store that is being filled.
pub(crate) struct Bulk {
    store: SledStore,
    batch: Batch,
    blocks: u64,
    rows: u64,
    digest: u64,
}

impl Bulk {
    /// Fills an empty store, with a flush after so many bytes.
    pub(crate) fn new(store: SledStore, flush_bytes: u64) -> Result<Self, StoreError> {
        if store.sequence() != 0 {
            return Err(StoreError::Corrupt("the store for a snapshot is not empty".to_owned()));
        }
        Ok(Self { store, batch: Batch::new(flush_bytes), blocks: 0, rows: 0, digest: 0 })
    }

    /// Writes a block.
    pub(crate) fn block(&mut self, id: BlockId, block: &Bytes) -> Result<(), StoreError> {
        self.blocks += 1;
        self.write(&keys::block(id), block)
    }

    /// Writes a row.
    pub(crate) fn row(&mut self, table: Table, id: &[u8], row: &Bytes) -> Result<(), StoreError> {
        self.rows += 1;
        self.write(&keys::row(table, &stored_id(id), ROW_SEQUENCE), &stored_row(id, row))
    }

    fn write(&mut self, name: &[u8], payload: &[u8]) -> Result<(), StoreError> {
        self.digest = self.digest.wrapping_add(digest(name));
        self.batch.record(&self.store, name, payload)
    }

    /// Makes everything durable, verifies it against the meta, and only then writes the meta.
    pub(crate) fn finish(mut self, meta: Meta) -> Result<SledStore, StoreError> {
        if (self.blocks, self.rows) != (meta.blocks, meta.rows) || meta.sequence == 0 {
            return Err(StoreError::Corrupt(format!(
                "the snapshot claims {} blocks and {} rows, {} and {} came",
                meta.blocks, meta.rows, self.blocks, self.rows
            )));
        }
        let covered = Covered { meta, digest: self.digest };
        self.batch.flush(&self.store)?;
        commit::sync(&self.store)?;
        if verify::prove(&self.store, &covered)? {
            return Err(StoreError::Corrupt("the snapshot is ahead of its meta".to_owned()));
        }
        commit::seal(&self.store, covered)?;
        Ok(self.store)
    }
}
