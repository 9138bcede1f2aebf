//! Packs sparse blocks again, without the records that compaction removed. Otherwise their space would hardly ever be
//! freed, because few blocks lose all their records at once. The same step moves blocks out of a part of the store that
//! is to be deleted.
//!
//! ```text
//!   directory:  [2.0 ††a†] [6.0 †††††] [11.0 b†††] [15.0 c]      before
//!               (nothing)  (nothing)   [4.0 a b]   [15.0 c]      after
//! ```
//!
//! Blocks are read on threads that may block, and replaced by the writer, which checks again which records are alive.
//! The next checkpoint writes the new blocks and frees the old ones, all or nothing. Readers find a change by its id,
//! so they need not know of the merge: if a reader finds that a block is gone, it looks in the directory again.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::directory::Slot;
use super::{History, Parts, ReadError};
use crate::checkpoint::BlockId;
use crate::ids::ChangeId;
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX, MERGE_BLOCKS_MAX, MERGE_RECORDS_MAX};
use crate::mvcc::block::{Block, room_for};
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

/// Slots that are copied under one hold of the lock, for which the writer may have to wait.
const PAGE_SLOTS: usize = 1024;

/// A block with live records.
#[derive(Clone, Copy, Debug)]
pub struct BlockUse {
    /// Its id.
    pub id: BlockId,
    /// Number of its records.
    pub records: u32,
    /// Number of those that compaction has removed.
    pub dead: u32,
}

impl BlockUse {
    fn of(slot: &Slot) -> Option<Self> {
        let (records, dead) = (slot.records.into(), slot.dead.count_ones());
        (!slot.is_dead()).then_some(Self { id: slot.id, records, dead })
    }

    /// Whether at least a quarter of its records is dead. Then packing it again is worth a write: for each dead record,
    /// at most three are written again.
    #[must_use]
    pub fn is_sparse(self) -> bool {
        4 * self.dead >= self.records
    }
}

/// Neighbouring blocks that will be packed again, with their content.
#[derive(Debug)]
pub struct Sparse {
    blocks: VecDeque<(BlockId, Option<Arc<Block>>)>,
    last: ChangeId,
    origin: Arc<()>,
}

impl Sparse {
    /// The last change in them: look for more sparse blocks after it.
    pub fn last(&self) -> ChangeId {
        self.last
    }
}

impl History {
    fn slots_after(&self, mut after: Option<ChangeId>) -> impl Iterator<Item = Slot> {
        let pages = std::iter::from_fn(move || {
            let page = self.parts().page_after(after);
            after = Some(page.last()?.id.first);
            Some(page)
        });
        pages.flatten()
    }

    /// The next neighbouring blocks after that change that `is_wanted` picks; `None` if there are no more. Reads them
    /// from the store.
    pub(crate) fn sparse_after(
        &self,
        after: Option<ChangeId>,
        is_wanted: &dyn Fn(BlockUse) -> bool,
    ) -> Result<Option<Sparse>, ReadError> {
        let is_stored = |id: BlockId| !self.parts().sealed.contains_key(&id.first);
        let is_picked =
            |slot: &Slot| BlockUse::of(slot).is_some_and(is_wanted) && is_stored(slot.id);
        // A checkpoint can free only what the store has.
        let is_garbage = |slot: &Slot| slot.is_dead() && is_stored(slot.id);
        let mut living = 0;
        let run =
            self.slots_after(after).skip_while(|slot| !is_picked(slot)).take(MERGE_BLOCKS_MAX);
        let slots: Vec<Slot> = run
            .take_while(|slot| {
                living += slot.living();
                living <= MERGE_RECORDS_MAX && (is_garbage(slot) || is_picked(slot))
            })
            .collect();
        let Some(last) = slots.iter().rfind(|slot| slot.records > 0).map(|slot| slot.id.first)
        else {
            return Ok(None);
        };
        let mut blocks = VecDeque::with_capacity(slots.len());
        for slot in slots {
            let block = if slot.is_dead() { None } else { self.read(slot.id)? };
            blocks.push_back((slot.id, block));
        }
        Ok(Some(Sparse { blocks, last, origin: Arc::clone(&self.origin) }))
    }

