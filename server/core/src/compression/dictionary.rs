//! Dictionaries, and the table of those that entries may use.

use std::sync::Arc;

use bytes::Bytes;

use super::sketch::Sketch;
use crate::checkpoint::Table;
use crate::codec::DecodeError;
use crate::ids::Index;
use crate::limits::{DICTIONARIES_BYTES_MAX, DICTIONARIES_MAX, DICTIONARY_BYTES_MAX};

/// Version of a dictionary's row.
const VERSION: u8 = 1;

/// A value with which similar ones are compressed.
#[derive(Debug, PartialEq, Eq)]
pub struct Dictionary {
    id: Index,
    /// The version, then the value. zstd gets all of it, so no value can look like one of zstd's trained dictionaries,
    /// which it would parse.
    row: Bytes,
}

impl Dictionary {
    /// Reads a row of [`Table::Dictionary`] or [`Table::Retired`].
    pub(crate) fn from_row(id: &[u8], row: &[u8]) -> Result<Self, DecodeError> {
        let id = Index(u64::from_be_bytes(id.try_into().map_err(|_| DecodeError::Short)?));
        match row.first() {
            // A slice could keep a much larger buffer in memory.
            Some(&VERSION) => Ok(Self { id, row: Bytes::copy_from_slice(row) }),
            Some(&found) => Err(DecodeError::Version { found }),
            None => Err(DecodeError::Short),
        }
    }

    /// The index of the entry that added it, so no two dictionaries of a cluster ever have the same id.
    pub fn id(&self) -> Index {
        self.id
    }

    /// The value of which it is a copy.
    pub(crate) fn content(&self) -> &[u8] {
        &self.row[1..]
    }

    pub(crate) fn row_id(&self) -> Bytes {
        Bytes::copy_from_slice(&self.id.0.to_be_bytes())
    }

    pub(crate) fn row(&self) -> &Bytes {
        &self.row
    }
}

/// The dictionaries that entries may use; the same on all members.
#[derive(Clone, Debug, Default)]
pub struct Dictionaries {
    /// In order of their ids, and side by side, because each large value is compared with all sketches.
    by_id: Vec<(Index, Sketch, Arc<Dictionary>)>,
    bytes: usize,
}

impl Dictionaries {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// All of them, from the oldest on.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Dictionary>> {
        self.by_id.iter().map(|(.., dictionary)| dictionary)
    }

    pub(crate) fn get(&self, id: Index) -> Option<&Arc<Dictionary>> {
        Some(&self.by_id[self.position(id).ok()?].2)
    }

    /// Whether a value of this length may become a dictionary.
    pub(super) fn has_room(&self, length: usize) -> bool {
        length <= DICTIONARY_BYTES_MAX
            && self.bytes + length < DICTIONARIES_BYTES_MAX
            && self.by_id.len() < DICTIONARIES_MAX
    }

    /// The most similar dictionary and its similarity; of several, the newest, so that older ones become unused.
    pub(super) fn nearest(&self, sketch: &Sketch) -> Option<(u8, &Arc<Dictionary>)> {
        let all = self.by_id.iter().map(|(_, own, it)| (own.similarity(sketch), it));
        all.max_by_key(|(similarity, _)| *similarity)
    }

    /// Makes a value a dictionary, unless that exceeds a limit.
    pub(crate) fn add(&mut self, id: Index, value: &[u8]) -> Option<Arc<Dictionary>> {
        let dictionary = Dictionary { id, row: [&[VERSION], value].concat().into() };
        self.has_room(value.len()).then(|| self.insert(dictionary))
    }

    /// Loads a row of [`Table::Dictionary`].
    pub fn recover(&mut self, id: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        self.insert(Dictionary::from_row(id, row)?);
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: Index) -> Option<Arc<Dictionary>> {
        let (.., removed) = self.by_id.remove(self.position(id).ok()?);
        self.bytes -= removed.row.len();
        Some(removed)
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (Table, Bytes, Bytes)> {
        self.iter().map(|it| (Table::Dictionary, it.row_id(), it.row.clone()))
    }

    fn position(&self, id: Index) -> Result<usize, usize> {
        self.by_id.binary_search_by_key(&id, |(id, ..)| *id)
    }

    fn insert(&mut self, dictionary: Dictionary) -> Arc<Dictionary> {
        let dictionary = Arc::new(dictionary);
        self.bytes += dictionary.row.len();
        let (Ok(at) | Err(at)) = self.position(dictionary.id);
        self.by_id
            .insert(at, (dictionary.id, Sketch::of(&dictionary.row), Arc::clone(&dictionary)));
        dictionary
    }
}
