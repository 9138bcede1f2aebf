//! Writes the blocks of an arriving snapshot into files. Nothing counts before the inner store has their rows.

use std::collections::VecDeque;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockBytes, BlockId, Meta, StoreError};

use super::catalog::inner_meta;
use super::file::{BlockFile, Indexed, Row};
use super::for_files;
use crate::fs::Disk;
use crate::sled_store::StoreOptions;

/// Blocks for the inner store.
pub type Rest = Vec<(BlockId, BlockBytes)>;

/// The files of a new state.
pub struct Filling {
    disk: Arc<dyn Disk>,
    options: StoreOptions,
    file_bytes: u64,
    sync_bytes: u64,
    waiting: Rest,
    waiting_bytes: u64,
    inside_bytes: u64,
    /// Files that other threads write, the oldest first, and their largest number.
    writing: VecDeque<JoinHandle<Result<Indexed, StoreError>>>,
    writing_max: usize,
    blocks: u64,
    rows: Vec<Row>,
}

impl Filling {
    /// Fills the directory of a state that has no files yet, with a sync after so many bytes.
    pub fn new(disk: Arc<dyn Disk>, options: StoreOptions, sync_bytes: u64) -> Self {
        Self {
            disk,
            file_bytes: options.file_bytes(),
            options,
            sync_bytes,
            waiting: Vec::new(),
            waiting_bytes: 0,
            inside_bytes: 0,
            writing: VecDeque::new(),
            writing_max: 0,
            blocks: 0,
            rows: Vec::new(),
        }
    }

    /// Writes two files at a time on threads of their own, so that one uses the processor while the other is synced.
    pub(crate) fn hurry(&mut self) {
        // They share the memory of one.
        (self.writing_max, self.file_bytes) = (2, self.file_bytes / 2);
    }

    /// Adds a block.
    pub fn put(&mut self, id: BlockId, block: &[u8]) -> Result<Rest, StoreError> {
        // A slice would keep a whole chunk of the stream in memory.
        self.waiting.push((id, Bytes::copy_from_slice(block).into()));
        self.waiting_bytes += block.len() as u64;
        if self.waiting_bytes >= self.file_bytes { self.write() } else { Ok(Rest::new()) }
    }

    /// Makes all files durable. Returns the inner store's meta, its last blocks, and the rows that name the files.
    pub fn finish(mut self, meta: &Meta) -> Result<(Meta, Rest, Vec<Row>), StoreError> {
        let rest = self.write()?;
        self.wait_until(0)?;
        let meta = inner_meta(meta, [0, self.rows.len() as u64], [self.blocks, 0])?;
        Ok((meta, rest, std::mem::take(&mut self.rows)))
    }

    fn write(&mut self) -> Result<Rest, StoreError> {
        // The log shares the device.
        let needed = std::mem::take(&mut self.waiting_bytes) + (self.options.plan)().spare_bytes();
        let mut rest = std::mem::take(&mut self.waiting);
        let is_for_file = for_files(&self.options, self.inside_bytes, &rest)?;
        let blocks = rest.extract_if(.., |(_, block)| is_for_file(block));
        let blocks = Vec::from_iter(blocks.map(|(id, block)| (id, block.encode())));
        self.inside_bytes += rest.iter().map(|(_, it)| it.encoded_len() as u64).sum::<u64>();
        if blocks.is_empty() {
            return Ok(rest);
        }
        if !(self.options.room)(needed) {
            return Err(StoreError::NoSpace);
        }
        self.wait_until(self.writing_max.saturating_sub(1))?;
        let number = (self.rows.len() + self.writing.len()) as u64 + 1;
        let (disk, options, sync_bytes) =
            (Arc::clone(&self.disk), self.options.clone(), self.sync_bytes);
        let write = move || BlockFile::write(&*disk, &options, number, blocks, sync_bytes);
        match self.writing_max {
            0 => self.add(write()?),
            _ => {
                self.writing.push_back(thread::Builder::new().spawn(write).map_err(super::failed)?)
            }
        }
        Ok(rest)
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

    fn add(&mut self, Indexed { file, entries, marks }: Indexed) {
        self.blocks += entries.len() as u64;
        self.rows.extend(file.rows(&marks));
    }
}

/// The caller deletes the directory next.
impl Drop for Filling {
    fn drop(&mut self) {
        self.writing.drain(..).for_each(|thread| drop(thread.join()));
    }
}
