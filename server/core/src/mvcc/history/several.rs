//! Reads many records at once: the directory and the cache are locked once for all of them, and blocks that are not in
//! memory are read in the order in which the store has them.
//!
//! A compressed value is decompressed when its turn comes, and is not cached. So a list reuses one buffer, which stays in
//! the processor's cache, and does not push out the blocks that other reads need.

use std::ops::Range;
use std::sync::Arc;

use super::{Access, History, Parts, ReadError, RecordLocation};
use crate::checkpoint::BlockId;
use crate::ids::ChangeId;
use crate::mvcc::block::Stored;
use crate::mvcc::record::Record;

/// Blocks by their ids, in order; `None` for a block that was freed.
type Blocks = Vec<(BlockId, Option<Stored>)>;

impl History {
    /// Visits the records of these changes, in the given order, like [`History::get`] for each.
    pub(crate) fn get_all(
        &self,
        changes: &[ChangeId],
        access: Access,
        visit: &mut dyn FnMut(&Record) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let places = self.parts().places(changes);
        let known = self.known();
        let stored = places.iter().filter_map(|(place, _)| match place {
            RecordLocation::Stored(id) => Some(*id),
            _ => None,
        });
        let stored = self.load_all(stored.collect(), access)?;
        for (place, changes) in &places {
            let decompressed;
            let block = match place {
                RecordLocation::Open(record) => {
                    visit(record)?;
                    continue;
                }
                RecordLocation::Sealed(block) => Some(block),
                RecordLocation::Stored(id) => {
                    let at = stored.binary_search_by_key(id, |(id, _)| *id).ok();
                    match at.and_then(|at| stored[at].1.as_ref()) {
                        Some(Stored::Plain(block)) => Some(block),
                        Some(compressed) => {
                            decompressed = known.open(compressed)?;
                            Some(&decompressed)
                        }
                        None => None,
                    }
                }
                RecordLocation::Nowhere => None,
            };
            for change in *changes {
                match block.and_then(|block| Some(&block.records()[block.position(*change)?])) {
                    Some(record) => visit(record)?,
                    // The block was merged meanwhile.
                    None => visit(&self.get(*change, access)?)?,
                }
            }
        }
        Ok(())
    }

    fn load_all(&self, mut ids: Vec<BlockId>, access: Access) -> Result<Blocks, ReadError> {
        ids.sort_unstable();
        ids.dedup();
        let mut blocks: Blocks = {
            let mut cache = self.cache();
            ids.into_iter().map(|id| (id, cache.get(id).map(Stored::Plain))).collect()
        };
        let missing = blocks.iter().filter(|(_, block)| block.is_none()).map(|(id, _)| *id);
        let missing: Vec<BlockId> = missing.collect();
        if missing.is_empty() {
            return Ok(blocks);
        }
        if access == Access::Memory {
            return Err(ReadError::Miss);
        }
        let mut read = self.read_stored(&missing)?.into_iter();
        for (id, block) in blocks.iter_mut().filter(|(_, block)| block.is_none()) {
            *block = read.next().flatten();
            if let Some(Stored::Plain(plain)) = block {
                self.cache().insert_missed(*id, Arc::clone(plain));
            }
        }
        Ok(blocks)
    }
}

impl Parts {
    /// The locations of these changes, with one item for consecutive changes in the same block.
    fn places<'a>(&self, changes: &'a [ChangeId]) -> Vec<(RecordLocation, &'a [ChangeId])> {
        let mut places = Vec::new();
        let mut rest = changes;
        while let Some(first) = rest.first() {
            let reach = self.reach(*first);
            let together = rest.iter().take_while(|change| reach.contains(change)).count().max(1);
            let (here, behind) = rest.split_at(together);
            places.push((self.find(*first), here));
            rest = behind;
        }
        places
    }

    /// The range of changes in the sealed block of a change; empty if it is in none.
    fn reach(&self, change: ChangeId) -> Range<ChangeId> {
        let slots = self.directory.slots();
        let Some(at) = self.directory.position(change) else { return change..change };
        let open = self.open.first().map(|open| open.change);
        let end = slots.get(at + 1).map(|next| next.id.first).or(open);
        slots[at].id.first..end.unwrap_or(change)
    }
}
