//! Which block is in which shard, and how a checkpoint changes that.
//!
//! ```text
//! id: number 8            version 1 | items 4 | crc32c of the indexes 4
//! id: number 8 | page 4   for each of 256 blocks: its dead records 2, or all bits if it was freed; no row if all are 0
//! ```
//! Blocks are appended in the order of their sequence and then of their first change, so that order finds them.
//! The pages replace the blocks' rows of `Table::Dead`. sled writes 600 bytes for each row, so a compaction would need a
//! tenth of the store's size before it frees anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use kvd_core::checkpoint::{BlockId, StoreError};
use kvd_core::codec::Marks;
use kvd_core::ids::ChangeId;

use super::shard::{End, Entry, Shard};

const VERSION: u8 = 1;

const PAGE_BLOCKS: usize = 256;

/// The marks of a freed block. A live block has a live record.
const FREED: u16 = u16::MAX;

/// The order in which blocks are appended.
pub(super) fn age(id: BlockId) -> (u64, ChangeId) {
    (id.sequence, id.first)
}

/// The space that one shard takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardUse {
    /// Its number.
    pub number: u64,
    /// Bytes of all its blocks.
    pub bytes: u64,
    /// Bytes of those that were not freed.
    pub live_bytes: u64,
    /// Whether a part of it cannot be read.
    pub is_damaged: bool,
}

/// The content of a shard's rows.
#[derive(Clone, Default)]
pub(super) struct Rows {
    pub(super) end: End,
    /// Shared with the rows before a change, unless it has touched them.
    pages: BTreeMap<u32, Arc<[u16; PAGE_BLOCKS]>>,
}

impl Rows {
    /// Adds a row to those of the shard whose number it has.
    pub(super) fn decode(
        all: &mut BTreeMap<u64, Self>,
        mut id: &[u8],
        mut row: &[u8],
    ) -> Result<(), StoreError> {
        let mut decode = || {
            let rows = all.entry(id.try_get_u64().ok()?).or_default();
            if id.is_empty() {
                row = row.strip_prefix(&[VERSION])?;
                rows.end = End { items: row.try_get_u32().ok()?, crc: row.try_get_u32().ok()? };
            } else if row.len() == 2 * PAGE_BLOCKS {
                let page = std::array::from_fn(|_| row.get_u16());
                rows.pages.insert(id.try_get_u32().ok()?, Arc::new(page));
            }
            (id.is_empty() && row.is_empty()).then_some(())
        };
        decode().ok_or_else(|| StoreError::Corrupt("a shard has an unknown row".to_owned()))
    }

    /// The rows that are not in `before`, with their ids.
    fn encode(&self, number: u64, before: &Self) -> Vec<(Bytes, Bytes)> {
        let (id, End { items, crc }) = (number.to_be_bytes(), self.end);
        let first = [&[VERSION][..], &items.to_be_bytes(), &crc.to_be_bytes()].concat();
        let first = Some((id.to_vec(), first)).filter(|_| self.end != before.end);
        let pages = self.pages.iter().filter(|(at, page)| before.pages.get(at) != Some(page));
        let pages = pages.map(|(at, page)| {
            let marks = page.iter().flat_map(|marks| marks.to_be_bytes()).collect();
            ([&id[..], &at.to_be_bytes()].concat(), marks)
        });
        first.into_iter().chain(pages).map(|(id, row)| (id.into(), row.into())).collect()
    }

    fn marks(&self, at: usize) -> u16 {
        self.pages.get(&page_of(at)).map_or(0, |page| page[at % PAGE_BLOCKS])
    }

    fn set_marks(&mut self, at: usize, marks: u16) {
        let page = self.pages.entry(page_of(at)).or_insert_with(|| Arc::new([0; PAGE_BLOCKS]));
        Arc::make_mut(page)[at % PAGE_BLOCKS] = marks;
    }
}

fn page_of(at: usize) -> u32 {
    u32::try_from(at / PAGE_BLOCKS).expect("a shard has fewer blocks than items")
}

