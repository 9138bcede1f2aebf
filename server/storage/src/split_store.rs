//! A checkpoint store that keeps large values in plain files, and everything else in another store, whose rows name
//! these files.
//!
//! ```text
//!   commit   large blocks -> a new file, synced;  then the inner commit, with a row for each file that changed
//!   merge    live blocks of sparse or small files -> a new file, synced;  the next commit takes it up
//!   delete   files that no durable row names
//! ```
//!
//! A file never changes, and counts only once a row names it. So the inner store's commit decides alone what a power cut
//! leaves. Opening reads no value: their checksums are verified by each read.
//!
//! sled reads values together with their keys, which slows starts and lists. So from format 4 on, each block with one
//! large value lies in such a file. After an upgrade, the scrub first compresses what it can, and merges then move the
//! other large blocks out of sled.
//!
//! A list reads neighbouring blocks with one call, and first announces its reads to the system. A start reads only
//! outlines and indexes. If these are damaged, it derives them from the blocks, and the file is merged.

mod catalog;
mod file;
mod filling;
mod merge;
mod outlines;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use kvd_core::codec::Format;
use kvd_core::mutants::{Mutant, active};
use kvd_core::mvcc::LargeBlock;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use self::catalog::Catalog;
pub use self::catalog::Usage;
pub use self::file::FOLDER;
use self::file::{Indexed, SYNC_BYTES, ValueFile};
pub use self::filling::Filling;
pub use self::merge::Effort;
use crate::fs::{Disk, OpenMode};

/// An empty file that says that damage could not be repaired block by block.
pub(crate) const SUSPECT: &str = "SUSPECT";

/// See the module.
pub struct SplitStore {
    inner: Arc<dyn CheckpointStore>,
    /// The state's directory.
    disk: Arc<dyn Disk>,
    /// Never held during a call of the device.
    catalog: RwLock<Catalog>,
    /// Held during a commit, and while a merged file is staged.
    writer: Mutex<()>,
    next_number: AtomicU64,
    writes_files: AtomicBool,
    converts: AtomicBool,
    is_suspect: AtomicBool,
    /// Blocks that a merge could not copy.
    damaged: Mutex<Vec<BlockId>>,
}

impl SplitStore {
    /// Opens the files that the inner store names, in the state's directory. Changes nothing there.
    pub fn open(inner: Arc<dyn CheckpointStore>, disk: Arc<dyn Disk>) -> Result<Self, StoreError> {
        let (present, mut named) = (file::numbers(&*disk)?, Vec::new());
        // A million leases are not read twice for nothing. If all files are lost, `rows` finds that.
        if !present.is_empty() {
            inner.rows(&mut |table, id, row| {
                if table == Table::ValueFile {
                    named.push(ValueFile::open(&*disk, file::number_of(&id)?, &row)?);
                }
                Ok(())
            })?;
        }
        let names = disk.list(Path::new("")).map_err(failed)?;
        Ok(Self {
            next_number: AtomicU64::new(
                present.iter().max().map_or(1, |last| last.saturating_add(1)),
            ),
            catalog: RwLock::new(Catalog::new(inner.meta()?, named, present)),
            inner,
            disk,
            writer: Mutex::new(()),
            damaged: Mutex::default(),
            writes_files: AtomicBool::new(false),
            converts: AtomicBool::new(false),
            is_suspect: AtomicBool::new(names.iter().any(|name| name == SUSPECT)),
        })
    }

    /// Lets commits write all large blocks into files. The data directory must have [`Format::Fourth`].
    pub fn begin_files(&self) {
        self.writes_files.store(true, Ordering::Relaxed);
    }

    /// The same, and lets merges move large blocks out of the inner store.
    pub fn begin_conversion(&self) {
        self.begin_files();
        self.converts.store(true, Ordering::Relaxed);
    }

    /// The space that large blocks take.
    pub fn usage(&self) -> Usage {
        self.catalog().usage()
    }

    /// Whether a block is in a file.
    pub fn has_in_file(&self, id: BlockId) -> bool {
        self.catalog().locate(id).is_some()
    }

    /// Has the next merges copy the files that were deleted, which stay readable only as long as they are open. Returns
    /// whether there are any.
    pub fn note_deleted_files(&self) -> Result<bool, StoreError> {
        // In this order, because a file exists before a row names it.
        let named = Vec::from_iter(self.catalog().files.values().map(|it| Arc::clone(&it.file)));
        let present = BTreeSet::from_iter(file::numbers(&*self.disk)?);
        let deleted = named.iter().filter(|file| !present.contains(&file.number));
        Ok(deleted.inspect(|file| file.note_damage()).count() > 0)
    }

