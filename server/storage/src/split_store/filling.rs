//! Writes the large blocks of an arriving snapshot into files. Nothing counts before the inner store has their rows.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Meta, StoreError};

use super::catalog::inner_meta;
use super::file::{Indexed, ValueFile};
use crate::fs::Disk;
use crate::space::Plan;

/// The files of a new state.
pub struct Filling {
    disk: Arc<dyn Disk>,
    plan: Plan,
    sync_bytes: usize,
    waiting: Vec<(BlockId, Bytes)>,
    waiting_bytes: u64,
    blocks: usize,
    rows: Vec<(Bytes, Bytes)>,
}

impl Filling {
    /// Fills the directory of a state that has no files yet, with a sync after so many bytes.
    pub fn new(disk: Arc<dyn Disk>, plan: Plan, sync_bytes: u64) -> Self {
        let (waiting, rows) = (Vec::new(), Vec::new());
        let sync_bytes = usize::try_from(sync_bytes).unwrap_or(usize::MAX);
        Self { disk, plan, sync_bytes, waiting, waiting_bytes: 0, blocks: 0, rows }
    }

    /// Adds a [large block](kvd_core::mvcc::LargeBlock::is_one).
    pub fn put(&mut self, id: BlockId, block: &[u8]) -> Result<(), StoreError> {
        // A slice would keep a whole chunk of the stream in memory.
        self.waiting.push((id, Bytes::copy_from_slice(block)));
        self.waiting_bytes += block.len() as u64;
        if self.waiting_bytes >= self.plan.value_file_bytes() { self.write() } else { Ok(()) }
    }

    /// Makes all files durable. Returns the inner store's meta, and the ids and contents of its rows in
    /// [`Table::ValueFile`](kvd_core::checkpoint::Table::ValueFile).
    pub fn finish(mut self, meta: &Meta) -> Result<(Meta, Vec<(Bytes, Bytes)>), StoreError> {
        if !self.waiting.is_empty() {
            self.write()?;
        }
        Ok((inner_meta(meta, self.blocks, self.rows.len())?, self.rows))
    }

    fn write(&mut self) -> Result<(), StoreError> {
        // The log shares the device.
        let needed = std::mem::take(&mut self.waiting_bytes) + self.plan.spare_bytes();
        if self.disk.free_bytes().map_err(super::failed)? < needed {
            return Err(StoreError::NoSpace);
        }
        let (number, blocks) = (self.rows.len() as u64 + 1, std::mem::take(&mut self.waiting));
        let Indexed { file, entries, dead } =
            ValueFile::write(&*self.disk, number, blocks, self.sync_bytes)?;
        self.blocks += entries.len();
        self.rows.push((file.row_id(), file.row(&dead)));
        Ok(())
    }
}