/// What shards add to the counts of a meta.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) blocks: u64,
    /// The rows of `Table::Dead` that their pages replace.
    pub(super) marked: u64,
    /// Their own rows, which only the head counts.
    pub(super) rows: u64,
}

/// A shard that a row names, without its entries.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) shard: Arc<Shard>,
    pub(super) rows: Rows,
    pub(super) bytes: u64,
    live_bytes: u64,
    live_blocks: u64,
    marked_blocks: u64,
}

impl Named {
    /// A shard without blocks.
    pub(super) fn new(shard: Arc<Shard>, rows: Rows) -> Self {
        Self { shard, rows, bytes: 0, live_bytes: 0, live_blocks: 0, marked_blocks: 0 }
    }

    /// Counts a further block.
    fn count(&mut self, entry: &Entry, marks: u16) {
        self.bytes += u64::from(entry.len);
        if marks != FREED {
            self.live_bytes += u64::from(entry.len);
            self.live_blocks += 1;
            self.marked_blocks += u64::from(marks != 0);
        }
    }

    /// Changes the marks of the block at this position, unless it was freed.
    fn mark(&mut self, at: usize, entry: &Entry, marks: u16) {
        let before = self.rows.marks(at);
        if before == FREED || before == marks {
            return;
        }
        self.bytes -= u64::from(entry.len);
        self.live_bytes -= u64::from(entry.len);
        self.live_blocks -= 1;
        self.marked_blocks -= u64::from(before != 0);
        self.count(entry, marks);
        self.rows.set_marks(at, marks);
    }
}

/// The effect of a commit: the shards that it changes, each with its new entries.
#[derive(Default)]
pub(super) struct Change(BTreeMap<u64, (Named, Vec<Entry>)>);

impl Change {
    /// Notes blocks that were appended to a shard.
    pub(super) fn append(&mut self, number: u64, before: Named, end: End, entries: Vec<Entry>) {
        let (named, new) = self.0.entry(number).or_insert((before, Vec::new()));
        entries.iter().for_each(|entry| named.count(entry, 0));
        named.rows.end = end;
        new.extend(entries);
    }
}

fn search(entries: &[Entry], id: BlockId) -> Option<usize> {
    entries.binary_search_by_key(&age(id), |entry| age(entry.id)).ok()
}

/// The shards as of the last commit.
#[derive(Default)]
pub(super) struct Shards {
    /// By their numbers, so also by the age of their blocks. None is empty.
    all: Vec<(u64, Named, Vec<Entry>)>,
}

impl Shards {
    /// Adds a shard that was opened; it is newer than all before.
    pub(super) fn push(&mut self, number: u64, mut named: Named, entries: Vec<Entry>) {
        for (at, entry) in entries.iter().enumerate() {
            named.count(entry, named.rows.marks(at));
        }
        self.all.push((number, named, entries));
    }

    /// The newest shard.
    pub(super) fn last(&self) -> Option<(u64, Named)> {
        self.all.last().map(|(number, named, _)| (*number, named.clone()))
    }

    pub(super) fn all(&self) -> Vec<Arc<Shard>> {
        self.all.iter().map(|(_, named, _)| Arc::clone(&named.shard)).collect()
    }

    /// The number of a live block's shard, the shard, and the block's entry.
    pub(super) fn locate(&self, id: BlockId) -> Option<(u64, &Arc<Shard>, Entry)> {
        let (shard, at) = self.position(id)?;
        let (number, named, entries) = &self.all[shard];
        Some((*number, &named.shard, entries[at]))
    }

    fn position(&self, id: BlockId) -> Option<(usize, usize)> {
        let is_older = |entries: &[Entry]| entries.first().is_some_and(|it| age(it.id) <= age(id));
        let shard = self.all.partition_point(|(.., entries)| is_older(entries)).checked_sub(1)?;
        let (_, named, entries) = &self.all[shard];
        let at = search(entries, id)?;
        (named.rows.marks(at) != FREED).then_some((shard, at))
    }

