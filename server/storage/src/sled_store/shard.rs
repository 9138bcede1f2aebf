//! One shard: a database of sled to which blocks are appended, and which is deleted as a whole.
//!
//! ```text
//! key     position 4: items are numbered from 0
//! items   for each commit its index, then its blocks; each begins with an item of its own
//! index   number of blocks 4 | for each: main 8 | sub 4 | sequence 8 | length 4
//! ```
//! All numbers are big-endian. A row in the first database says how many items count, and has the checksum of all indexes.
//! Each block has a checksum of its own.
//!
//! sled writes a whole leaf when it splits it, and with every tenth change. So empty items are inserted ahead: leaves
//! are split while they are empty, then hold eight items, and each value is written once.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes};
use crc32c::crc32c_append;
use kvd_core::checkpoint::{BlockBytes, BlockId, StoreError};
use kvd_core::ids::{ChangeId, Revision};
use parking_lot::RwLock;

use super::device::{self, Device};
use super::pace::Pace;
use super::verify::{PAGE_ITEMS, tell_cache_of};
use super::{failed, opening, refused};
use crate::space::stored;

/// A block of the usual size is one item.
const ITEM_BYTES: usize = 6656;

const _: () = assert!((ITEM_BYTES + 16) * 19 < 512 * 1024 / 4 - 20, "a leaf must not spill");

/// Empty items after the last one, so that the leaf which sled splits next has no values.
const ITEMS_AHEAD: u32 = 24;

/// Bytes that sled writes for an item besides its value.
const ITEM_OVERHEAD_BYTES: u64 = 128;

const ENTRY_BYTES: usize = 24;

/// The smallest cache of sled. It keeps a page in each of its 256 parts all the same.
const CACHE_BYTES: u64 = 256;

/// A block in a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) id: BlockId,
    /// Position of its first item.
    item: u32,
    pub(super) len: u32,
}

/// The end of the part of a shard that counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct End {
    pub(super) items: u32,
    /// Of all indexes.
    pub(super) crc: u32,
}

/// An open shard.
pub(super) struct Shard {
    pub(super) dir: PathBuf,
    tree: sled::Db,
    pub(super) device: Device,
    /// Shared by reads, because they too may make sled write.
    reads: RwLock<()>,
    /// Whether its live blocks should move to another shard. sled would not open the part after the damage again.
    pub(super) is_damaged: AtomicBool,
}

impl Shard {
    /// Opens or creates the database. Its name is durable when this returns.
    pub(super) fn open(dir: &Path, pace: &Pace) -> Result<Self, StoreError> {
        if !(pace.options.room)(pace.plan().spare_bytes() / 2) {
            return Err(StoreError::NoSpace);
        }
        std::fs::create_dir_all(dir).map_err(refused)?;
        device::read_through(dir).map_err(failed)?;
        let tree = opening::open_sled(dir, CACHE_BYTES).map_err(|error| match error.into() {
            StoreError::Corrupt(why) => {
                StoreError::Corrupt(format!("shard {}: {why}", dir.display()))
            }
            other => other,
        })?;
        let device = Device::new(dir).map_err(failed)?;
        for parent in dir.ancestors().skip(1).take(2) {
            std::fs::File::open(parent).and_then(|it| it.sync_all()).map_err(failed)?;
        }
        let (reads, is_damaged) = (RwLock::new(()), AtomicBool::new(false));
        Ok(Self { dir: dir.to_owned(), tree, device, reads, is_damaged })
    }

    /// All blocks up to this end, dead or alive.
    pub(super) fn entries(&self, end: End) -> Result<Vec<Entry>, StoreError> {
        let (mut entries, mut found, mut page) = (Vec::new(), End::default(), None);
        while found.items < end.items {
            let count = self.item(found.items, &mut page)?.as_ref().try_get_u32();
            let count = count.ok().filter(|count| *count < end.items - found.items);
            let len = 4 + ENTRY_BYTES * count.ok_or_else(|| self.corrupt("has no index"))? as usize;
            let index = self.record(found.items, len, &mut page)?;
            found = follow(found, &index, &mut entries);
        }
        if found != end {
            return Err(self.corrupt("has other blocks than its row names"));
        }
        Ok(entries)
    }

    /// Reads a block. `page` is the page of the last read, so that neighbours cost less.
    pub(super) fn block(&self, entry: Entry, page: &mut Option<u32>) -> Result<Bytes, StoreError> {
        let _reads = self.reads.read();
        self.noting(self.record(entry.item, entry.len as usize, page).map(Bytes::from))
    }

