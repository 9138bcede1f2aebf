//! Finds the dictionaries whose value was compacted away. Such a dictionary would keep a deleted secret for ever.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Access, ReadError, View, key_value};
use crate::command::DictionaryChange;
use crate::ids::{ChangeId, Index};
use crate::limits::DICTIONARY_BYTES_MAX;
use crate::mvcc::block::Stored;

/// The findings of a pass over the history so far.
#[derive(Debug)]
pub struct Sources {
    /// The dictionaries that entries may use, and whose value was not found yet.
    unseen: BTreeSet<Index>,
    /// For each of these, the newest value that is compressed with it.
    successors: BTreeMap<Index, Bytes>,
    next: Option<(ChangeId, usize)>,
}

impl Sources {
    /// Begins a pass.
    pub fn new(view: &View) -> Self {
        let unseen = view.dictionaries().iter().map(|dictionary| dictionary.id()).collect();
        Self { unseen, successors: BTreeMap::new(), next: Some((ChangeId::default(), 1)) }
    }

    /// Reads some more values from the disk. Returns whether there are more.
    pub fn step(&mut self, view: &View) -> Result<bool, ReadError> {
        let Some((from, blocks)) = self.next.filter(|_| !self.unseen.is_empty()) else {
            return Ok(false);
        };
        let run = view.parts.shared.history.stored_run(from, blocks, Access::Disk)?;
        for (_, block) in &run.stored {
            let used =
                if let Stored::Compressed(block) = block { block.dictionary() } else { None };
            for record in run.known.open(block)?.records() {
                if record.tombstone || !view.outlives_compaction(record)? {
                    continue;
                }
                let value = key_value(record)?.value;
                let content = |id: &Index| view.dictionaries().get(*id).map(|it| it.content());
                self.unseen.retain(|id| content(id).is_some_and(|it| it != value));
                if let Some(id) = used.filter(|_| value.len() <= DICTIONARY_BYTES_MAX) {
                    self.successors.insert(id, value);
                }
            }
        }
        self.next = run.next.map(|next| (next, run.blocks));
        Ok(true)
    }

    /// The entries that replace these dictionaries, so that their values stay as small as they are.
    pub fn changes(mut self) -> Vec<DictionaryChange> {
        let added = self.unseen.iter().filter_map(|id| self.successors.remove(id));
        let added = Vec::from_iter(added.map(DictionaryChange::Add));
        let removed = Some(Vec::from_iter(self.unseen)).filter(|ids| !ids.is_empty());
        removed.map(DictionaryChange::Remove).into_iter().chain(added).collect()
    }
}
