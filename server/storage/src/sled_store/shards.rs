//! Which block is in which shard, and how a checkpoint changes that.
//!
//! ```text
//! row   id: number 8    version 1 | items 4 | crc32c of the indexes 4 | one bit for each block, set if it is dead
//! ```
//! Blocks are appended in the order of their sequence and then of their first change, so that order finds them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use kvd_core::checkpoint::{BlockId, StoreError};
use kvd_core::ids::ChangeId;

use super::shard::{End, Entry, Shard};

const VERSION: u8 = 1;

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
}

/// The content of a shard's row.
#[derive(Clone, Default)]
pub(super) struct Row {
    pub(super) end: End,
    /// Zeros at its end are left out.
    dead: Vec<u8>,
}

impl Row {
    pub(super) fn decode(id: &[u8], row: &[u8]) -> Result<(u64, Self), StoreError> {
        let decode = || {
            let mut rest = row.strip_prefix(&[VERSION])?;
            let end = End { items: rest.try_get_u32().ok()?, crc: rest.try_get_u32().ok()? };
            Some((u64::from_be_bytes(id.try_into().ok()?), Self { end, dead: rest.to_vec() }))
        };
        decode().ok_or_else(|| StoreError::Corrupt("a shard has an unknown row".to_owned()))
    }

    fn encode(&self) -> Bytes {
        let mut row = vec![VERSION];
        row.put_u32(self.end.items);
        row.put_u32(self.end.crc);
        row.extend_from_slice(&self.dead);
        row.into()
    }

    fn is_dead(&self, at: usize) -> bool {
        self.dead.get(at / 8).is_some_and(|bits| bits & 1 << (at % 8) != 0)
    }

    fn free(&mut self, at: usize) {
        self.dead.resize(self.dead.len().max(at / 8 + 1), 0);
        self.dead[at / 8] |= 1 << (at % 8);
    }
}

/// A shard that a row names, without its entries.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) shard: Arc<Shard>,
    pub(super) row: Row,
    pub(super) bytes: u64,
    live_bytes: u64,
    live_blocks: u64,
}

impl Named {
    /// A shard without blocks.
    pub(super) fn new(shard: Arc<Shard>, row: Row) -> Self {
        Self { shard, row, bytes: 0, live_bytes: 0, live_blocks: 0 }
    }

    fn count(&mut self, entry: &Entry, is_dead: bool) {
        self.bytes += u64::from(entry.len);
        self.live_bytes += u64::from(entry.len) * u64::from(!is_dead);
        self.live_blocks += u64::from(!is_dead);
    }
}

/// The effect of a commit: the shards that it changes, each with its new entries.
#[derive(Default)]
pub(super) struct Change(BTreeMap<u64, (Named, Vec<Entry>)>);

impl Change {
    /// Notes blocks that were appended to a shard.
    pub(super) fn append(&mut self, number: u64, before: Named, end: End, entries: Vec<Entry>) {
        let (named, new) = self.0.entry(number).or_insert((before, Vec::new()));
        entries.iter().for_each(|entry| named.count(entry, false));
        named.row.end = end;
        new.extend(entries);
    }

    /// The rows to write or to delete.
    pub(super) fn rows(&self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        self.0.iter().map(|(number, (named, _))| row_of(*number, named))
    }
}

fn row_of(number: u64, named: &Named) -> (Bytes, Option<Bytes>) {
    let id = Bytes::copy_from_slice(&number.to_be_bytes());
    (id, (named.live_blocks > 0).then(|| named.row.encode()))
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
            named.count(entry, named.row.is_dead(at));
        }
        self.all.push((number, named, entries));
    }

    /// The newest shard.
    pub(super) fn last(&self) -> Option<(u64, Named)> {
        self.all.last().map(|(number, named, _)| (*number, named.clone()))
    }

    pub(super) fn named(&self) -> impl Iterator<Item = (u64, &Arc<Shard>)> {
        self.all.iter().map(|(number, named, _)| (*number, &named.shard))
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
        let at = entries.binary_search_by_key(&age(id), |entry| age(entry.id)).ok()?;
        (!named.row.is_dead(at)).then_some((shard, at))
    }

    /// The ids of all live blocks, in their own order.
    pub(super) fn ids(&self) -> Vec<BlockId> {
        let mut ids = Vec::new();
        for (_, named, entries) in &self.all {
            let live = entries.iter().enumerate().filter(|(at, _)| !named.row.is_dead(*at));
            ids.extend(live.map(|(_, entry)| entry.id));
        }
        ids.sort();
        ids
    }

    /// The age of the newest block.
    pub(super) fn newest(&self) -> Option<(u64, ChangeId)> {
        Some(age(self.all.last()?.2.last()?.id))
    }

    pub(super) fn uses(&self) -> Vec<ShardUse> {
        let of = |(number, Named { bytes, live_bytes, .. }, _): &(u64, Named, _)| ShardUse {
            number: *number,
            bytes: *bytes,
            live_bytes: *live_bytes,
        };
        self.all.iter().map(of).collect()
    }

    /// The rows of all shards.
    pub(super) fn rows(&self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        self.all.iter().map(|(number, named, _)| row_of(*number, named))
    }

    /// Adds the end of a block to a change. Returns false if no shard has it.
    pub(super) fn free(&self, id: BlockId, change: &mut Change) -> bool {
        let Some((shard, at)) = self.position(id) else { return false };
        let (number, named, entries) = &self.all[shard];
        let (named, _) = change.0.entry(*number).or_insert_with(|| (named.clone(), Vec::new()));
        if !named.row.is_dead(at) {
            named.row.free(at);
            named.live_bytes -= u64::from(entries[at].len);
            named.live_blocks -= 1;
        }
        true
    }

    /// The numbers of live blocks and of shards after a change.
    pub(super) fn counts(&self, change: &Change) -> (u64, u64) {
        let kept = self.all.iter().filter(|(number, ..)| !change.0.contains_key(number));
        let all = kept.map(|(_, named, _)| named).chain(change.0.values().map(|(named, _)| named));
        let live = all.map(|named| named.live_blocks).filter(|blocks| *blocks > 0);
        live.fold((0, 0), |(blocks, shards), more| (blocks + more, shards + 1))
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
