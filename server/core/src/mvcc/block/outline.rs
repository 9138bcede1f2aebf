//! The outline of a block: all that the key index needs, without the values. A store that keeps outlines lets a member
//! start without reading values, and knows the records of a block that it cannot read.
//!
//! ```text
//!   large   version 1 | live hash 8 | plain bytes varint | tombstone 1 | length varint | record without its value |
//!           compressed 1 | if so: bytes of the block varint | has a dictionary 1 | if so: its id varint
//!   small   version 1 | for each record, in varints: main - the one before | 2 * sub + tombstone | plain bytes |
//!           bytes that its key shares with the one before | length and bytes of the rest |
//!           for a put: main - create revision | version | lease | live hash 8
//!   remains version 1 | length and bytes of an outline | length and bytes of its damaged block
//! ```
//!
//! The block's id says with which change it begins, and the store has the checksum.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Block, CRC_BYTES, Stored, VERSION};
use crate::checkpoint::{BlockBytes, BlockId};
use crate::codec::wire::{Reader, Writer};
use crate::codec::{COMPRESSED_BLOCK, DecodeError, read_compressed};
use crate::event::KeyValue;
use crate::ids::{ChangeId, Index, LeaseId, Revision};
use crate::limits::{BLOCK_RECORDS_MAX, LARGE_VALUE_BYTES};
use crate::mvcc::index::Latest;
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

/// The first bytes of the outlines of a large and of a small block; no block has these versions.
const OUTLINE: u8 = 3;
const SMALL_OUTLINE: u8 = 4;

/// The first byte of a damaged block that is stored together with its outline.
const REMAINS: u8 = 5;

/// The most bytes of an outline besides its record.
const FIELDS_BYTES_MAX: usize = 40;

/// A block as a store needs it to keep the values apart from the keys.
#[derive(Clone, Debug)]
pub struct OutlinedBlock {
    /// Its id.
    pub id: BlockId,
    /// The key of a large block; otherwise empty.
    pub key: Bytes,
    /// [`CheckpointStore::blocks`](crate::checkpoint::CheckpointStore::blocks) may give this in place of the block.
    pub outline: Bytes,
    /// The whole block.
    pub bytes: Bytes,
}

impl BlockBytes {
    /// See [`OutlinedBlock::is_large`].
    pub fn is_large(&self) -> bool {
        matches!(self, Self::Encoded(bytes) if OutlinedBlock::is_large(bytes))
    }
}

impl OutlinedBlock {
    /// Whether an encoded block has one large record.
    pub fn is_large(block: &[u8]) -> bool {
        match block {
            [COMPRESSED_BLOCK, ..] => true,
            [VERSION, 1, ..] => block.len() >= LARGE_VALUE_BYTES,
            _ => false,
        }
    }

    /// The number of small records in an encoded block, unverified; zero if it is large.
    pub fn small_records(block: &[u8]) -> u8 {
        block.get(1).copied().filter(|_| !Self::is_large(block)).unwrap_or(0)
    }

    /// The bytes that a store keeps in place of a damaged block. A start takes them for the outline, and a read for damage.
    pub fn join_remains(outline: &[u8], damaged: &[u8]) -> Bytes {
        let mut out = Writer::versioned(REMAINS);
        [outline, damaged].iter().for_each(|part| out.bytes(part));
        out.finish()
    }

    /// The two parts again; `None` for a block.
    pub fn split_remains(stored: Bytes) -> Option<(Bytes, Bytes)> {
        let mut input = Reader::versioned(stored, REMAINS).ok()?;
        input.bytes().ok().zip(input.bytes().ok())
    }

    /// Verifies the large block with which these bytes begin, as one of the first checkpoint.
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

    /// Verifies a block, without decompressing it.
    pub fn read(id: BlockId, bytes: Bytes) -> Result<Self, Fatal> {
        let outline = match Stored::decode_as(id, bytes.clone())? {
            Stored::Plain(block) if !Self::is_large(&bytes) => {
                let outline = Recovered::of_block(block).map_err(|it| damaged(id, it))?.encode(id);
                return Ok(Self { id, key: Bytes::new(), outline, bytes });
            }
            Stored::Plain(block) => Outline::of(&block).map_err(|error| damaged(id, error))?,
            Stored::Compressed(block) => block.into_outline(),
        };
        let key = outline.record.fields().map_err(|error| damaged(id, error))?.key;
        Ok(Self { id, key: outline.record.bytes.slice(key), outline: outline.encode(), bytes })
    }
}

/// The outline of a large block.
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
pub(crate) struct Recovered {
    /// One for each record, in order.
    pub(crate) summaries: Vec<Summary>,
    keys: Vec<u8>,
    /// The block itself, if it was read and its values are plain.
    pub(crate) plain: Option<Arc<Block>>,
    /// See [`Outline::compressed`].
    pub(crate) compressed: Option<(usize, Option<Index>)>,
}

/// The key index takes these fields from a record.
pub(crate) struct Summary {
    pub(crate) change: ChangeId,
    key: Range<usize>,
    /// Bytes of the record with its plain value.
    pub(crate) plain_bytes: usize,
    /// `None` for a tombstone.
    pub(crate) put: Option<Latest>,
}

