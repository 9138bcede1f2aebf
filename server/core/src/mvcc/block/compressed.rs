//! A block with one put, whose value is compressed as it was in the log.
//!
//! ```text
//!   version 1 | main varint | sub varint | live hash 8 | length varint | record without its value | value | crc32c 4
//! ```
//!
//! It has all that the key index needs, so a start and a snapshot between members decompress nothing.

use bytes::Bytes;

use super::{Block, CRC_BYTES, Outline, verified, with_checksum};
use crate::codec::wire::{Writer, varint_len};
use crate::codec::{COMPRESSED_BLOCK, DecodeError, read_compressed, write_compressed};
use crate::command::Compressed;
use crate::compression::{Dictionary, decompress};
use crate::event::KeyValue;
use crate::ids::Index;
use crate::mvcc::record::Record;

/// The most bytes of such a block besides its outline and zstd's frame.
const FIELDS_BYTES_MAX: usize = 64 + CRC_BYTES;

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct CompressedBlock {
    outline: Record,
    /// Of the record with its plain value.
    live_hash: u64,
    value: Compressed,
    bytes: Bytes,
}

impl CompressedBlock {
    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut input = verified(&bytes, COMPRESSED_BLOCK)?;
        let (change, live_hash) = (input.change()?, input.fixed_u64()?);
        let outline = Record { change, tombstone: false, bytes: input.bytes()? };
        let value = read_compressed(&mut input)?;
        input.finish()?;
        Ok(Self { outline, live_hash, value, bytes })
    }

    /// The record without its value.
    pub(crate) fn outline(&self) -> &Record {
        &self.outline
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn dictionary(&self) -> Option<Index> {
        self.value.dictionary
    }

    pub(super) fn into_outline(self) -> Outline {
        Outline {
            plain_bytes: self.plain_bytes(),
            live_hash: self.live_hash,
            compressed: Some((self.bytes.len(), self.dictionary())),
            record: self.outline,
        }
    }

    /// Bytes of the record with its plain value.
    pub(crate) fn plain_bytes(&self) -> usize {
        let length = self.value.length;
        self.outline.bytes.len() + 1 + varint_len(length.into()) + length as usize
    }

    /// The block with its whole record, verified.
    pub(crate) fn decompress(&self, dictionary: Option<&Dictionary>) -> Result<Block, DecodeError> {
        let value = decompress(&self.value, dictionary)?;
        let kv = KeyValue { value, ..self.outline.key_value()? };
        let record = Record::put(self.outline.change, &kv);
        if record.live_hash() != self.live_hash {
            return Err(DecodeError::Checksum);
        }
        Ok(Block { records: vec![record], bytes: self.bytes.clone() })
    }
}

impl Block {
    /// Creates the block of a put. It can be read again only if `record` is [`Record::put`] of `kv`.
    pub(crate) fn compressed(record: Record, kv: &KeyValue, value: &Compressed) -> Self {
        let outline = Record::put(record.change, &KeyValue { value: Bytes::new(), ..kv.clone() });
        let room = FIELDS_BYTES_MAX + outline.bytes.len() + value.frame.len();
        let mut out = Writer::with_room(COMPRESSED_BLOCK, room);
        out.u64(record.change.main.0.cast_unsigned());
        out.u64(record.change.sub.into());
        out.fixed_u64(record.live_hash());
        out.bytes(&outline.bytes);
        write_compressed(&mut out, value);
        Self { records: vec![record], bytes: with_checksum(out.finish().into()) }
    }
}
