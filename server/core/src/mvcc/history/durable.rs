//! Writes history to checkpoints and loads it again when a member starts.

use bytes::Bytes;

use super::directory::Slot;
use super::{History, Parts, Sealed};
use crate::checkpoint::{BlockBytes, BlockId, Table};
use crate::codec::{encode_change_key, encode_marks};
use crate::compression::Dictionaries;
use crate::ids::ChangeId;
use crate::mvcc::block::Recovered;
use crate::outcome::Fatal;

/// The part of a checkpoint that contains history.
#[derive(Debug, Default)]
pub(crate) struct HistoryPart {
    pub(crate) blocks: Vec<(BlockId, BlockBytes)>,
    pub(crate) rows: Vec<(Table, Bytes, Option<Bytes>)>,
    pub(crate) freed: Vec<Vec<BlockId>>,
    /// Number of blocks that the checkpoint covers.
    pub(crate) block_count: u64,
    /// Number of rows of [`Table::Dead`] and [`Table::Retired`] that it covers.
    pub(crate) row_count: u64,
}

impl History {
    /// Seals the open block, and returns the changes since the last call for the checkpoint with that sequence.
    pub(crate) fn checkpoint(&self, sequence: u64, dictionaries: &Dictionaries) -> HistoryPart {
        let mut parts = self.parts_mut();
        let parts = &mut *parts;
        assert_eq!(
            parts.sequence, sequence,
            "blocks are named after the checkpoint that writes them"
        );
        parts.seal();
        parts.sequence += 1;
        let mut part = HistoryPart::default();
        let mut freed = Vec::new();
        let mut unwritten = Vec::new();
        for slot in parts.directory.take_dirty() {
            let key = encode_change_key(slot.id.first, slot.id.sequence);
            if !slot.is_dead() {
                let marks = encode_marks(&key, slot.dead);
                part.rows.push((Table::Dead, key, Some(marks)));
                slot.has_row = true;
                continue;
            }
            if slot.has_row {
                part.rows.push((Table::Dead, key, None));
            }
            if slot.id.sequence == sequence {
                unwritten.push(slot.id);
            } else {
                freed.push(slot.id);
            }
        }
        for id in &unwritten {
            parts.drop_sealed(id.first);
        }
        for slot in std::mem::take(&mut parts.replaced) {
            if slot.has_row {
                let key = encode_change_key(slot.id.first, slot.id.sequence);
                part.rows.push((Table::Dead, key, None));
            }
            freed.push(slot.id);
        }
        parts.directory.remove(&unwritten);
        freed.sort_unstable();
        part.freed = parts.directory.runs(&freed);
        part.blocks.reserve_exact(parts.sealed.len());
        for (first, block) in &parts.sealed {
            let id = BlockId { first: *first, sequence };
            // The others belong to a checkpoint that is not durable yet.
            if parts.directory.position_of(id).is_some() {
                part.blocks.push((id, block.bytes()));
            }
        }
        let sums = parts.directory.sums();
        (part.block_count, part.row_count) = (sums.blocks, sums.marked_blocks);
        part.row_count +=
            parts.dictionaries.checkpoint(sequence, dictionaries, &sums.uses, &mut part.rows);
        parts.freed.insert(sequence, freed);
        part
    }

    /// See [`CheckpointStore::hurry`](crate::checkpoint::CheckpointStore::hurry).
    pub(crate) fn hurry_checkpoint(&self, sequence: u64) {
        self.store.hurry(sequence);
    }

    /// Tells the history that the checkpoint with that sequence is durable, and with it all earlier ones.
    pub(crate) fn checkpointed(&self, sequence: u64) {
        let mut parts = self.parts_mut();
        let parts = &mut *parts;
        let later = parts.freed.split_off(&(sequence + 1));
        let freed = std::mem::replace(&mut parts.freed, later);
        parts.dictionaries.checkpointed(sequence);
        let mut cache = self.cache();
        let durable: Vec<BlockId> = parts
            .sealed
            .keys()
            .filter_map(|first| parts.directory.position(*first))
            .map(|position| parts.directory.slots()[position].id)
            .filter(|id| id.sequence <= sequence)
            .collect();
        for id in durable {
            if let Some(Sealed::Whole(block)) = parts.drop_sealed(id.first) {
                cache.insert(id, block);
            }
        }
        let mut freed: Vec<BlockId> = freed.into_values().flatten().collect();
        if !freed.is_empty() {
            freed.sort_unstable();
            cache.forget(&freed);
            parts.directory.remove(&freed);
        }
    }

    /// Loads a block of the last checkpoint, with the marks of its dead records. `later` more blocks follow.
    pub(crate) fn recover(
        &self,
        id: BlockId,
        block: &Recovered,
        dead: u16,
        later: u64,
    ) -> Result<(), Fatal> {
        let mut parts = self.parts_mut();
        let last = parts.directory.slots().last().map(|slot| slot.id.first);
        if last >= Some(id.first) {
            return Err(Fatal::Store(format!("block {} is out of order", id.first)));
        }
        if let Some(plain) = &block.plain {
            self.cache().insert_before(id, plain, later);
        }
        let mut slot = Slot::plain(id, block.summaries.len());
        if let [only] = &block.summaries[..] {
            if let Some((bytes, dictionary)) = block.compressed {
                if dictionary.is_some_and(|it| !parts.dictionaries.known.contains(it)) {
                    return Err(Fatal::Store(format!("block {} lacks its dictionary", id.first)));
                }
                slot = Slot::compressed(id, only.plain_bytes, bytes, dictionary);
            }
            slot.hash = only.put.map_or(0, |put| put.row_hash);
        }
        let marked = 16 - dead.leading_zeros();
        if marked > u32::from(slot.records) {
            return Err(Fatal::Store(format!("marks of block {} exceed it", id.first)));
        }
        parts.newest = block.summaries.last().map_or(id.first, |it| it.change);
        slot.has_row = dead != 0;
        parts.directory.push(slot.with_dead(dead));
        Ok(())
    }

    /// Loading is complete: the loaded data need not be written again.
    pub(crate) fn recovered(&self) {
        drop(self.parts_mut().directory.take_dirty());
    }

    /// Whether the record is alive, at the position that the index has for it.
    pub(crate) fn is_alive(&self, change: ChangeId, place: u8) -> bool {
        let parts = self.parts();
        if parts.open.first().is_some_and(|first| first.change <= change) {
            let record = parts.open.get(usize::from(place));
            return record.is_some_and(|record| record.change == change)
                && parts.open_dead & (1 << place) == 0;
        }
        let position = parts.directory.position(change);
        position.is_some_and(|position| {
            let slot = parts.directory.slots()[position];
            place < slot.records && slot.dead & (1 << place) == 0
        })
    }

    /// Number of blocks for which the next checkpoint must write that they have new dead records or were replaced.
    pub(crate) fn marked_blocks(&self) -> usize {
        let parts = self.parts();
        parts.directory.dirty() + parts.replaced.len()
    }

    /// Number of live records.
    pub(crate) fn live_records(&self) -> u64 {
        let parts = self.parts();
        parts.directory.sums().records + parts.open.len() as u64
            - u64::from(parts.open_dead.count_ones())
    }
}

impl Parts {
    fn drop_sealed(&mut self, first: ChangeId) -> Option<Sealed> {
        let block = self.sealed.remove(&first)?;
        self.sealed_bytes -= block.content_bytes() as u64;
        Some(block)
    }
}
