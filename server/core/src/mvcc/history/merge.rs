//! Packs sparse blocks again, without the records that compaction removed. Otherwise their space would hardly ever be
//! freed, because few blocks lose all their records at once.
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
use crate::mvcc::block::Block;
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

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
    /// The next neighbouring blocks after that change with many dead records; `None` if there are no more. Reads them
    /// from the store.
    pub(crate) fn sparse_after(
        &self,
        after: Option<ChangeId>,
    ) -> Result<Option<Sparse>, ReadError> {
        let slots = self.parts().sparse_run(after);
        let Some(last) = slots.last().map(|slot| slot.id.first) else { return Ok(None) };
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
    /// Neighbouring blocks, starting with the first sparse one after that change.
    fn sparse_run(&self, after: Option<ChangeId>) -> Vec<Slot> {
        let slots = self.directory.slots();
        let from = after.map_or(0, |after| self.directory.position(after).map_or(0, |at| at + 1));
        let is_sparse =
            |slot: &&Slot| slot.is_sparse() && !self.sealed.contains_key(&slot.id.first);
        let begin = slots[from..].iter().position(|slot| is_sparse(&slot) && !slot.is_dead());
        let Some(begin) = begin.map(|begin| from + begin) else { return Vec::new() };
        let mut living = 0;
        let run = slots[begin..].iter().take(MERGE_BLOCKS_MAX).take_while(is_sparse);
        run.take_while(|slot| {
            living += slot.living();
            living <= MERGE_RECORDS_MAX
        })
        .copied()
        .collect()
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
        for records in pack(records) {
            let block = Block::seal(records);
            moved.extend(block.records().iter().cloned().zip(0..));
            new.push(self.hold(block, None));
        }
        self.replaced.extend(self.directory.replace(old, &new));
    }
}

/// Divides records into as few blocks as possible: each takes all that fit.
fn pack(records: &[Record]) -> Vec<&[Record]> {
    let (mut packs, mut begin, mut bytes) = (Vec::new(), 0, 0);
    for (at, record) in records.iter().enumerate() {
        let len = record.bytes.len();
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
