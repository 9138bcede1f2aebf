//! Writes the large blocks of an arriving snapshot into files. Nothing counts before the inner store has their rows.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Meta, StoreError};

use super::FILE_BYTES;
use super::catalog::inner_meta;
use super::file::{Indexed, SYNC_BYTES, ValueFile};
use crate::fs::Disk;

/// Bytes that must stay free beside a new file, because the log shares the device.
const SPARE_BYTES: u64 = 16 << 20;

/// The files of a new state.
pub struct Filling {
    disk: Arc<dyn Disk>,
    sync_bytes: usize,
    waiting: Vec<(BlockId, Bytes)>,
    waiting_bytes: u64,
    blocks: usize,
    rows: Vec<(Bytes, Bytes)>,
}

impl Filling {
    /// Fills the directory of a state that has no files yet.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        let (waiting, rows) = (Vec::new(), Vec::new());
        Self { disk, sync_bytes: SYNC_BYTES, waiting, waiting_bytes: 0, blocks: 0, rows }
    }

    /// Like `new`, if no log waits for the device.
    pub(crate) fn alone(disk: Arc<dyn Disk>) -> Self {
        Self { sync_bytes: 8 * SYNC_BYTES, ..Self::new(disk) }
    }

    /// Adds a [large block](kvd_core::mvcc::LargeBlock::is_one).
    pub fn put(&mut self, id: BlockId, block: &[u8]) -> Result<(), StoreError> {
        // A slice would keep a whole chunk of the stream in memory.
        self.waiting.push((id, Bytes::copy_from_slice(block)));
        self.waiting_bytes += block.len() as u64;
        if self.waiting_bytes >= FILE_BYTES { self.write() } else { Ok(()) }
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
        let needed = 2 * std::mem::take(&mut self.waiting_bytes) + SPARE_BYTES;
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