    /// Replaces sparse blocks by packed ones. Returns the records whose position in their block has changed, with the
    /// new position. Blocks that changed too much since they were read stay as they are.
    pub(crate) fn merge(&self, mut sparse: Sparse) -> Result<Vec<(Record, u8)>, Fatal> {
        let mut moved = Vec::new();
        if !Arc::ptr_eq(&sparse.origin, &self.origin) {
            return Ok(moved);
        }
        let mut parts = self.parts_mut();
        while let Some((id, _)) = sparse.blocks.front() {
            let Some(begin) = parts.directory.position_of(*id) else {
                sparse.blocks.pop_front();
                continue;
            };
            let (end, records) = parts.living(begin, &mut sparse.blocks)?;
            if !records.is_empty() {
                parts.replace(begin..end, &records, &mut moved);
            }
        }
        Ok(moved)
    }
}

impl Parts {
    /// Some slots after that change. Empty slots stay with the block whose first change they share.
    fn page_after(&self, after: Option<ChangeId>) -> Vec<Slot> {
        let slots = self.directory.slots();
        let end_of = |change| self.directory.position(change).map_or(0, |at| at + 1);
        let from = after.map_or(0, end_of);
        let to = slots.get(from + PAGE_SLOTS).map_or(slots.len(), |slot| end_of(slot.id.first));
        slots[from..to].to_vec()
    }

    /// The live records of the blocks from that position on, as long as they are still neighbours, and the position
    /// after them.
    fn living(
        &self,
        begin: usize,
        blocks: &mut VecDeque<(BlockId, Option<Arc<Block>>)>,
    ) -> Result<(usize, Vec<Record>), Fatal> {
        let (mut end, mut records) = (begin, Vec::new());
        while let Some((id, block)) = blocks.front() {
            let slot = self.directory.slots().get(end);
            let Some(slot) = slot.filter(|slot| slot.id == *id) else { break };
            match block {
                _ if slot.is_dead() => {}
                Some(block) => {
                    let places = (0_u16..).zip(block.records());
                    let living = places.filter(|(place, _)| slot.dead & (1 << place) == 0);
                    records.extend(living.map(|(_, record)| record.clone()));
                }
                None => return Err(Fatal::Invariant(format!("block {} is gone", id.first))),
            }
            end += 1;
            blocks.pop_front();
        }
        Ok((end, records))
    }

    /// Packs records into as few blocks as possible, which replace the old ones.
    fn replace(&mut self, old: Range<usize>, records: &[Record], moved: &mut Vec<(Record, u8)>) {
        let mut new = Vec::new();
        // Large values keep blocks of their own, unless an earlier release has packed them more tightly.
        let packs = Some(pack(records, room_for)).filter(|packs| packs.len() <= old.len());
        for records in packs.unwrap_or_else(|| pack(records, |record| record.bytes.len())) {
            let block = Block::seal(records);
            moved.extend(block.records().iter().cloned().zip(0..));
            new.push(self.hold(block, None));
        }
        self.replaced.extend(self.directory.replace(old, &new));
    }
}

/// Divides records into as few blocks as possible: each takes all that fit.
fn pack(records: &[Record], bytes_of: fn(&Record) -> usize) -> Vec<&[Record]> {
    let (mut packs, mut begin, mut bytes) = (Vec::new(), 0, 0);
    for (at, record) in records.iter().enumerate() {
        let len = bytes_of(record);
        let is_full = at - begin == BLOCK_RECORDS_MAX || bytes + len > BLOCK_BYTES_MAX;
        if at > begin && is_full {
            packs.push(&records[begin..at]);
            (begin, bytes) = (at, 0);
        }
        bytes += len;
    }
    packs.push(&records[begin..]);
    packs
}
