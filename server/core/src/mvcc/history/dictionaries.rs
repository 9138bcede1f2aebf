//! The dictionaries that this member needs to read its blocks.
//!
//! Members compact and convert their blocks at different times, so only each member knows when it no longer needs a
//! dictionary. If an entry removes one that is still in use here, checkpoints keep it as a row of [`Table::Retired`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::History;
use crate::checkpoint::Table;
use crate::compression::{Dictionaries, Dictionary};
use crate::ids::Index;
use crate::mutants::{Mutant, active};
use crate::mvcc::block::{Block, Stored};
use crate::outcome::Fatal;

/// The dictionaries of one moment. Take them before reading from the store: a dictionary is dropped only after the store
/// has dropped its blocks, so they cover every block that is still found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known(Arc<BTreeMap<Index, Arc<Dictionary>>>);

impl Known {
    /// A block with its plain values.
    pub(crate) fn open(&self, block: &Stored) -> Result<Arc<Block>, Fatal> {
        match block {
            Stored::Plain(plain) => Ok(Arc::clone(plain)),
            Stored::Compressed(compressed) => {
                let dictionary = compressed.dictionary().and_then(|id| self.0.get(&id));
                let plain = compressed.decompress(dictionary.map(AsRef::as_ref));
                plain
                    .map(Arc::new)
                    .map_err(|it| Fatal::Store(format!("block {}: {it}", block.first())))
            }
        }
    }

    pub(super) fn contains(&self, id: Index) -> bool {
        self.0.contains_key(&id)
    }
}

/// All dictionaries in memory, and what the store has of them.
#[derive(Debug, Default)]
pub(super) struct Kept {
    pub(super) known: Known,
    /// Those that have a row of [`Table::Retired`].
    retired: BTreeSet<Index>,
    /// Those that are not needed, with the first checkpoint that has none of their blocks.
    unneeded: BTreeMap<Index, u64>,
}

impl Kept {
    pub(super) fn keep(&mut self, dictionary: Arc<Dictionary>) {
        self.unneeded.remove(&dictionary.id());
        if !self.known.contains(dictionary.id()) {
            Arc::make_mut(&mut self.known.0).insert(dictionary.id(), dictionary);
        }
    }

    /// Adds the changed rows of [`Table::Retired`] to those of a checkpoint, and returns how many rows the table has.
    pub(super) fn checkpoint(
        &mut self,
        sequence: u64,
        replicated: &Dictionaries,
        uses: &BTreeMap<Index, u64>,
        rows: &mut Vec<(Table, Bytes, Option<Bytes>)>,
    ) -> u64 {
        for (id, dictionary) in self.known.0.iter().filter(|(id, _)| replicated.get(**id).is_none())
        {
            if !uses.contains_key(id) {
                self.unneeded.entry(*id).or_insert(sequence);
                if self.retired.remove(id) {
                    rows.push((Table::Retired, dictionary.row_id(), None));
                }
            } else if !active(Mutant::RetiredDictionaryLost) && self.retired.insert(*id) {
                rows.push((Table::Retired, dictionary.row_id(), Some(dictionary.row().clone())));
            }
        }
        self.retired.len() as u64
    }

    /// Drops the dictionaries that no block needs as of this durable checkpoint.
    pub(super) fn checkpointed(&mut self, sequence: u64) {
        for (id, _) in self.unneeded.extract_if(.., |_, since| *since <= sequence) {
            Arc::make_mut(&mut self.known.0).remove(&id);
        }
    }
}

impl History {
    /// Keeps a dictionary that entries may use from now on.
    pub(crate) fn keep_dictionary(&self, dictionary: Arc<Dictionary>) {
        self.parts_mut().dictionaries.keep(dictionary);
    }

    /// Loads a row of [`Table::Retired`].
    pub(crate) fn recover_retired(&self, dictionary: Dictionary) {
        let kept = &mut self.parts_mut().dictionaries;
        kept.retired.insert(dictionary.id());
        kept.keep(Arc::new(dictionary));
    }

    /// Whether a record that is alive needs this dictionary.
    pub(crate) fn uses_dictionary(&self, id: Index) -> bool {
        self.parts().directory.sums().uses.contains_key(&id)
    }

    /// All such dictionaries.
    pub(crate) fn used_dictionaries(&self) -> Vec<Index> {
        self.parts().directory.sums().uses.keys().copied().collect()
    }

    /// Bytes of all dictionaries in memory.
    pub(crate) fn dictionary_bytes(&self) -> usize {
        self.known().0.values().map(|dictionary| dictionary.row().len()).sum()
    }

    /// Bytes by which the records that are alive are smaller than their plain form.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.parts().directory.sums().saved_bytes
    }

    /// Whether the sums over all blocks are right, and each block has its dictionary.
    pub(crate) fn is_counted(&self) -> bool {
        let parts = self.parts();
        let mut used = parts.directory.sums().uses.keys();
        parts.directory.is_counted() && used.all(|id| parts.dictionaries.known.contains(*id))
    }

    pub(super) fn known(&self) -> Known {
        self.parts().dictionaries.known.clone()
    }
}
