//! Records in etcd's database: the key is the change, the value is the stored bytes.

use bytes::Bytes;

use super::super::{Piece, SEQUENCE};
use crate::checkpoint::BlockId;
use crate::codec::DecodeError;
use crate::ids::{ChangeId, Revision};
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX};
use crate::mvcc::block;
use crate::mvcc::record::Record;

pub use crate::mvcc::hash::record_key;

/// Follows the key of a tombstone.
pub(super) const TOMBSTONE: u8 = b't';

/// Reads the key of a record. Returns whether it is a tombstone.
pub(super) fn decode_key(key: &[u8]) -> Result<(ChangeId, bool), DecodeError> {
    let wrong = DecodeError::Contradiction("a record's key is not a revision");
    let number = |bytes: &[u8]| bytes.try_into().map(u64::from_be_bytes).ok();
    let tombstone = key.len() == 18 && key[17] == TOMBSTONE;
    if key.len() != 17 && !tombstone || key[8] != b'_' {
        return Err(wrong);
    }
    let main = number(&key[..8]).and_then(|main| i64::try_from(main).ok()).map(Revision);
    // Readers of history go on from the next position, which must exist.
    let sub = number(&key[9..17]).and_then(|sub| u32::try_from(sub).ok());
    let sub = sub.filter(|sub| *sub < u32::MAX);
    let (Some(main), Some(sub)) = (main, sub) else { return Err(wrong) };
    Ok((ChangeId { main, sub }, tombstone))
}

/// Reads a record. `None` if it has no key: etcd's tools add such a one to raise the revision.
pub(super) fn decode(key: &[u8], value: &Bytes) -> Result<Option<Record>, DecodeError> {
    let (change, tombstone) = decode_key(key)?;
    if value.is_empty() && !tombstone {
        return Ok(None);
    }
    let record = Record { change, tombstone, bytes: value.clone() };
    if record.key_value()?.key.is_empty() {
        return Err(DecodeError::Contradiction("a record has an empty key"));
    }
    Ok(Some(record))
}

/// Decides which records go into the same block.
#[derive(Debug, Default)]
pub(super) struct Filling {
    records: usize,
    bytes: usize,
}

impl Filling {
    /// Adds a record. Returns whether it begins a new block.
    pub(super) fn add(&mut self, record: &Record) -> bool {
        let fits = (1..BLOCK_RECORDS_MAX).contains(&self.records)
            && self.bytes + record.bytes.len() <= BLOCK_BYTES_MAX;
        if !fits {
            *self = Self::default();
        }
        self.records += 1;
        self.bytes += record.bytes.len();
        !fits
    }
}

/// Packs the entries of the bucket [`KEY`] into blocks.
///
/// [`KEY`]: super::KEY
#[derive(Debug, Default)]
pub struct Packer {
    records: Vec<Record>,
    filling: Filling,
}

impl Packer {
    /// Takes the next entry. Returns the block before it if that one is full.
    pub fn take(&mut self, key: &[u8], value: &Bytes) -> Result<Option<Piece>, DecodeError> {
        let Some(record) = decode(key, value)? else { return Ok(None) };
        let full = if self.filling.add(&record) { self.finish() } else { None };
        self.records.push(record);
        Ok(full)
    }

    /// The last block.
    pub fn finish(&mut self) -> Option<Piece> {
        let first = self.records.first()?.change;
        let block = block::encode(&self.records);
        self.records.clear();
        Some(Piece::Block { id: BlockId { first, sequence: SEQUENCE }, block })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_changes() {
        let change = ChangeId { main: Revision(300), sub: 2 };
        let key = record_key(change);
        assert_eq!(decode_key(&key), Ok((change, false)));
        assert_eq!(decode_key(&[&key[..], b"t"].concat()), Ok((change, true)));
        assert!(decode_key(&record_key(ChangeId { sub: u32::MAX, ..change })).is_err());
        for bad in
            [&key[..16], &[&key[..], b"x"].concat(), &[0xff; 17], &[&key[..], b"tt"].concat()]
        {
            assert!(decode_key(bad).is_err(), "{bad:?}");
        }
    }
}
