//! The encoding of a checkpoint's meta and table rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::DecodeError;
use super::wire::{Reader, Writer};
use crate::checkpoint::{BlockId, Meta, StoreError};
use crate::command::Membership;
use crate::ids::{ChangeId, Index, LogId, MemberId, Revision};
use crate::lease::table::LeaseTerms;

/// Version of the formats in this file.
const VERSION: u8 = 1;

/// Encodes a membership with the id of the entry that put it into force.
pub fn encode_membership(membership: &(Option<LogId>, Membership)) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    write_membership(&mut out, membership);
    out.finish()
}

/// Decodes a membership with the id of the entry that put it into force.
pub fn decode_membership(input: Bytes) -> Result<(Option<LogId>, Membership), DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let membership = read_membership(&mut input)?;
    input.finish()?;
    Ok(membership)
}

/// Encodes a checkpoint's meta.
pub fn encode_meta(meta: &Meta) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    out.u64(meta.sequence);
    out.log_id(meta.applied);
    write_membership(&mut out, &meta.membership);
    out.revision(meta.revision);
    out.option(meta.compacted, Writer::revision);
    out.fixed_u64(meta.live_hash);
    out.fixed_u64(meta.history_hash);
    out.u64(meta.blocks);
    out.u64(meta.rows);
    out.finish()
}

/// Decodes a checkpoint's meta.
pub fn decode_meta(input: Bytes) -> Result<Meta, DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let meta = Meta {
        sequence: input.u64()?,
        applied: input.log_id()?,
        membership: read_membership(&mut input)?,
        revision: input.revision()?,
        compacted: input.option(Reader::revision)?,
        live_hash: input.fixed_u64()?,
        history_hash: input.fixed_u64()?,
        blocks: input.u64()?,
        rows: input.u64()?,
    };
    input.finish()?;
    Ok(meta)
}

fn write_membership(out: &mut Writer, (log_id, membership): &(Option<LogId>, Membership)) {
    out.option(*log_id, Writer::log_id);
    out.u64(membership.voters.len() as u64);
    for voters in &membership.voters {
        out.u64(voters.len() as u64);
        for voter in voters {
            out.u64(voter.0);
        }
    }
    out.u64(membership.nodes.len() as u64);
    for (member, urls) in &membership.nodes {
        out.u64(member.0);
        out.strings(urls);
    }
}

fn read_membership(input: &mut Reader) -> Result<(Option<LogId>, Membership), DecodeError> {
    let log_id = input.option(Reader::log_id)?;
    let voters = input.list(|input| {
        let voters = input.list(|input| input.u64().map(MemberId))?;
        Ok(voters.into_iter().collect::<BTreeSet<_>>())
    })?;
    let nodes = input.list(|input| Ok((MemberId(input.u64()?), input.strings()?)))?;
    let nodes = nodes.into_iter().collect::<BTreeMap<_, _>>();
    Ok((log_id, Membership { voters, nodes }))
}

/// Version of a lease's row with a recorded remaining time. Without one, the row is still written as version 1: the
/// live hash covers the bytes of rows, so each value must have exactly one encoding.
const LEASE_VERSION_REMAINING: u8 = 2;

/// Row of a lease.
pub(crate) fn encode_lease(terms: LeaseTerms) -> Bytes {
    let full = terms.remaining_seconds == 0;
    let mut out = Writer::versioned(if full { VERSION } else { LEASE_VERSION_REMAINING });
    out.i64(terms.ttl_seconds);
    out.u64(terms.granted_at.0);
    if !full {
        out.i64(terms.remaining_seconds);
    }
    out.finish()
}

/// Reads the row of a lease.
pub(crate) fn decode_lease(input: Bytes) -> Result<LeaseTerms, DecodeError> {
    let mut input = Reader::new(input);
    let version = input.u8()?;
    if version != VERSION && version != LEASE_VERSION_REMAINING {
        return Err(DecodeError::Version { found: version });
    }
    let (ttl_seconds, granted_at) = (input.i64()?, Index(input.u64()?));
    let remaining_seconds = if version == VERSION { 0 } else { input.i64()? };
    input.finish()?;
    if version != VERSION && remaining_seconds <= 0 {
        return Err(DecodeError::Contradiction("a lease that notes no time left"));
    }
    Ok(LeaseTerms { ttl_seconds, granted_at, remaining_seconds })
}

