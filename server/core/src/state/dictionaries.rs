//! Adds and removes the dictionaries that entries may use.

use std::sync::Arc;

use super::State;
use crate::checkpoint::Table;
use crate::command::DictionaryChange;
use crate::ids::Index;

impl State {
    /// Applies the change in the entry with this index.
    pub(super) fn change_dictionaries(&mut self, index: Index, change: &DictionaryChange) {
        let dictionaries = Arc::make_mut(&mut self.tables.dictionaries);
        match change {
            DictionaryChange::Add(value) => {
                let Some(new) = dictionaries.add(index, value) else { return };
                self.rows.replace(Table::Dictionary, new.row_id(), None, Some(new.row().clone()));
                self.shared.history.keep_dictionary(new);
            }
            DictionaryChange::Remove(ids) => {
                for old in ids.iter().filter_map(|id| dictionaries.remove(*id)) {
                    self.rows.replace(
                        Table::Dictionary,
                        old.row_id(),
                        Some(old.row().clone()),
                        None,
                    );
                }
            }
        }
    }
}
