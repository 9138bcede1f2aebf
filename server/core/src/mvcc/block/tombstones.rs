//! Blocks of a large delete that no checkpoint has stored yet. They share their keys with the index, and are encoded only
//! while they are read or written. So the delete takes about 20 bytes for each key, however long the keys are.

use std::sync::Arc;

use bytes::Bytes;

use super::{Block, encode};
use crate::checkpoint::LazyBlock;
use crate::ids::ChangeId;
use crate::mvcc::record::Record;

/// Consecutive deletes of one revision.
#[derive(Debug)]
pub(crate) struct Tombstones {
    first: ChangeId,
    keys: Box<[Arc<[u8]>]>,
    /// The length of the encoded block.
    bytes: usize,
}

impl Tombstones {
    /// For a block that deletes exactly these keys.
    pub(crate) fn new(block: &Block, keys: Box<[Arc<[u8]>]>) -> Self {
        Self { first: block.first(), keys, bytes: block.bytes().len() }
    }

    pub(crate) fn block(&self) -> Block {
        Block::seal(&self.records())
    }

    fn records(&self) -> Vec<Record> {
        let changes = (self.first.sub..).map(|sub| ChangeId { sub, ..self.first });
        self.keys.iter().zip(changes).map(|(key, change)| Record::tombstone(change, key)).collect()
    }
}

impl LazyBlock for Tombstones {
    fn encoded_len(&self) -> usize {
        self.bytes
    }

    fn encode(&self) -> Bytes {
        encode(&self.records())
    }
}