impl Recovered {
    /// Reads a block or an outline.
    pub(crate) fn decode(id: BlockId, bytes: Bytes) -> Result<Self, Fatal> {
        let bytes =
            OutlinedBlock::split_remains(bytes.clone()).map_or(bytes, |(outline, _)| outline);
        let decoded = match bytes.first() {
            Some(&OUTLINE) => Outline::decode(id, bytes).and_then(Self::of_outline),
            Some(&SMALL_OUTLINE) => Self::decode_small(id, &bytes),
            _ => match Stored::decode_as(id, bytes)? {
                Stored::Plain(block) => Self::of_block(block),
                Stored::Compressed(block) => Self::of_outline(block.into_outline()),
            },
        };
        decoded.map_err(|error| damaged(id, error))
    }

    pub(crate) fn key(&self, summary: &Summary) -> &[u8] {
        &self.keys[summary.key.clone()]
    }

    /// The puts that are still intact in the bytes of the damaged block. Their lengths there may be damaged too, so only
    /// their hashes tell where they are.
    pub(crate) fn intact_puts(&self, damaged: &Bytes) -> Vec<Record> {
        let find = |&Summary { change, plain_bytes, put, .. }: &Summary| {
            let (hash, last) = (put?.row_hash, damaged.len().checked_sub(plain_bytes)?);
            let slices = (0..=last).map(|at| damaged.slice(at..at + plain_bytes));
            let mut records = slices.filter_map(|it| Record::decode(change, false, it).ok());
            records.find(|record| record.live_hash() == hash)
        };
        self.summaries.iter().filter_map(find).collect()
    }

    fn with_room(records: usize) -> Self {
        let (summaries, keys) = (Vec::with_capacity(records), Vec::with_capacity(64 * records));
        Self { summaries, keys, plain: None, compressed: None }
    }

    fn of_block(block: Arc<Block>) -> Result<Self, DecodeError> {
        let mut all = Self::with_room(block.records().len());
        block.records().iter().try_for_each(|it| all.push(it, it.plain_bytes(), it.live_hash()))?;
        Ok(Self { plain: Some(block), ..all })
    }

    fn of_outline(outline: Outline) -> Result<Self, DecodeError> {
        let mut one = Self { compressed: outline.compressed, ..Self::with_room(1) };
        one.push(&outline.record, outline.plain_bytes, outline.live_hash).map(|()| one)
    }

    fn push(
        &mut self,
        record: &Record,
        plain_bytes: usize,
        row_hash: u64,
    ) -> Result<(), DecodeError> {
        let (kv, start) = (record.fields()?, self.keys.len());
        self.keys.extend_from_slice(&record.bytes[kv.key]);
        let put =
            Latest { create: kv.create_revision, version: kv.version, lease: kv.lease, row_hash };
        let (key, put) = (start..self.keys.len(), (!record.tombstone).then_some(put));
        self.summaries.push(Summary { change: record.change, key, plain_bytes, put });
        Ok(())
    }

    /// The outline of a small block.
    fn encode(&self, id: BlockId) -> Bytes {
        let room = self.keys.len() + FIELDS_BYTES_MAX * self.summaries.len();
        let mut out = Writer::with_room(SMALL_OUTLINE, room);
        let (mut main_before, mut key_before) = (id.first.main.0, &[][..]);
        for summary in &self.summaries {
            let (main, key) = (summary.change.main.0, self.key(summary));
            let shared = key.iter().zip(key_before).take_while(|(a, b)| a == b).count();
            out.u64(main.wrapping_sub(main_before).cast_unsigned());
            out.u64(2 * u64::from(summary.change.sub) + u64::from(summary.put.is_none()));
            out.u64(summary.plain_bytes as u64);
            out.u64(shared as u64);
            out.bytes(&key[shared..]);
            if let Some(Latest { create, version, lease, row_hash }) = summary.put {
                for number in [main.wrapping_sub(create.0), version, lease.0] {
                    out.u64(number.cast_unsigned());
                }
                out.fixed_u64(row_hash);
            }
            (main_before, key_before) = (main, key);
        }
        out.finish_tight()
    }

    fn decode_small(id: BlockId, bytes: &Bytes) -> Result<Self, DecodeError> {
        let wrong = || DecodeError::Contradiction("an outline's records");
        let mut input = Reader::versioned(bytes.clone(), SMALL_OUTLINE)?;
        let (mut all, mut main, mut key) =
            (Self::with_room(BLOCK_RECORDS_MAX), id.first.main.0, 0..0);
        while input.remaining() > 0 && all.summaries.len() < BLOCK_RECORDS_MAX {
            main = main.wrapping_add_unsigned(input.u64()?);
            let (place, plain_bytes) = (input.u64()?, input.u32()? as usize);
            let sub = u32::try_from(place / 2).map_err(|_| wrong())?;
            let shared = Some(input.u32()? as usize).filter(|it| *it <= key.len());
            all.keys.extend_from_within(key.start..key.start + shared.ok_or_else(wrong)?);
            all.keys.extend_from_slice(&bytes[input.span()?]);
            key = key.end..all.keys.len();
            let put = match place % 2 {
                1 => None,
                _ => Some(Latest {
                    create: Revision(main.wrapping_sub_unsigned(input.u64()?)),
                    version: input.u64()?.cast_signed(),
                    lease: LeaseId(input.u64()?.cast_signed()),
                    row_hash: input.fixed_u64()?,
                }),
            };
            let change = ChangeId { main: Revision(main), sub };
            all.summaries.push(Summary { change, key: key.clone(), plain_bytes, put });
        }
        input.finish()?;
        let is_its_own = all.summaries.first().is_some_and(|first| first.change == id.first);
        is_its_own.then_some(all).ok_or_else(wrong)
    }
}

fn damaged(id: BlockId, error: DecodeError) -> Fatal {
    Fatal::Store(format!("block {}: {error}", id.first))
}