    /// Notes if a step has met damage.
    pub(super) fn noting<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.is_damaged.fetch_or(matches!(result, Err(StoreError::Corrupt(_))), Ordering::Relaxed);
        result
    }

    /// Writes blocks after this end, durably, and returns the new end with their entries. They count once a row has
    /// that end; until then, another attempt may overwrite them.
    pub(super) fn append(
        &self,
        end: End,
        blocks: &[(BlockId, BlockBytes)],
        pace: &Pace,
    ) -> Result<(End, Vec<Entry>), StoreError> {
        let too_large = |_| StoreError::Failed("a block exceeds 4 GiB".to_owned());
        let mut index = Vec::with_capacity(4 + ENTRY_BYTES * blocks.len());
        index.put_u32(u32::try_from(blocks.len()).map_err(too_large)?);
        for (id, block) in blocks {
            index.put_i64(id.first.main.0);
            index.put_u32(id.first.sub);
            index.put_u64(id.sequence);
            index.put_u32(u32::try_from(block.encoded_len()).map_err(too_large)?);
        }
        let index = Bytes::from(index);
        let records = [index.clone()].into_iter().chain(blocks.iter().map(|(_, it)| it.encode()));
        let items = records.flat_map(|record| {
            let starts = (0..record.len()).step_by(ITEM_BYTES);
            starts.map(move |start| record.slice(start..record.len().min(start + ITEM_BYTES)))
        });
        let (mut items, mut position) = (items.peekable(), end.items);
        let flush_bytes = pace.plan().flush_bytes();
        while items.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(item) = items.next_if(|_| bytes < flush_bytes) {
                bytes += item.len() as u64 + ITEM_OVERHEAD_BYTES;
                batch.push(item);
            }
            self.device.reserve(pace, stored(bytes))?;
            position = self.write(position, &batch)?;
            pace.flush(&self.tree)?;
        }
        self.device.sync().map_err(failed)?;
        if self.device.has_blobs().map_err(failed)? {
            return Err(StoreError::Failed("sled wrote a blob file, which it never syncs".into()));
        }
        let mut entries = Vec::with_capacity(blocks.len());
        Ok((follow(end, &index, &mut entries), entries))
    }

    /// Gives up the room that was allocated for further blocks.
    pub(super) fn close(&self) -> Result<(), StoreError> {
        let _no_reads = self.reads.write();
        self.tree.flush().map_err(failed)?;
        self.device.unreserve().map_err(failed)
    }

    /// Writes items from a position on, and returns the next one.
    fn write(&self, first: u32, items: &[Bytes]) -> Result<u32, StoreError> {
        let last = self.tree.last().map_err(failed)?;
        let known =
            last.and_then(|(key, _)| key.as_ref().try_get_u32().ok()).map_or(0, |it| it + 1);
        let end = (first..).zip(items).last().map_or(first, |(last, _)| last + 1);
        for position in known..end + ITEMS_AHEAD {
            self.tree.insert(position.to_be_bytes(), &[][..]).map_err(failed)?;
        }
        let mut page = None;
        for (position, item) in (first..).zip(items) {
            // sled writes nothing if an earlier attempt has left the same value.
            self.tree.insert(position.to_be_bytes(), &item[..]).map_err(failed)?;
            self.tell_cache(position, item.len(), &mut page)?;
        }
        Ok(end)
    }

    fn record(
        &self,
        first: u32,
        len: usize,
        page: &mut Option<u32>,
    ) -> Result<Vec<u8>, StoreError> {
        let mut record = Vec::with_capacity(len);
        for position in (first..).take(len.div_ceil(ITEM_BYTES)) {
            record.extend_from_slice(&self.item(position, page)?);
        }
        if record.len() == len { Ok(record) } else { Err(self.corrupt("has lost a value")) }
    }

    fn item(&self, position: u32, page: &mut Option<u32>) -> Result<sled::IVec, StoreError> {
        let item = self.tree.get(position.to_be_bytes()).map_err(failed)?;
        let item = item.ok_or_else(|| self.corrupt("is cut off"))?;
        self.tell_cache(position, item.len(), page)?;
        Ok(item)
    }

    fn tell_cache(
        &self,
        position: u32,
        len: usize,
        page: &mut Option<u32>,
    ) -> Result<(), StoreError> {
        let next = position / u32::try_from(PAGE_ITEMS).expect("a page has few items");
        if page.replace(next) == Some(next) {
            return Ok(());
        }
        tell_cache_of(&self.tree, &position.to_be_bytes(), len)
    }

    fn corrupt(&self, what: &str) -> StoreError {
        StoreError::Corrupt(format!("shard {} {what}", self.dir.display()))
    }
}

/// The number of items at the front with which their bytes reach a limit, and these bytes.
pub(super) fn leading<T>(items: &[T], limit: u64, bytes_of: impl Fn(&T) -> u64) -> (usize, u64) {
    let (mut count, mut bytes) = (0, 0);
    while let Some(item) = items.get(count).filter(|_| bytes < limit) {
        (count, bytes) = (count + 1, bytes + bytes_of(item));
    }
    (count, bytes)
}

/// Adds the entries of the index at this end, and returns the end after their blocks.
fn follow(end: End, index: &[u8], entries: &mut Vec<Entry>) -> End {
    let items = |len: usize| u32::try_from(len.div_ceil(ITEM_BYTES)).unwrap_or(u32::MAX);
    let mut item = end.items.saturating_add(items(index.len()));
    for mut bytes in index[4..].chunks_exact(ENTRY_BYTES) {
        let first = ChangeId { main: Revision(bytes.get_i64()), sub: bytes.get_u32() };
        let (id, len) = (BlockId { first, sequence: bytes.get_u64() }, bytes.get_u32());
        entries.push(Entry { id, item, len });
        item = item.saturating_add(items(len as usize));
    }
    End { items: item, crc: crc32c_append(end.crc, index) }
}
