//! The names of all sealed blocks in order of their first change, and which of their records are dead.
//!
//! After a merge, empty slots remain before the new block's slot, with its first change, until the next cleanup.
//! Removing them at once would move all slots after them, and the writer would wait for it.
//! For the same reason, the slots of freed blocks stay until they are many.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::checkpoint::BlockId;
use crate::ids::{ChangeId, Index};
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

/// The slots of freed blocks are removed once they are one in so many.
const CLEANUP_DIVISOR: usize = 16;

/// One sealed block: 48 bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) id: BlockId,
    /// Number of records in it.
    pub(super) records: u8,
    /// One bit for each record that compaction removed.
    pub(super) dead: u16,
    /// A checkpoint has a row with its dead records.
    pub(super) has_row: bool,
    /// Bytes that compression saves; zero only for a block with plain values.
    saved: u32,
    /// The dictionary of its value; zero for none.
    dictionary: Index,
    /// The live hash of its only record, which a copy from another member must have; zero if it has several.
    pub(super) hash: u64,
}

impl Slot {
    /// For a block with so many plain records, which are all alive.
    pub(super) fn plain(id: BlockId, records: usize) -> Self {
        let records = u8::try_from(records).expect("a block holds 16 records at most");
        Self { id, records, dead: 0, has_row: false, saved: 0, dictionary: Index(0), hash: 0 }
    }

    /// For a block with one compressed record, which is alive.
    pub(super) fn compressed(
        id: BlockId,
        plain_bytes: usize,
        stored_bytes: usize,
        dictionary: Option<Index>,
    ) -> Self {
        let saved = u32::try_from(plain_bytes.saturating_sub(stored_bytes)).unwrap_or(u32::MAX);
        Self {
            saved: saved.max(1),
            dictionary: dictionary.unwrap_or(Index(0)),
            ..Self::plain(id, 1)
        }
    }

    /// The same block, which has these records.
    pub(super) fn with_hash_of(self, records: &[Record]) -> Self {
        Self { hash: if let [only] = records { only.live_hash() } else { 0 }, ..self }
    }

    /// The same block with these dead records.
    pub(super) fn with_dead(self, dead: u16) -> Self {
        Self { dead, ..self }
    }

    pub(super) fn is_dead(&self) -> bool {
        self.living() == 0
    }

    /// Number of records that compaction has not removed.
    pub(super) fn living(&self) -> u32 {
        u32::from(self.records) - self.dead.count_ones()
    }
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    slots: Vec<Slot>,
    /// First changes of the blocks whose marks changed since the last checkpoint.
    dirty: BTreeSet<ChangeId>,
    /// Whether a merge has left empty slots.
    has_empty: bool,
    /// Freed blocks that may still have a slot.
    gone: Vec<BlockId>,
    sums: Sums,
}

/// Sums over the blocks that are alive, so that a checkpoint need not walk through millions of slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) blocks: u64,
    /// The blocks that also have dead records.
    pub(super) marked_blocks: u64,
    /// The records that are alive.
    pub(super) records: u64,
    /// Bytes that compression saves.
    pub(super) saved_bytes: u64,
    /// The number of blocks for each dictionary that is in use.
    pub(super) uses: BTreeMap<Index, u64>,
}

impl Sums {
    fn add(&mut self, slot: &Slot) {
        self.count(slot, |sum, part| *sum += part);
    }

    fn remove(&mut self, slot: &Slot) {
        self.count(slot, |sum, part| *sum -= part);
    }

    fn count(&mut self, slot: &Slot, change: impl Fn(&mut u64, u64)) {
        if slot.is_dead() {
            return;
        }
        change(&mut self.blocks, 1);
        change(&mut self.marked_blocks, (slot.dead != 0).into());
        change(&mut self.records, slot.living().into());
        change(&mut self.saved_bytes, slot.saved.into());
        if slot.dictionary != Index(0) {
            let uses = self.uses.entry(slot.dictionary).or_default();
            change(uses, 1);
            if *uses == 0 {
                self.uses.remove(&slot.dictionary);
            }
        }
    }
}

impl Directory {
    /// Appends a block; its changes are later than all before.
    pub(super) fn push(&mut self, slot: Slot) {
        if slot.dead != 0 {
            self.dirty.insert(slot.id.first);
        }
        self.sums.add(&slot);
        self.slots.push(slot);
    }

    pub(super) fn sums(&self) -> &Sums {
        &self.sums
    }

    /// Whether [`Self::sums`] is the sum over all slots.
    pub(super) fn is_counted(&self) -> bool {
        let mut sums = Sums::default();
        self.slots.iter().for_each(|slot| sums.add(slot));
        sums == self.sums
    }

    pub(super) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// The position of exactly this block, if it exists.
    pub(super) fn position_of(&self, id: BlockId) -> Option<usize> {
        self.position(id.first).filter(|at| self.slots[*at].id == id)
    }

    /// The position of the sealed block that contains this change, if there is one.
    pub(super) fn position(&self, change: ChangeId) -> Option<usize> {
        self.slots.partition_point(|slot| slot.id.first <= change).checked_sub(1)
    }

