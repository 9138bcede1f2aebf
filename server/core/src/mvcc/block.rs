//! A block: consecutive records packed into one row of the checkpoint store.
//!
//! ```text
//!   version 1 | count 1 | { main varint | sub varint | tombstone 1 | length varint | record } ... | crc32c 4
//! ```
//!
//! The checksum covers everything before it and is checked on every decode. Records are slices of the block's bytes.
//! A record whose value is compressed has a block of its own, with another version: see [`CompressedBlock`].

mod compressed;
mod outline;
mod tombstones;

use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::compressed::CompressedBlock;
pub use self::outline::OutlinedBlock;
pub(crate) use self::outline::{Outline, Recovered};
pub(crate) use self::tombstones::Tombstones;
use super::record::Record;
use crate::checkpoint::BlockId;
use crate::codec::wire::{Reader, Writer, put_varint};
use crate::codec::{COMPRESSED_BLOCK, DecodeError};
use crate::ids::ChangeId;
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX, LARGE_VALUE_BYTES};
use crate::outcome::Fatal;

/// Version of the block format.
const VERSION: u8 = 1;

const CRC_BYTES: usize = 4;

/// Maximum bytes before a record's content: three varints, of 10, 5 and 5 bytes, and a flag.
const RECORD_HEAD_BYTES_MAX: usize = 21;

const _: () = assert!(BLOCK_RECORDS_MAX <= 16, "a block's dead records are a mask of 16 bits");

/// The bytes of a block that a record takes from others. A large one takes all, so that its value can be compressed, moved
/// and freed alone.
pub(crate) fn room_for(record: &Record) -> usize {
    let bytes = record.bytes.len();
    if bytes < LARGE_VALUE_BYTES { bytes } else { bytes.max(BLOCK_BYTES_MAX) }
}

/// Encodes consecutive records.
pub(crate) fn encode(records: &[Record]) -> Bytes {
    assert!(!records.is_empty(), "a block without records has no name");
    assert!(records.len() <= BLOCK_RECORDS_MAX, "history seals before a block is too large");
    let mut out = Writer::versioned(VERSION);
    out.u8(u8::try_from(records.len()).expect("at most 16, asserted above"));
    let head = out.finish();
    // Blocks stay in memory until a checkpoint contains them, so their buffers have no spare capacity.
    let records_bytes = records.iter().map(|record| RECORD_HEAD_BYTES_MAX + record.bytes.len());
    let mut bytes = Vec::with_capacity(head.len() + records_bytes.sum::<usize>() + CRC_BYTES);
    bytes.extend_from_slice(&head);
    for record in records {
        put_varint(&mut bytes, record.change.main.0.cast_unsigned());
        put_varint(&mut bytes, record.change.sub.into());
        bytes.push(u8::from(record.tombstone));
        put_varint(&mut bytes, record.bytes.len() as u64);
        bytes.extend_from_slice(&record.bytes);
    }
    with_checksum(bytes)
}

fn with_checksum(mut bytes: Vec<u8>) -> Bytes {
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    Bytes::from(bytes)
}

/// Verifies the checksum and the version of a block, and returns a reader for what is between them.
fn verified(bytes: &Bytes, version: u8) -> Result<Reader, DecodeError> {
    let (body, crc) = bytes.split_last_chunk::<CRC_BYTES>().ok_or(DecodeError::Short)?;
    if crc32c::crc32c(body) != u32::from_be_bytes(*crc) {
        return Err(DecodeError::Checksum);
    }
    Reader::versioned(bytes.slice(..body.len()), version)
}

/// A block as the store has it: verified, but not decompressed.
#[derive(Clone, Debug)]
pub(crate) enum Stored {
    Plain(Arc<Block>),
    Compressed(CompressedBlock),
}

impl Stored {
    /// Verifies and reads a block of any version.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        match bytes.first() {
            Some(&COMPRESSED_BLOCK) => CompressedBlock::decode(bytes).map(Self::Compressed),
            _ => Block::decode(bytes).map(|block| Self::Plain(Arc::new(block))),
        }
    }

    /// The same for a block that the store has under this id.
    pub(crate) fn decode_as(id: BlockId, bytes: Bytes) -> Result<Self, Fatal> {
        let block = Self::decode(bytes)
            .map_err(|error| Fatal::Store(format!("block {}: {error}", id.first)))?;
        if block.first() != id.first {
            return Err(Fatal::Store(format!("block {} begins at {}", id.first, block.first())));
        }
        Ok(block)
    }

    /// The first change.
    pub(crate) fn first(&self) -> ChangeId {
        match self {
            Self::Plain(block) => block.first(),
            Self::Compressed(block) => block.outline().change,
        }
    }

    /// About the bytes of its records with their plain values.
    pub(crate) fn plain_bytes(&self) -> usize {
        match self {
            Self::Plain(block) => block.bytes.len(),
            Self::Compressed(block) => block.plain_bytes(),
        }
    }
}

/// A block in memory, verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    records: Vec<Record>,
    bytes: Bytes,
}

impl Block {
    /// Verifies and reads a block with plain values.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut input = verified(&bytes, VERSION)?;
        let count = usize::from(input.u8()?);
        if count == 0 || count > BLOCK_RECORDS_MAX {
            return Err(DecodeError::Contradiction("a block's number of records"));
        }
        let mut records: Vec<Record> = Vec::with_capacity(count);
        for _ in 0..count {
            let change = input.change()?;
            let tombstone = input.flag("tombstone")?;
            let record = Record { change, tombstone, bytes: input.bytes()? };
            if records.last().is_some_and(|last| last.change >= change) {
                return Err(DecodeError::Contradiction("a block's records are out of order"));
            }
            records.push(record);
        }
        input.finish()?;
        Ok(Self { records, bytes })
    }

    /// Creates a block of consecutive records.
    pub(crate) fn seal(records: &[Record]) -> Self {
        Self::decode(encode(records)).expect("what was just encoded is well formed")
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn records(&self) -> &[Record] {
        &self.records
    }

    /// The first change.
    pub(crate) fn first(&self) -> ChangeId {
        self.records[0].change
    }

    /// The position of that change in the block.
    pub(crate) fn position(&self, change: ChangeId) -> Option<usize> {
        // A binary search would wait for one cache miss after the other.
        self.records.iter().position(|record| record.change == change)
    }

    /// Whether its record is not a part of its bytes.
    pub(crate) fn is_compressed(&self) -> bool {
        self.bytes[0] == COMPRESSED_BLOCK
    }

    /// Its bytes, and those of its decompressed record.
    pub(crate) fn content_bytes(&self) -> usize {
        self.bytes.len() + if self.is_compressed() { self.records[0].bytes.len() } else { 0 }
    }

    /// Approximate bytes of memory that the block takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.content_bytes() + self.records.len() * size_of::<Record>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Revision;

    fn block() -> Block {
        let change = |main, sub| ChangeId { main: Revision(main), sub };
        Block::seal(&[Record::tombstone(change(2, 0), b"a"), Record::tombstone(change(2, 1), b"b")])
    }

    #[test]
    fn the_format_is_locked() {
        let hex: String = block().bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(&hex[..hex.len() - 8], "0102020001030a0161020101030a0162");
    }

    #[test]
    fn every_single_bit_flip_is_found() {
        let good = block().bytes().to_vec();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Block::decode(Bytes::from(bad)).is_err(), "bit {bit}");
        }
    }
}
