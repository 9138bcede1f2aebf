//! Every change in order of its revision: an open block, to which applied changes are appended, sealed blocks, and a
//! directory of both.
//!
//! ```text
//!   directory:  [2.0 .. ] [7.3 .. ] [19.0 ..]  ...  [90.0 ..] [95.1 ..] | 99.0 99.1 100.0
//!                in the store, cached by bytes       sealed, not durable |  open
//! ```
//!
//! A sealed block stays in memory until the checkpoint that contains it is durable; then the cache can drop it.
//! Compaction marks records dead one by one. A block without a live record is freed; for the others, the checkpoint
//! stores the marks (see `Table::Dead`). Otherwise, if a key's tombstone was freed with its block, the key would exist
//! again when the index is rebuilt.
//!
//! This module doesn't know which change is a key's newest: the index does.

mod cache;
mod damage;
mod dictionaries;
mod directory;
mod durable;
mod merge;
mod run;
mod scrub;
mod several;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use self::cache::BlockCache;
pub(crate) use self::damage::DamagedBlock;
use self::dictionaries::Kept;
use self::directory::{Directory, Slot};
pub use self::merge::{BlockUse, Sparse};
pub use self::run::Run;
pub use self::scrub::{Converted, Scrubbed};
use super::block::{Block, Stored, Tombstones, room_for};
use super::record::Record;
use crate::checkpoint::{BlockBytes, BlockId, CheckpointStore, LazyBlock as _, StoreError};
use crate::ids::{ChangeId, Index, Revision};
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX};
use crate::outcome::{Fatal, ReadError};

/// Where a read may look for data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Memory only, and not for long. If data is missing there, or the read takes longer, it returns a
    /// [`ReadError::Miss`]. Use it on threads that serve other requests.
    Memory,
    /// The checkpoint store too; the call can block.
    Disk,
    /// The same for a long pass that will not come back, so the cache of blocks does not grow for it.
    Once,
}

/// All changes in the store.
pub(crate) struct History {
    store: Arc<dyn CheckpointStore>,
    parts: RwLock<Parts>,
    cache: Mutex<BlockCache>,
    /// Blocks that could not be read, until they are replaced or freed.
    damaged: Mutex<BTreeSet<BlockId>>,
    /// Tells its blocks from those of a state that a snapshot has replaced, which can have the same ids.
    origin: Arc<()>,
}

#[derive(Debug)]
struct Parts {
    /// Records after the last sealed block.
    open: Vec<Record>,
    /// The keys of those that are tombstones of a large delete.
    open_keys: Vec<Arc<[u8]>>,
    open_bytes: usize,
    open_dead: u16,
    /// The newest change of all sealed blocks.
    newest: ChangeId,
    directory: Directory,
    /// Sealed blocks that are not yet in a durable checkpoint.
    sealed: BTreeMap<ChangeId, Sealed>,
    sealed_bytes: u64,
    /// Sequence of the checkpoint that will contain the blocks sealed from now on.
    sequence: u64,
    /// Blocks freed by checkpoints that are not yet durable, by the checkpoint's sequence.
    freed: BTreeMap<u64, Vec<BlockId>>,
    /// Blocks whose records have moved to other blocks: the next checkpoint frees them.
    replaced: Vec<Slot>,
    dictionaries: Kept,
}

/// A block that only memory has.
#[derive(Debug)]
enum Sealed {
    Whole(Arc<Block>),
    Tombstones(Arc<Tombstones>),
}

impl Sealed {
    fn block(&self) -> Arc<Block> {
        match self {
            Self::Whole(block) => Arc::clone(block),
            Self::Tombstones(tombstones) => Arc::new(tombstones.block()),
        }
    }

    fn bytes(&self) -> BlockBytes {
        match self {
            Self::Whole(block) => block.bytes().clone().into(),
            Self::Tombstones(tombstones) => BlockBytes::Lazy(tombstones.clone()),
        }
    }

    fn content_bytes(&self) -> usize {
        match self {
            Self::Whole(block) => block.content_bytes(),
            Self::Tombstones(tombstones) => tombstones.encoded_len(),
        }
    }
}

impl std::fmt::Debug for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("History").field("parts", &self.parts).finish_non_exhaustive()
    }
}

impl History {
    /// An empty history; `sequence` belongs to the next checkpoint.
    pub(crate) fn new(store: Arc<dyn CheckpointStore>, cache_bytes: usize, sequence: u64) -> Self {
        let parts = Parts {
            open: Vec::new(),
            open_keys: Vec::new(),
            open_bytes: 0,
            open_dead: 0,
            newest: ChangeId::default(),
            directory: Directory::default(),
            sealed: BTreeMap::new(),
            sealed_bytes: 0,
            sequence,
            freed: BTreeMap::new(),
            replaced: Vec::new(),
            dictionaries: Kept::default(),
        };
        let cache = Mutex::new(BlockCache::new(cache_bytes));
        Self {
            store,
            parts: RwLock::new(parts),
            cache,
            damaged: Mutex::default(),
            origin: Arc::default(),
        }
    }

