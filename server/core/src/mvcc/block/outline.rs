//! The outline of a block with one large record: all that the key index needs, without the value. A store that keeps
//! outlines lets a member start without reading values.
//!
//! ```text
//!   version 1 | live hash 8 | plain bytes varint | tombstone 1 | length varint | record without its value |
//!   compressed 1 | if so: bytes of the block varint | has a dictionary 1 | if so: its id varint
//! ```
//!
//! The block's id says which change it is, and the store has the checksum.

use std::sync::Arc;

use bytes::Bytes;

use super::{Block, CRC_BYTES, Stored, VERSION};
use crate::checkpoint::BlockBytes;
use crate::checkpoint::BlockId;
use crate::codec::wire::{Reader, Writer};
use crate::codec::{COMPRESSED_BLOCK, DecodeError, read_compressed};
use crate::event::KeyValue;
use crate::ids::Index;
use crate::limits::LARGE_VALUE_BYTES;
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

/// The first byte of an outline; no block has this version.
const OUTLINE: u8 = 3;

/// The most bytes of an outline besides its record.
const FIELDS_BYTES_MAX: usize = 40;

/// A block with one large record, as a store needs it to keep the value apart from the key.
#[derive(Clone, Debug)]
pub struct LargeBlock {
    /// Its id.
    pub id: BlockId,
    /// The record's key.
    pub key: Bytes,
    /// [`CheckpointStore::blocks`](crate::checkpoint::CheckpointStore::blocks) may give this in place of the block.
    pub outline: Bytes,
    /// The whole block.
    pub bytes: Bytes,
}

impl BlockBytes {
    /// Its bytes, if it is a [`LargeBlock`] that is already encoded.
    pub fn large(&self) -> Option<&Bytes> {
        match self {
            Self::Encoded(bytes) if LargeBlock::is_one(bytes) => Some(bytes),
            _ => None,
        }
    }
}

impl LargeBlock {
    /// Whether an encoded block has one large record.
    pub fn is_one(block: &[u8]) -> bool {
        match block {
            [COMPRESSED_BLOCK, ..] => true,
            [VERSION, 1, ..] => block.len() >= LARGE_VALUE_BYTES,
            _ => false,
        }
    }

    /// Verifies the block with which these bytes begin, as one of the first checkpoint.
    pub fn read_first(bytes: &Bytes) -> Option<Self> {
        let mut input = Reader::new(bytes.clone());
        let first = if input.u8().ok()? == COMPRESSED_BLOCK {
            let first = input.change().ok()?;
            input.fixed_u64().and_then(|_| input.bytes()).ok()?;
            read_compressed(&mut input).ok().map(|_| first)?
        } else {
            let first = input.u8().and_then(|_| input.change()).ok()?;
            input.u8().and_then(|_| input.bytes()).ok().map(|_| first)?
        };
        let end = bytes.len() - input.remaining().checked_sub(CRC_BYTES)?;
        Self::read(BlockId { first, sequence: 1 }, bytes.slice(..end)).ok()
    }

    /// Verifies such a block, without decompressing it.
    pub fn read(id: BlockId, bytes: Bytes) -> Result<Self, Fatal> {
        let outline = match Stored::decode_as(id, bytes.clone())? {
            Stored::Plain(block) => Outline::of(&block).map_err(|error| damaged(id, error))?,
            Stored::Compressed(block) => block.into_outline(),
        };
        let key = outline.record.fields().map_err(|error| damaged(id, error))?.key;
        Ok(Self { id, key: outline.record.bytes.slice(key), outline: outline.encode(), bytes })
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Outline {
    /// The record without its value.
    pub(crate) record: Record,
    /// Bytes of the record with its plain value.
    pub(crate) plain_bytes: usize,
    /// See [`Record::live_hash`].
    pub(crate) live_hash: u64,
    /// The bytes of the block and its dictionary, if its value is compressed.
    pub(crate) compressed: Option<(usize, Option<Index>)>,
}

impl Outline {
    fn of(block: &Block) -> Result<Self, DecodeError> {
        let [whole] = block.records() else {
            return Err(DecodeError::Contradiction("a large block has several records"));
        };
        let record = match whole.tombstone {
            true => whole.clone(),
            false => {
                Record::put(whole.change, &KeyValue { value: Bytes::new(), ..whole.key_value()? })
            }
        };
        Ok(Self {
            record,
            plain_bytes: whole.plain_bytes(),
            live_hash: whole.live_hash(),
            compressed: None,
        })
    }

    fn encode(&self) -> Bytes {
        let mut out = Writer::with_room(OUTLINE, FIELDS_BYTES_MAX + self.record.bytes.len());
        out.fixed_u64(self.live_hash);
        out.u64(self.plain_bytes as u64);
        out.flag(self.record.tombstone);
        out.bytes(&self.record.bytes);
        out.option(self.compressed, |out, (bytes, dictionary)| {
            out.u64(bytes as u64);
            out.option(dictionary, |out, id| out.u64(id.0));
        });
        out.finish()
    }

    fn decode(id: BlockId, bytes: Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::versioned(bytes, OUTLINE)?;
        let (live_hash, plain_bytes) = (input.fixed_u64()?, input.u32()? as usize);
        let record =
            Record { change: id.first, tombstone: input.flag("tombstone")?, bytes: input.bytes()? };
        let compressed = input.option(|input| {
            Ok((input.u32()? as usize, input.option(|input| input.u64().map(Index))?))
        })?;
        input.finish()?;
        Ok(Self { record, plain_bytes, live_hash, compressed })
    }
}

/// A block as a start sees it.
pub(crate) enum Recovered {
    Plain(Arc<Block>),
    Outline(Outline),
}

impl Recovered {
    /// Reads a block or an outline.
    pub(crate) fn decode(id: BlockId, bytes: Bytes) -> Result<Self, Fatal> {
        if bytes.first() == Some(&OUTLINE) {
            return Outline::decode(id, bytes)
                .map(Self::Outline)
                .map_err(|error| damaged(id, error));
        }
        Ok(match Stored::decode_as(id, bytes)? {
            Stored::Plain(block) => Self::Plain(block),
            Stored::Compressed(block) => Self::Outline(block.into_outline()),
        })
    }

    /// One for each record, in order.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = Summary<'_>> {
        let (records, outline) = match self {
            Self::Plain(block) => (block.records(), None),
            Self::Outline(outline) => (std::slice::from_ref(&outline.record), Some(outline)),
        };
        records.iter().map(move |record| Summary { record, outline })
    }
}

/// The key index takes these fields from a record.
pub(crate) struct Summary<'a> {
    /// The record, perhaps without its value.
    pub(crate) record: &'a Record,
    outline: Option<&'a Outline>,
}

impl Summary<'_> {
    /// Bytes of the record with its plain value.
    pub(crate) fn plain_bytes(&self) -> usize {
        self.outline.map_or(self.record.plain_bytes(), |outline| outline.plain_bytes)
    }

    /// See [`Record::live_hash`].
    pub(crate) fn live_hash(&self) -> u64 {
        self.outline.map_or_else(|| self.record.live_hash(), |outline| outline.live_hash)
    }
}

fn damaged(id: BlockId, error: DecodeError) -> Fatal {
    Fatal::Store(format!("block {}: {error}", id.first))
}