    /// Writes the large blocks of a checkpoint, unless an earlier release may still have to read the directory.
    fn write_large(&self, checkpoint: &Checkpoint) -> Result<Option<Indexed>, StoreError> {
        let large =
            || checkpoint.blocks.iter().filter_map(|(id, it)| Some((*id, it.large()?.clone())));
        let is_allowed = self.writes_files.load(Ordering::Relaxed)
            || self.catalog().in_use().next().is_some()
            || large().any(|(_, block)| Format::of_block(&block) >= Format::Fourth);
        if !is_allowed {
            return Ok(None);
        }
        self.write(large().collect())
    }

    fn write(&self, blocks: Vec<(BlockId, Bytes)>) -> Result<Option<Indexed>, StoreError> {
        if blocks.is_empty() {
            return Ok(None);
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        ValueFile::write(&*self.disk, number, blocks, SYNC_BYTES).map(Some)
    }

    fn writer(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    fn catalog(&self) -> RwLockReadGuard<'_, Catalog> {
        self.catalog.read()
    }

    fn catalog_mut(&self) -> RwLockWriteGuard<'_, Catalog> {
        self.catalog.write()
    }
}

impl CheckpointStore for SplitStore {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        Ok(self.catalog().meta.clone())
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _writer = self.writer();
        let mut outlines = self.catalog().outlines();
        let mut inside = BTreeMap::new();
        self.inner.blocks(&mut |id, block| {
            outlines.visit_before(Some(id), visit)?;
            if LargeBlock::is_one(&block) {
                inside.insert(id, block.len() as u64);
            }
            visit(id, block)
        })?;
        outlines.visit_before(None, visit)?;
        self.catalog_mut().inside = inside;
        Ok(())
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _writer = self.writer();
        self.inner.rows(&mut |table, id, row| {
            if table != Table::ValueFile {
                return visit(table, id, row);
            }
            let number = file::number_of(&id)?;
            let is_open = self.catalog().files.contains_key(&number);
            if is_open { Ok(()) } else { Err(file::corrupt(number, "is missing")) }
        })
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let (positions, inside): (Vec<usize>, Vec<BlockId>) = {
            let catalog = self.catalog();
            ids.iter().copied().enumerate().filter(|(_, id)| catalog.locate(*id).is_none()).unzip()
        };
        let mut blocks = vec![None; ids.len()];
        for (at, block) in positions.into_iter().zip(self.inner.some_blocks(&inside)?) {
            blocks[at] = block;
        }
        // The files come second, because a block may have left the inner store meanwhile, but never returns to it.
        let wanted = {
            let catalog = self.catalog();
            let missing = (0..ids.len()).filter(|at| blocks[*at].is_none());
            let located = missing.filter_map(|at| Some((catalog.locate(ids[at])?, at)));
            located.map(|((file, span), at)| (Arc::clone(file), span, at)).collect()
        };
        file::read_all(wanted, |at, block| blocks[at] = Some(block))?;
        Ok(blocks)
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let _writer = self.writer();
        let fresh = self.write_large(checkpoint)?;
        let (inner, change) = self.catalog().plan(checkpoint, fresh.as_ref())?;
        if active(Mutant::ValueFileDeletedEarly) {
            change.emptied().for_each(|number| drop(self.disk.remove_file(&file::path(number))));
        }
        let committed = self.inner.commit(&inner);
        match (&committed, fresh) {
            (Ok(()), _) => self.catalog_mut().apply(change),
            // The next attempt writes it again. After any other error, a durable row may name it.
            (Err(StoreError::NoSpace), Some(fresh)) => {
                self.disk.remove_file(&file::path(fresh.file.number)).map_err(failed)?;
            }
            (Err(_), _) => {}
        }
        committed
    }

    fn hurry(&self, sequence: u64) {
        self.inner.hurry(sequence);
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.inner.size_bytes()? + self.usage().file_bytes)
    }

    fn expect_no_reads(&self) {
        self.inner.expect_no_reads();
    }

    fn take_damaged(&self) -> Vec<BlockId> {
        std::mem::take(&mut self.damaged.lock())
    }

    fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Acquire)
    }

    fn set_suspect(&self, is_suspect: bool) -> Result<(), StoreError> {
        let (disk, path) = (&self.disk, Path::new(SUSPECT));
        let changed = if is_suspect {
            disk.open(path, OpenMode::Create).map(drop)
        } else {
            disk.remove_file(path)
        };
        match changed {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(failed(error));
            }
            _ => disk.sync_dir(Path::new("")).map_err(failed)?,
        }
        self.is_suspect.store(is_suspect, Ordering::Release);
        Ok(())
    }
}

fn failed(error: io::Error) -> StoreError {
    StoreError::Failed(error.to_string())
}