    /// Appends a change, later than all before, and returns its position in its block.
    pub(crate) fn push(&self, record: Record) -> u8 {
        self.append(record, None)
    }

    /// The same for the tombstone of this key of the index.
    pub(crate) fn push_tombstone(&self, record: Record, key: &Arc<[u8]>) -> u8 {
        // Watchers read the blocks of a small delete at once, and they take little memory.
        let is_of_many = record.change.sub as usize >= BLOCK_RECORDS_MAX;
        self.append(record, is_of_many.then(|| Arc::clone(key)))
    }

    fn append(&self, record: Record, deleted: Option<Arc<[u8]>>) -> u8 {
        let mut parts = self.parts_mut();
        let bytes = room_for(&record);
        if !parts.open.is_empty() && parts.open_bytes + bytes > BLOCK_BYTES_MAX {
            parts.seal();
        }
        let place = u8::try_from(parts.open.len()).expect("a block holds 16 records at most");
        parts.open_bytes += bytes;
        parts.open.push(record);
        parts.open_keys.extend(deleted);
        if parts.open.len() == BLOCK_RECORDS_MAX || parts.open_bytes >= BLOCK_BYTES_MAX {
            parts.seal();
        }
        place
    }

    /// The same for a put with a compressed value, which has a block of its own.
    pub(crate) fn push_compressed(&self, block: Block, dictionary: Option<Index>) -> u8 {
        let mut parts = self.parts_mut();
        parts.seal();
        let slot = parts.hold(block, dictionary);
        parts.directory.push(slot);
        0
    }

    /// The record of a change that the index contains and compaction has not removed.
    pub(crate) fn get(&self, change: ChangeId, access: Access) -> Result<Record, ReadError> {
        let missing = || Fatal::Invariant(format!("change {change} is in no block")).into();
        self.find(change, access)?.ok_or_else(missing)
    }

    /// The record of any change, if a block still has it.
    pub(crate) fn find(
        &self,
        change: ChangeId,
        access: Access,
    ) -> Result<Option<Record>, ReadError> {
        // If the block is merged between the two steps, the second attempt finds the new one.
        for _ in 0..2 {
            let place = self.parts().find(change);
            let block = match place {
                RecordLocation::Open(record) => return Ok(Some(record)),
                RecordLocation::Sealed(block) => Some(block),
                RecordLocation::Stored(id) => self.load(id, access)?,
                RecordLocation::Nowhere => None,
            };
            let found =
                block.and_then(|block| Some(block.records()[block.position(change)?].clone()));
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Visits the records from `from` up to revision `to`, in order. This includes dead records in blocks that still
    /// exist: the caller checks the index.
    pub(crate) fn scan(
        &self,
        mut from: ChangeId,
        to: Revision,
        access: Access,
        visit: &mut dyn FnMut(&Record) -> Result<ControlFlow<()>, ReadError>,
    ) -> Result<(), ReadError> {
        let mut gone = None;
        loop {
            let Some((place, next)) = self.parts().piece(from) else { return Ok(()) };
            let records = match place {
                Piece::Open(records) => records,
                Piece::Sealed(block) => block.records().to_vec(),
                Piece::Stored(id) => match self.load(id, access)? {
                    Some(block) => block.records().to_vec(),
                    // The block was freed meanwhile: its live records are in another one now.
                    None if gone.replace(id) != Some(id) => continue,
                    None => {
                        return Err(Fatal::Store(format!("block {} is gone", id.first)).into());
                    }
                },
            };
            for record in records.iter().filter(|record| record.change >= from) {
                if record.change.main > to || visit(record)?.is_break() {
                    return Ok(());
                }
            }
            match next {
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }

    /// Marks changes dead that the index no longer contains; each comes with its position in its block.
    pub(crate) fn forget(
        &self,
        changes: impl IntoIterator<Item = (ChangeId, u8)>,
    ) -> Result<(), Fatal> {
        let mut parts = self.parts_mut();
        for (change, place) in changes {
            if parts.open.first().is_some_and(|first| first.change <= change) {
                parts.open_dead |= 1 << place;
            } else {
                parts.directory.forget(change, place)?;
            }
        }
        Ok(())
    }

    /// Bytes of history that are not yet in a durable checkpoint.
    pub(crate) fn unsealed_bytes(&self) -> u64 {
        let parts = self.parts();
        parts.sealed_bytes + parts.open_bytes as u64
    }

    /// Whether [`Self::push`] would not have to wait at this moment.
    pub(crate) fn is_unlocked(&self) -> bool {
        self.parts.try_write().is_some()
    }

    fn load(&self, id: BlockId, access: Access) -> Result<Option<Arc<Block>>, ReadError> {
        if let Some(block) = self.cache().get(id) {
            return Ok(Some(block));
        }
        if access == Access::Memory {
            return Err(ReadError::Miss);
        }
        let block = self.read(id)?;
        if let Some(block) = &block {
            match access {
                Access::Once => self.cache().insert(id, Arc::clone(block)),
                _ => self.cache().insert_missed(id, Arc::clone(block)),
            }
        }
        Ok(block)
    }

    /// Changes the most bytes of cached blocks.
    pub(crate) fn limit_cache(&self, bytes: usize) {
        self.cache().limit(bytes);
    }

    /// Reads a block from the store; `None` if it was freed.
    fn read(&self, id: BlockId) -> Result<Option<Arc<Block>>, ReadError> {
        let known = self.known();
        let block = self.read_stored(&[id])?.pop().flatten();
        Ok(block.map(|block| known.open(&block)).transpose()?)
    }

    /// Reads and verifies blocks, given in order, without decompressing them. Notes all that are damaged.
    fn read_stored(&self, ids: &[BlockId]) -> Result<Vec<Option<Stored>>, ReadError> {
        let read = self.store.some_blocks(ids).map_err(StoreError::into_fatal);
        let decode = |(id, bytes): (&BlockId, Option<_>)| {
            bytes.map(|it| Stored::decode_as(*id, it)).transpose()
        };
        match (read.and_then(|read| ids.iter().zip(read).map(decode).collect()), ids) {
            (Err(Fatal::Store(_)), [id]) => {
                self.damaged().insert(*id);
                Err(ReadError::Damaged(id.first))
            }
            (Err(Fatal::Store(_)), _) => {
                let each = Vec::from_iter(ids.iter().map(|id| self.read_stored(&[*id])));
                each.into_iter().map(|read| Ok(read?.pop().flatten())).collect()
            }
            (read, _) => Ok(read?),
        }
    }

    fn parts(&self) -> RwLockReadGuard<'_, Parts> {
        self.parts.read()
    }

    fn parts_mut(&self) -> RwLockWriteGuard<'_, Parts> {
        self.parts.write()
    }

    fn cache(&self) -> parking_lot::MutexGuard<'_, BlockCache> {
        self.cache.lock()
    }
}

enum RecordLocation {
    Open(Record),
    Sealed(Arc<Block>),
    Stored(BlockId),
    Nowhere,
}

enum Piece {
    Open(Vec<Record>),
    Sealed(Arc<Block>),
    Stored(BlockId),
}

impl Parts {
    fn seal(&mut self) {
        self.open_bytes = 0;
        let dead = std::mem::take(&mut self.open_dead);
        if self.open.is_empty() {
            return;
        }
        let block = Block::seal(&self.open);
        // The first changes of an entry have no key here, so these are consecutive changes of one entry.
        let deleted = (self.open_keys.len() == self.open.len())
            .then(|| Arc::new(Tombstones::new(&block, self.open_keys.as_slice().into())));
        let slot = self.hold(block, None);
        if let Some(tombstones) = deleted {
            self.sealed.insert(slot.id.first, Sealed::Tombstones(tombstones));
        }
        self.open.clear();
        self.open_keys.clear();
        self.directory.push(slot.with_dead(dead));
    }