/// A block's first change and sequence as a row's id: big-endian, so rows have the same order as blocks.
pub(crate) fn encode_change_key(first: ChangeId, sequence: u64) -> Bytes {
    let mut out = Writer::default();
    out.fixed_u64(first.main.0.cast_unsigned());
    out.fixed_u32(first.sub);
    out.fixed_u64(sequence);
    out.finish()
}

/// Reads a row's id that identifies a block.
pub(crate) fn decode_change_key(input: Bytes) -> Result<(ChangeId, u64), DecodeError> {
    let mut input = Reader::new(input);
    let main = Revision(input.fixed_u64()?.cast_signed());
    let first = ChangeId { main, sub: input.fixed_u32()? };
    let sequence = input.fixed_u64()?;
    input.finish()?;
    Ok((first, sequence))
}

/// The content of a row of [`Table::Dead`](crate::checkpoint::Table::Dead), for a store that keeps such rows in less space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    /// The block.
    pub block: BlockId,
    /// One bit for each of its records, set if it is dead. Without a row, none is.
    pub dead: u16,
}

impl Marks {
    /// Reads a row, or its deletion.
    pub fn decode(id: &Bytes, row: Option<&Bytes>) -> Result<Self, StoreError> {
        let decode = || {
            let (first, sequence) = decode_change_key(id.clone())?;
            let dead = row.map_or(Ok(0), |row| decode_marks(id, row.clone()))?;
            Ok(Self { block: BlockId { first, sequence }, dead })
        };
        decode().map_err(|error: DecodeError| StoreError::Corrupt(format!("marks: {error}")))
    }

    /// The row's id and content.
    #[must_use]
    pub fn encode(self) -> (Bytes, Bytes) {
        let id = encode_change_key(self.block.first, self.block.sequence);
        let row = encode_marks(&id, self.dead);
        (id, row)
    }
}

/// Row of a block's dead records. It has its own checksum, which covers its id too: no hash covers the row, and a wrong
/// mark would hide a change unnoticed.
pub(crate) fn encode_marks(id: &[u8], dead: u16) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    out.u64(dead.into());
    out.fixed_u32(marks_crc(id, dead));
    out.finish()
}

/// Reads the row of a block's dead records.
pub(crate) fn decode_marks(id: &[u8], input: Bytes) -> Result<u16, DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let dead = u16::try_from(input.u64()?).map_err(|_| DecodeError::Varint)?;
    let crc = input.fixed_u32()?;
    input.finish()?;
    if crc == marks_crc(id, dead) { Ok(dead) } else { Err(DecodeError::Checksum) }
}

fn marks_crc(id: &[u8], dead: u16) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(id), &dead.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::hex;

    /// Both versions of a lease's row, byte for byte; anything else is refused.
    #[test]
    fn rows_of_leases_are_locked() {
        let full = LeaseTerms { ttl_seconds: 60, granted_at: Index(300), remaining_seconds: 0 };
        let half = LeaseTerms { remaining_seconds: 30, ..full };
        assert_eq!(hex(&encode_lease(full)), "0178ac02");
        assert_eq!(hex(&encode_lease(half)), "0278ac023c");
        for terms in [full, half] {
            assert_eq!(decode_lease(encode_lease(terms)), Ok(terms));
        }
        let refused = |bytes: &'static [u8]| decode_lease(Bytes::from_static(bytes)).unwrap_err();
        assert_eq!(refused(&[3, 0x78, 1]), DecodeError::Version { found: 3 });
        assert_eq!(refused(&[2, 0x78, 1]), DecodeError::Short);
        assert_eq!(refused(&[1, 0x78, 1, 2]), DecodeError::Trailing { bytes: 1 });
        assert!(matches!(refused(&[2, 0x78, 1, 0]), DecodeError::Contradiction(_)));
    }
}
