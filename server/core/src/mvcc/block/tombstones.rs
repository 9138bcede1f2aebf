//! Blocks of a large delete that no checkpoint has stored yet. They share their keys with the index, and are encoded only
//! while they are read or written. So the delete takes about 20 bytes for each key, however long the keys are.

use std::sync::Arc;

use bytes::Bytes;

use super::{Block, encode};
use crate::ids::ChangeId;
use crate::mvcc::record::Record;

/// Consecutive deletes of one revision.
#[derive(Debug)]
pub struct Tombstones {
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

    pub(crate) fn encoded_len(&self) -> usize {
        self.bytes
    }

    pub(crate) fn block(&self) -> Block {
        Block::seal(&self.records())
    }

    fn records(&self) -> Vec<Record> {
        let changes = (self.first.sub..).map(|sub| ChangeId { sub, ..self.first });
        self.keys.iter().zip(changes).map(|(key, change)| Record::tombstone(change, key)).collect()
    }
}

/// A block in a checkpoint. A store encodes only a few of them at a time.
#[derive(Clone, Debug)]
pub struct BlockBytes(Form);

#[derive(Clone, Debug)]
enum Form {
    Encoded(Bytes),
    Tombstones(Arc<Tombstones>),
}

impl BlockBytes {
    /// The length of [`Self::encode`]'s result.
    pub fn encoded_len(&self) -> usize {
        match &self.0 {
            Form::Encoded(bytes) => bytes.len(),
            Form::Tombstones(tombstones) => tombstones.bytes,
        }
    }

    /// The block as a store keeps it.
    pub fn encode(&self) -> Bytes {
        match &self.0 {
            Form::Encoded(bytes) => bytes.clone(),
            Form::Tombstones(tombstones) => encode(&tombstones.records()),
        }
    }

    /// Its bytes, if it is a [`LargeBlock`](super::LargeBlock) that is already encoded.
    pub fn large(&self) -> Option<&Bytes> {
        match &self.0 {
            Form::Encoded(bytes) if super::LargeBlock::is_one(bytes) => Some(bytes),
            _ => None,
        }
    }
}

impl From<Bytes> for BlockBytes {
    fn from(bytes: Bytes) -> Self {
        Self(Form::Encoded(bytes))
    }
}

impl From<Arc<Tombstones>> for BlockBytes {
    fn from(tombstones: Arc<Tombstones>) -> Self {
        Self(Form::Tombstones(tombstones))
    }
}

impl PartialEq for BlockBytes {
    fn eq(&self, other: &Self) -> bool {
        self.encode() == other.encode()
    }
}

impl Eq for BlockBytes {}