    /// Keeps a new block in memory until the next checkpoint is durable, and returns its slot for the directory.
    fn hold(&mut self, block: Block, dictionary: Option<Index>) -> Slot {
        let id = BlockId { first: block.first(), sequence: self.sequence };
        let slot = match block.records() {
            [record] if block.is_compressed() => {
                Slot::compressed(id, record.bytes.len(), block.bytes().len(), dictionary)
            }
            records => Slot::plain(id, records.len()),
        };
        let slot = slot.with_hash_of(block.records());
        self.newest = block.records().iter().map(|it| it.change).fold(self.newest, Ord::max);
        self.sealed_bytes += block.content_bytes() as u64;
        self.sealed.insert(id.first, Sealed::Whole(Arc::new(block)));
        slot
    }

    fn find(&self, change: ChangeId) -> RecordLocation {
        if self.open.first().is_some_and(|first| first.change <= change) {
            let at = self.open.binary_search_by_key(&change, |record| record.change);
            return at
                .map_or(RecordLocation::Nowhere, |at| RecordLocation::Open(self.open[at].clone()));
        }
        let Some(position) = self.directory.position(change) else {
            return RecordLocation::Nowhere;
        };
        let id = self.directory.slots()[position].id;
        match self.sealed.get(&id.first) {
            Some(sealed) => RecordLocation::Sealed(sealed.block()),
            None => RecordLocation::Stored(id),
        }
    }

    /// The first piece that can contain changes from `from` on, and the first change of the next piece.
    fn piece(&self, from: ChangeId) -> Option<(Piece, Option<ChangeId>)> {
        let open = self.open.first().map(|first| first.change);
        let slots = self.directory.slots();
        let mut position = self.directory.position(from).unwrap_or(0);
        while slots.get(position).is_some_and(Slot::is_dead) {
            position += 1;
        }
        if open.is_some_and(|open| open <= from) || position >= slots.len() {
            return open.map(|_| (Piece::Open(self.open.clone()), None));
        }
        let next = slots.get(position + 1).map(|slot| slot.id.first).or(open);
        let id = slots[position].id;
        let piece = match self.sealed.get(&id.first) {
            Some(sealed) => Piece::Sealed(sealed.block()),
            None => Piece::Stored(id),
        };
        Some((piece, next))
    }
}
