//! Compressed values, and the changes of the dictionaries that they refer to.

use bytes::Bytes;

use crate::ids::Index;

/// A value as the log and the store have it. Only the proposer compresses; see [`crate::compression`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compressed {
    /// Its dictionary, named by the entry that added it.
    pub dictionary: Option<Index>,
    /// Bytes of the plain value.
    pub length: u32,
    /// CRC-32C of the plain value.
    pub checksum: u32,
    /// One frame of zstd.
    pub frame: Bytes,
}

/// Changes the dictionaries that entries may use. Keys, revisions and answers never depend on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DictionaryChange {
    /// Makes this value a dictionary, unless that exceeds a limit.
    Add(Bytes),
    /// Removes dictionaries. A member keeps each one for as long as it stores a value that needs it.
    Remove(Vec<Index>),
}
