//! The blocks that could not be read, and their replacement by blocks with the same records.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::{History, ReadError};
use crate::checkpoint::{BlockId, StoreError};
use crate::ids::ChangeId;
use crate::mvcc::block::{Block, Recovered};
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

/// The facts about a block that the history knows without reading it.
#[derive(Clone, Debug)]
pub(crate) struct DamagedBlock {
    id: BlockId,
    /// Its changes are the live ones in this range.
    pub(crate) changes: Range<ChangeId>,
    /// The live hash of its only record; zero if it has several.
    pub(crate) hash: u64,
    /// The records that the cache still has, or that the damage has spared.
    pub(crate) intact: Vec<Record>,
    origin: Arc<()>,
}

impl History {
    /// Number of blocks that are noted as damaged.
    pub(crate) fn damaged_count(&self) -> usize {
        let mut damaged = self.damaged();
        damaged.extend(self.store.take_damaged());
        damaged.len()
    }

    /// Reads the noted blocks again, because a bit may also flip on its way from the device. Returns up to `count` that
    /// are still damaged, from a change on and in order.
    pub(crate) fn damaged_blocks(
        &self,
        from: ChangeId,
        count: usize,
    ) -> Result<Vec<DamagedBlock>, Fatal> {
        self.damaged_count();
        let noted = Vec::from_iter(self.damaged().iter().copied().filter(|id| id.first >= from));
        let mut blocks = Vec::new();
        for id in noted {
            match self.describe(id).map(|block| (block, self.read_stored(&[id]))) {
                Some((_, Err(ReadError::Fatal(fatal)))) => return Err(fatal),
                Some((mut block, Err(_))) => {
                    let remains = self.store.remains(id).map_err(StoreError::into_fatal)?;
                    if let Some((outline, damaged)) = remains {
                        block.intact.extend(Recovered::decode(id, outline)?.intact_puts(&damaged));
                    }
                    blocks.push(block);
                }
                _ => drop(self.damaged().remove(&id)),
            }
            if blocks.len() == count {
                break;
            }
        }
        Ok(blocks)
    }

    /// `None` if the block has no live record any more.
    fn describe(&self, id: BlockId) -> Option<DamagedBlock> {
        let parts = self.parts();
        let (at, slots) = (parts.directory.position_of(id)?, parts.directory.slots());
        let next = slots.get(at + 1).map(|next| next.id.first);
        let next = next.or_else(|| Some(parts.open.first()?.change));
        let end = next.unwrap_or(ChangeId { sub: parts.newest.sub + 1, ..parts.newest });
        let intact = self.cache().get(id).map_or_else(Vec::new, |block| block.records().to_vec());
        let (changes, hash, origin) = (id.first..end, slots[at].hash, Arc::clone(&self.origin));
        (!slots[at].is_dead()).then_some(DamagedBlock { id, changes, hash, intact, origin })
    }

    /// Replaces a block by these records, each with its place in it, unless it has died or was replaced meanwhile.
    /// Returns the records with their new places.
    pub(crate) fn refill(
        &self,
        block: &DamagedBlock,
        mut records: Vec<(Record, u8)>,
    ) -> Result<Vec<(Record, u8)>, Fatal> {
        let mut parts = self.parts_mut();
        let at = parts.directory.position_of(block.id);
        let at = at.filter(|_| Arc::ptr_eq(&block.origin, &self.origin));
        let Some(at) = at.filter(|at| !parts.directory.slots()[*at].is_dead()) else {
            return Ok(Vec::new());
        };
        let slot = parts.directory.slots()[at];
        records.retain(|(_, place)| slot.dead & (1 << place) == 0);
        records.sort_by_key(|(_, place)| *place);
        if records.len() != slot.living() as usize {
            return Err(Fatal::Invariant(format!("block {} would lose records", block.id.first)));
        }
        let records = Vec::from_iter(records.into_iter().map(|(record, _)| record));
        let new = parts.hold(Block::seal(&records), None);
        let replaced = parts.directory.replace(at..at + 1, &[new]);
        parts.replaced.extend(replaced);
        self.damaged().remove(&block.id);
        Ok(records.into_iter().zip(0..).collect())
    }

    pub(super) fn damaged(&self) -> MutexGuard<'_, BTreeSet<BlockId>> {
        self.damaged.lock()
    }
}
