//! Writes the large blocks of an arriving snapshot into files. Nothing counts before the inner store has their rows.

use std::collections::VecDeque;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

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
    /// Files that other threads write, the oldest first, and their largest number.
    writing: VecDeque<JoinHandle<Result<Indexed, StoreError>>>,
    writing_max: usize,
    blocks: usize,
    rows: Vec<(Bytes, Bytes)>,
}

impl Filling {
    /// Fills the directory of a state that has no files yet, with a sync after so many bytes.
    pub fn new(disk: Arc<dyn Disk>, plan: Plan, sync_bytes: u64) -> Self {
        let (waiting, rows) = (Vec::new(), Vec::new());
        let sync_bytes = usize::try_from(sync_bytes).unwrap_or(usize::MAX);
        let (writing, writing_max) = (VecDeque::new(), 0);
        Self {
            disk,
            plan,
            sync_bytes,
            waiting,
            waiting_bytes: 0,
            writing,
            writing_max,
            blocks: 0,
            rows,
        }
    }

    /// Writes two files at a time on threads of their own, so that one uses the processor while the other is synced.
    pub(crate) fn hurry(&mut self) {
        self.writing_max = 2;
    }

    /// Adds a [large block](kvd_core::mvcc::LargeBlock::is_one).
    pub fn put(&mut self, id: BlockId, block: &[u8]) -> Result<(), StoreError> {
        // A slice would keep a whole chunk of the stream in memory.
        self.waiting.push((id, Bytes::copy_from_slice(block)));
        self.waiting_bytes += block.len() as u64;
        // Files that are written together share the memory of one.
        let file_bytes = self.plan.value_file_bytes() / self.writing_max.max(1) as u64;
        if self.waiting_bytes >= file_bytes { self.write() } else { Ok(()) }
    }

    /// Makes all files durable. Returns the inner store's meta, and the ids and contents of its rows in
    /// [`Table::ValueFile`](kvd_core::checkpoint::Table::ValueFile).
    pub fn finish(mut self, meta: &Meta) -> Result<(Meta, Vec<(Bytes, Bytes)>), StoreError> {
        if !self.waiting.is_empty() {
            self.write()?;
        }
        self.wait_until(0)?;
        Ok((inner_meta(meta, self.blocks, self.rows.len())?, std::mem::take(&mut self.rows)))
    }

    fn write(&mut self) -> Result<(), StoreError> {
        // The log shares the device.
        let needed = std::mem::take(&mut self.waiting_bytes) + self.plan.spare_bytes();
        if self.disk.free_bytes().map_err(super::failed)? < needed {
            return Err(StoreError::NoSpace);
        }
        self.wait_until(self.writing_max.saturating_sub(1))?;
        let number = (self.rows.len() + self.writing.len()) as u64 + 1;
        let (disk, blocks) = (Arc::clone(&self.disk), std::mem::take(&mut self.waiting));
        let sync_bytes = self.sync_bytes;
        let write = move || ValueFile::write(&*disk, number, blocks, sync_bytes);
        match self.writing_max {
            0 => self.add(write()?),
            _ => {
                self.writing.push_back(thread::Builder::new().spawn(write).map_err(super::failed)?)
            }
        }
        Ok(())
    }

    /// Waits until only so many files are being written.
    fn wait_until(&mut self, writing: usize) -> Result<(), StoreError> {
        while self.writing.len() > writing
            && let Some(oldest) = self.writing.pop_front()
        {
            self.add(oldest.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(())
    }

    fn add(&mut self, Indexed { file, entries, dead }: Indexed) {
        self.blocks += entries.len();
        self.rows.push((file.row_id(), file.row(&dead)));
    }
}

/// The caller deletes the directory next.
impl Drop for Filling {
    fn drop(&mut self) {
        self.writing.drain(..).for_each(|thread| drop(thread.join()));
    }
}
