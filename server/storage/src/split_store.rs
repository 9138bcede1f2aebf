//! A checkpoint store that keeps most blocks in plain files. An inner store has the rows, which also name these files,
//! and the newest blocks of small values.
//!
//! ```text
//!   commit   large blocks, and small ones that would overfill the inner store -> a new file, synced;
//!            then the inner commit, with a row for each file that changed
//!   merge    blocks of the inner store, or live blocks of sparse, small, damaged or outdated files -> a new file, synced;
//!            the next commit takes it up
//!   delete   files that no durable row names
//! ```
//!
//! A file never changes, and counts only once a row names it. So the inner store's commit decides alone what a power cut
//! leaves. A start reads only outlines and indexes; each read of a block verifies its checksum. If an outline is damaged,
//! the start reads the block instead, and the file is merged.
//!
//! Files of large values need format 4, and those with small ones format 6. Until the directory may have that format,
//! the blocks stay in the inner store.

mod catalog;
mod file;
mod filling;
mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kvd_core::checkpoint::{
    BlockBytes, BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table,
};
use kvd_core::codec::{Format, Marks};
use kvd_core::mutants::{Mutant, active};
use kvd_core::mvcc::OutlinedBlock;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub use self::catalog::Usage;
use self::catalog::{Catalog, Inside};
pub use self::file::FOLDER;
pub(crate) use self::file::SHARDS;
use self::file::{BlockFile, Indexed, Place, Window};
pub use self::filling::{Filling, Rest};
pub use self::merge::{Effort, Merged};
use crate::fs::{Disk, OpenMode};
use crate::sled_store::StoreOptions;

/// An empty file that says that damage could not be repaired block by block.
pub(crate) const SUSPECT: &str = "SUSPECT";

/// See the module.
pub struct SplitStore {
    inner: Arc<dyn CheckpointStore>,
    /// The state's directory.
    disk: Arc<dyn Disk>,
    options: StoreOptions,
    /// Only a start holds it during a call of the device.
    catalog: RwLock<Catalog>,
    /// Held during a commit, and while a merged file is staged.
    writer: Mutex<()>,
    next_number: AtomicU64,
    is_suspect: AtomicBool,
    /// Blocks that a merge could not copy.
    damaged: Mutex<Vec<BlockId>>,
}

impl SplitStore {
    /// Opens the files that the inner store names, in the state's directory. Changes nothing there.
    pub fn open(
        inner: Arc<dyn CheckpointStore>,
        disk: Arc<dyn Disk>,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        let mut named = BlockFile::open_shards(&*disk, &inner.rows_of(Table::Shard)?)?;
        for (id, row) in inner.rows_of(Table::ValueFile)? {
            named.push(BlockFile::open(&*disk, &id, &row)?);
        }
        let (present, names) = (file::numbers(&*disk)?, disk.list(Path::new("")).map_err(failed)?);
        let last = present.iter().filter(|number| !file::is_shard(**number)).max();
        Ok(Self {
            next_number: AtomicU64::new(last.map_or(1, |last| last + 1)),
            catalog: RwLock::new(Catalog::new(inner.meta()?, named, present)),
            inner,
            disk,
            options,
            writer: Mutex::new(()),
            damaged: Mutex::default(),
            is_suspect: AtomicBool::new(names.iter().any(|name| name == SUSPECT)),
        })
    }

