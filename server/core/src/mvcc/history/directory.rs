//! The names of all sealed blocks in order of their first change, and which of their records are dead.
//!
//! After a merge, empty slots remain before the new block's slot, with its first change, until the next cleanup.
//! Removing them at once would move all slots after them, and the writer would wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::checkpoint::BlockId;
use crate::ids::{ChangeId, Index};
use crate::outcome::Fatal;

/// One sealed block: 40 bytes.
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
}

impl Slot {
    /// For a block with so many plain records, which are all alive.
    pub(super) fn plain(id: BlockId, records: usize) -> Self {
        let records = u8::try_from(records).expect("a block holds 16 records at most");
        Self { id, records, dead: 0, has_row: false, saved: 0, dictionary: Index(0) }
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

    /// Whether at least a quarter of its records is dead. Then packing it again is worth a write: for each record
    /// written again, at most three dead ones stay on disk for longer.
    pub(super) fn is_sparse(&self) -> bool {
        4 * self.dead.count_ones() >= u32::from(self.records)
    }
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    slots: Vec<Slot>,
    /// First changes of the blocks whose marks changed since the last checkpoint.
    dirty: BTreeSet<ChangeId>,
    /// Whether a merge has left empty slots.
    has_empty: bool,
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

    /// Blocks whose marks changed since the last call, in order. This walks through the slots once: compaction marks
    /// tens of thousands of blocks, and looking up each would hold up the writer.
    pub(super) fn take_dirty(&mut self) -> impl Iterator<Item = &mut Slot> {
        let position = |change: Option<&ChangeId>| self.position(*change?);
        let from = position(self.dirty.first()).unwrap_or(0);
        let end = position(self.dirty.last()).map_or(0, |last| last + 1);
        let mut dirty = std::mem::take(&mut self.dirty).into_iter().peekable();
        // Empty slots come before the block whose first change they share.
        self.slots[from..end].iter_mut().filter(|slot| slot.records > 0).filter(move |slot| {
            while dirty.next_if(|first| *first < slot.id.first).is_some() {}
            dirty.next_if_eq(&slot.id.first).is_some()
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
        let first = freed.first().map_or(0, |id| self.position(id.first).unwrap_or(0));
        let mut staying = self.slots[first..].iter().filter(|slot| !slot.is_dead()).peekable();
        let mut runs: Vec<Vec<BlockId>> = Vec::new();
        for id in freed {
            let mut is_cut = false;
            while staying.next_if(|slot| slot.id < *id).is_some() {
                is_cut = true;
            }
            match runs.last_mut() {
                Some(run) if !is_cut => run.push(*id),
                _ => runs.push(vec![*id]),
            }
        }
        runs
    }

    /// Removes the blocks in `gone`, given in order, of which none has a live record, and all empty slots. This walks
    /// through all slots once, however many there are to remove, because the writer waits for it.
    pub(super) fn remove(&mut self, gone: &[BlockId]) {
        if !std::mem::take(&mut self.has_empty) && gone.is_empty() {
            return;
        }
        let mut gone = gone.iter().peekable();
        self.slots.retain(|slot| {
            while gone.next_if(|id| **id < slot.id).is_some() {}
            slot.records > 0 && gone.peek() != Some(&&slot.id)
        });
    }
}