    /// The marks of all live blocks, from the oldest to the newest.
    pub(super) fn live(&self) -> impl Iterator<Item = Marks> {
        let all = self.all.iter().flat_map(|(_, named, entries)| {
            let entries = entries.iter().enumerate();
            entries.map(|(at, entry)| Marks { block: entry.id, dead: named.rows.marks(at) })
        });
        all.filter(|marks| marks.dead != FREED)
    }

    /// The age of the newest block.
    pub(super) fn newest(&self) -> Option<(u64, ChangeId)> {
        Some(age(self.all.last()?.2.last()?.id))
    }

    pub(super) fn uses(&self) -> Vec<ShardUse> {
        let of = |(number, Named { bytes, live_bytes, shard, .. }, _): &(u64, Named, _)| ShardUse {
            number: *number,
            bytes: *bytes,
            live_bytes: *live_bytes,
            is_damaged: shard.is_damaged.load(Ordering::Relaxed),
        };
        self.all.iter().map(of).collect()
    }

    /// The rows of all shards.
    pub(super) fn rows(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.all.iter().flat_map(|(number, named, _)| named.rows.encode(*number, &Rows::default()))
    }

    /// The rows that a change writes or deletes.
    pub(super) fn changed_rows(&self, change: &Change) -> Vec<(Bytes, Option<Bytes>)> {
        let (mut rows, none) = (Vec::new(), Rows::default());
        for (number, (named, _)) in &change.0 {
            let before = self.get(*number).map_or(&none, |(_, before, _)| &before.rows);
            if named.live_blocks == 0 {
                rows.extend(before.encode(*number, &none).into_iter().map(|(id, _)| (id, None)));
            } else {
                let changed = named.rows.encode(*number, before);
                rows.extend(changed.into_iter().map(|(id, row)| (id, Some(row))));
            }
        }
        rows
    }

    /// Adds the end of a block to a change. Returns false if no shard has it.
    pub(super) fn free(&self, block: BlockId, change: &mut Change) -> bool {
        self.mark(Marks { block, dead: FREED }, change)
    }

    /// Adds the marks of a block to a change, which may append it too. Returns false if no shard has it.
    pub(super) fn mark(&self, Marks { block, dead }: Marks, change: &mut Change) -> bool {
        if let Some((shard, at)) = self.position(block) {
            let (number, named, entries) = &self.all[shard];
            let (named, _) = change.0.entry(*number).or_insert_with(|| (named.clone(), Vec::new()));
            named.mark(at, &entries[at], dead);
            return true;
        }
        change.0.iter_mut().rev().any(|(number, (named, new))| {
            let older = self.get(*number).map_or(0, |(.., entries)| entries.len());
            search(new, block).map(|at| named.mark(older + at, &new[at], dead)).is_some()
        })
    }

    fn get(&self, number: u64) -> Option<&(u64, Named, Vec<Entry>)> {
        self.all.get(self.all.binary_search_by_key(&number, |(number, ..)| *number).ok()?)
    }

    /// The counts after a change.
    pub(super) fn counts(&self, change: &Change) -> Counts {
        let kept = self.all.iter().filter(|(number, ..)| !change.0.contains_key(number));
        let all = kept.map(|(_, named, _)| named).chain(change.0.values().map(|(named, _)| named));
        all.filter(|named| named.live_blocks > 0).fold(Counts::default(), |sum, named| Counts {
            blocks: sum.blocks + named.live_blocks,
            marked: sum.marked + named.marked_blocks,
            rows: sum.rows + 1 + named.rows.pages.len() as u64,
        })
    }

    /// Follows a commit that is durable. Returns the shards that have no live block any more.
    pub(super) fn apply(&mut self, change: Change) -> Vec<Arc<Shard>> {
        for (number, (named, new)) in change.0 {
            match self.all.iter_mut().find(|(known, ..)| *known == number) {
                Some((_, before, entries)) => {
                    *before = named;
                    entries.extend(new);
                }
                None => {
                    self.all.last_mut().into_iter().for_each(|(.., full)| full.shrink_to_fit());
                    self.all.push((number, named, new));
                }
            }
        }
        let emptied = self.all.extract_if(.., |(_, named, _)| named.live_blocks == 0);
        emptied.map(|(_, named, _)| named.shard).collect()
    }
}