    /// The space that blocks take.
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
        let named = self.files();
        let present = BTreeSet::from_iter(file::numbers(&*self.disk)?);
        let deleted = named.iter().filter(|file| !present.contains(&file.number));
        Ok(deleted.inspect(|file| file.note_damage()).count() > 0)
    }

    /// Verifies the index and the outlines of the next file after this number, and returns its number. If they are
    /// damaged, the next merge copies the file.
    pub fn verify_keys_after(&self, number: u64) -> Result<Option<u64>, StoreError> {
        let next = self.catalog().files.range(number + 1..).next().map(|it| Arc::clone(&it.1.file));
        let (Some(file), mut window) = (next, Window::default()) else { return Ok(None) };
        let mut verify = |(_, place)| file.outline(place, &mut window).map(drop);
        match file.entries().and_then(|entries| entries.into_iter().try_for_each(&mut verify)) {
            Err(StoreError::Corrupt(_)) => file.note_damage(),
            verified => verified?,
        }
        Ok(Some(file.number))
    }

    /// Adds the files that it writes to `fresh`, also if it fails.
    fn commit_with(
        &self,
        checkpoint: &Checkpoint,
        fresh: &mut Vec<Indexed>,
    ) -> Result<(), StoreError> {
        let inside_bytes = self.catalog().inside_bytes();
        let is_for_file = for_files(&self.options, inside_bytes, &checkpoint.blocks)?;
        let mut blocks = checkpoint.blocks.iter().filter(|(_, it)| is_for_file(it)).peekable();
        let file_bytes = self.options.file_bytes().min((self.options.plan)().slack_bytes());
        while blocks.peek().is_some() {
            let (mut some, mut bytes) = (Vec::new(), 0);
            while let Some((id, block)) = blocks.next_if(|_| bytes < file_bytes) {
                // The blocks of a large delete take memory only now, and their outlines as much again.
                bytes += block.encoded_len() as u64
                    * if matches!(block, BlockBytes::Lazy(_)) { 4 } else { 1 };
                some.push((*id, block.encode()));
            }
            fresh.extend(self.write(some)?);
        }
        let last = self.inner.meta()?;
        let (inner, change) = self.catalog().plan(checkpoint, fresh, last)?;
        if active(Mutant::ValueFileDeletedEarly) {
            change.emptied().for_each(|number| drop(self.disk.remove_file(&file::path(number))));
        }
        self.inner.commit(&inner).map(|()| self.catalog_mut().apply(change))
    }

    fn write(&self, blocks: Vec<(BlockId, Bytes)>) -> Result<Option<Indexed>, StoreError> {
        if blocks.is_empty() {
            return Ok(None);
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let sync_bytes = (self.options.plan)().flush_bytes();
        BlockFile::write(&*self.disk, &self.options, number, blocks, sync_bytes).map(Some)
    }

    fn files(&self) -> Vec<Arc<BlockFile>> {
        self.catalog().files.values().map(|named| Arc::clone(&named.file)).collect()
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
        let (catalog, mut inside) = (self.catalog(), BTreeMap::new());
        // For each file that has been begun: its number of blocks that were visited, and what was read ahead.
        let mut windows = BTreeMap::<u64, (u64, Window)>::new();
        let mut outline = |place: &Place| {
            let (named, (visited, window)) =
                (&catalog.files[&place.file], windows.entry(place.file).or_default());
            let outline = named.file.outline(*place, window)?;
            *visited += 1;
            if *visited == named.live_blocks {
                windows.remove(&place.file);
            }
            outline.map_or_else(|| named.file.read(place.block), Ok)
        };
        let mut places = catalog.places.iter().peekable();
        self.inner.blocks(&mut |id, block| {
            while let Some((before, place)) = places.next_if(|(before, _)| **before < id) {
                visit(*before, outline(place)?)?;
            }
            inside.insert(id, Inside::new(&block));
            visit(id, block)
        })?;
        places.try_for_each(|(id, place)| visit(*id, outline(place)?))?;
        drop(catalog);
        let (marks, mut catalog) = (self.inner.rows_of(Table::Dead)?, self.catalog_mut());
        catalog.inside = inside;
        marks.iter().try_for_each(|(id, row)| {
            Marks::decode(id, Some(row)).map(|it| catalog.mark_inside(it))
        })
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _writer = self.writer();
        self.inner.rows(&mut |table, id, row| match table {
            Table::ValueFile | Table::Shard => Ok(()),
            _ => visit(table, id, row),
        })?;
        let catalog = self.catalog();
        let small = catalog.places.iter().filter(|(_, place)| place.small_records > 1);
        let marks = small.map(|(&block, place)| Marks { block, dead: catalog.marks_at(*place) });
        let mut rows = marks.filter(|marks| marks.dead != 0).map(Marks::encode);
        rows.try_for_each(|(id, row)| visit(Table::Dead, id, row))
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
            located.map(|((file, place), at)| (Arc::clone(file), place, at)).collect()
        };
        file::read_all(wanted, |at, block| blocks[at] = Some(block))?;
        Ok(blocks)
    }

    fn remains(&self, id: BlockId) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        let found = self.catalog().locate(id).map(|(file, place)| (Arc::clone(file), place));
        let Some((file, place)) = found else {
            return Ok(self.inner.block(id).ok().flatten().and_then(OutlinedBlock::split_remains));
        };
        // A start could not read a shard past its damage.
        if file.is_outdated() {
            file.note_damage();
        }
        match file.outline(place, &mut Window::default()) {
            Ok(Some(outline)) => Ok(Some((outline, file.read(place.block)?))),
            Ok(_) | Err(StoreError::Corrupt(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let (_writer, mut fresh) = (self.writer(), Vec::new());
        let committed = self.commit_with(checkpoint, &mut fresh);
        // The next attempt writes them again. After any other error, a durable row may name them.
        if matches!(committed, Err(StoreError::NoSpace)) {
            for Indexed { file, .. } in fresh {
                self.disk.remove_file(&file::path(file.number)).map_err(failed)?;
            }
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
        self.files().iter().for_each(|file| file.uncache());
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

/// Picks those of these blocks that go to files, if the inner store has so many bytes of blocks.
fn for_files(
    options: &StoreOptions,
    inside_bytes: u64,
    blocks: &[(BlockId, BlockBytes)],
) -> Result<impl Fn(&BlockBytes) -> bool + use<>, StoreError> {
    let has_files = (options.raise)(Format::First)? >= Format::Fourth;
    let is_large = move |block: &BlockBytes| has_files && block.is_large();
    let others = blocks.iter().filter(|(_, block)| !is_large(block));
    let bytes: u64 = others.map(|(_, block)| block.encoded_len() as u64).sum();
    let takes_all = inside_bytes + bytes > (options.plan)().newest_bytes()
        && (options.raise)(Format::Sixth)? >= Format::Sixth;
    Ok(move |block: &BlockBytes| takes_all || is_large(block))
}

fn failed(error: io::Error) -> StoreError {
    StoreError::Failed(error.to_string())
}