    /// Marks the record at this position in its block dead.
    pub(super) fn forget(&mut self, change: ChangeId, place: u8) -> Result<(), Fatal> {
        let broken = || Fatal::Invariant(format!("dead change {change} is in no block"));
        let position = self.position(change).ok_or_else(broken)?;
        let slot = &mut self.slots[position];
        let mark = 1_u16 << place;
        if place >= slot.records || slot.dead & mark != 0 {
            return Err(broken());
        }
        self.sums.remove(slot);
        slot.dead |= mark;
        self.sums.add(slot);
        self.dirty.insert(slot.id.first);
        Ok(())
    }

    /// Number of blocks whose marks changed since the last checkpoint.
    pub(super) fn dirty(&self) -> usize {
        self.dirty.len()
    }

    /// Blocks whose marks changed since the last call, in order.
    pub(super) fn take_dirty(&mut self) -> impl Iterator<Item = &mut Slot> {
        let mut rest = self.slots.as_mut_slice();
        std::mem::take(&mut self.dirty).into_iter().filter_map(move |first| {
            let passed = leading(rest, |slot| slot.id.first <= first);
            // Empty slots come before the block whose first change they share.
            let slot = rest.split_off_mut(..passed)?.last_mut()?;
            (slot.id.first == first && slot.records > 0).then_some(slot)
        })
    }

    /// Replaces blocks by at most as many new ones with the same changes. Returns the old blocks that the next
    /// checkpoint must free; those without a live record are left out, because an earlier checkpoint may have freed
    /// them already.
    pub(super) fn replace(&mut self, old: Range<usize>, new: &[Slot]) -> Vec<Slot> {
        assert!(!new.is_empty(), "blocks without a living record are freed, not replaced");
        assert!(new.len() <= old.len(), "fewer records need no more blocks");
        let replaced = self.slots[old.clone()].to_vec();
        let (empty, rest) = self.slots[old].split_at_mut(replaced.len() - new.len());
        replaced.iter().for_each(|slot| self.sums.remove(slot));
        new.iter().for_each(|slot| self.sums.add(slot));
        self.has_empty |= !empty.is_empty();
        empty.fill(Slot::plain(new[0].id, 0));
        rest.copy_from_slice(new);
        let dirty = &mut self.dirty;
        let is_kept =
            |slot: &Slot| slot.records > 0 && (dirty.remove(&slot.id.first) || !slot.is_dead());
        replaced.into_iter().filter(is_kept).collect()
    }

    /// Groups freed blocks, given in order, into runs: no block with a live record lies between two blocks of a run.
    pub(super) fn runs(&self, freed: &[BlockId]) -> Vec<Vec<BlockId>> {
        let mut rest = self.slots.as_slice();
        let mut runs: Vec<Vec<BlockId>> = Vec::new();
        for id in freed {
            let between;
            (between, rest) = rest.split_at(leading(rest, |slot| slot.id < *id));
            match runs.last_mut() {
                Some(run) if between.iter().all(Slot::is_dead) => run.push(*id),
                _ => runs.push(vec![*id]),
            }
        }
        runs
    }

    /// Removes all empty slots and, sooner or later, the blocks in `gone`, of which none has a live record. That moves all
    /// slots, and a compaction frees some blocks with each checkpoint.
    pub(super) fn remove(&mut self, gone: &[BlockId]) {
        self.gone.extend(gone);
        if !std::mem::take(&mut self.has_empty)
            && self.gone.len() <= self.slots.len() / CLEANUP_DIVISOR
        {
            return;
        }
        let mut gone = std::mem::take(&mut self.gone);
        gone.sort();
        let mut gone = gone.iter().peekable();
        self.slots.retain(|slot| {
            while gone.next_if(|id| **id < slot.id).is_some() {}
            slot.records > 0 && gone.peek() != Some(&&slot.id)
        });
    }
}

/// Like `partition_point`, but its time depends only on the result. So visiting some slots in order costs neither a walk
/// through all of them nor a whole search for each.
fn leading(slots: &[Slot], is_before: impl Fn(&Slot) -> bool) -> usize {
    let mut end = 1;
    while slots.get(end).is_some_and(&is_before) {
        end *= 2;
    }
    end / 2 + slots[end / 2..end.min(slots.len())].partition_point(is_before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Revision;

    fn id(main: i64) -> BlockId {
        BlockId { first: ChangeId { main: Revision(main), sub: 0 }, sequence: 1 }
    }

    /// Frees these blocks as a checkpoint does, and returns the lengths of their runs.
    fn free(directory: &mut Directory, mains: &[i64]) -> Vec<usize> {
        let freed: Vec<BlockId> = mains.iter().copied().map(id).collect();
        freed.iter().for_each(|id| directory.forget(id.first, 0).unwrap());
        assert_eq!(directory.take_dirty().map(|slot| slot.id).collect::<Vec<_>>(), freed);
        let runs = directory.runs(&freed);
        directory.remove(&freed);
        runs.iter().map(Vec::len).collect()
    }

    #[test]
    fn few_freed_blocks_move_no_slot_and_are_freed_only_once() {
        let mut directory = Directory::default();
        (0..100).for_each(|main| directory.push(Slot::plain(id(main), 1)));
        assert_eq!(free(&mut directory, &[0, 1, 64, 99]), [2, 1, 1]);
        assert_eq!(directory.slots().len(), 100);
        assert_eq!(free(&mut directory, &[63, 65, 67]), [2, 1]);
        assert_eq!(directory.slots().len(), 93);
        assert!(directory.is_counted() && directory.sums().blocks == 93);
    }
}
