//! Reads etcd's write-ahead log: bytes in, records out.
//!
//! ```text
//!   segment  frames, then zeros
//!   frame    length 7 bytes, little-endian | 0, or 0x80 + length of the padding | record | padding to 8 bytes
//!   record   type, checksum over the data of all records so far, data: a message of protobuf
//! ```
//!
//! etcd's process or the power can end during a write. The last segment then ends within a frame, or some sectors of
//! that write still hold zeros, in any order. The log ends before the first such frame, as it does for etcd. Everything
//! else that cannot be read is damage.

use std::iter;
use std::mem::replace;

use bytes::{Buf as _, Bytes, BytesMut};
use kvd_core::codec::DecodeError;
use kvd_core::ids::{ClusterId, Index, MemberId, Term};
use prost::Message;
use prost::encoding::decode_varint;

use crate::message::parse;

/// Types of records.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

/// Types of entries.
const REQUEST: u64 = 0;
const MEMBERS: std::ops::RangeInclusive<u64> = 1..=2;

/// Bytes before each record.
const HEAD_BYTES: usize = 8;

/// The part of the head that has the record's length, and the mark of a length that padding follows.
const LENGTH: u64 = u64::MAX >> 8;
const PADDED: u64 = 0x80;

/// Maximum bytes of a record. etcd recommends requests up to 10 MiB; a larger record than this is damage.
const RECORD_BYTES_MAX: u64 = 512 << 20;

/// Bytes that a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;

/// Something in a segment that etcd did not write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("damaged at byte {offset}: {error}")]
pub struct Damage {
    /// Where the frame begins, in bytes from the beginning of the segment.
    pub offset: u64,
    /// The reason.
    pub error: DecodeError,
}

/// A record that matters for a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// An entry. A later one with the same or a lower index replaces it and all entries after it.
    Entry(Entry),
    /// All entries up to this one are committed.
    Commit(Index),
    /// A snapshot has all entries up to this one.
    Snapshot(Index),
    /// The member that wrote the log.
    Owner(ClusterId, MemberId),
    /// Data about the log itself.
    Metadata,
    /// The log ends here with an incomplete write.
    Torn,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index.
    pub index: Index,
    /// Its term. Two entries with the same index and the same term are the same entry.
    pub term: Term,
    /// The request in it; `None` in an entry that changes the members, and in a new leader's first entry.
    pub request: Option<Bytes>,
    /// The change of the members in it.
    pub change: Option<Bytes>,
}

/// Reads the segments of a log, whose bytes arrive in parts of any size. Keeps at most one record.
#[derive(Debug, Default)]
pub struct Log {
    /// The checksum over all records so far; `None` before the first one.
    checksum: Option<u32>,
    /// Number of bytes in the current segment.
    size: u64,
    /// Whether the current segment is the last one.
    is_last: bool,
    /// Where the bytes in `buffer` begin in the segment.
    offset: u64,
    buffer: BytesMut,
    /// Set after the segment's last record. Only zeros may follow up to this offset; after it, parts of a torn write.
    zeros_until: Option<u64>,
    /// Whether [`Record::Torn`] was returned.
    is_torn: bool,
}

impl Log {
    /// Begins the next segment, which has this number of bytes.
    pub fn begin(&mut self, size: u64, is_last: bool) {
        let checksum = self.checksum;
        *self = Self { checksum, size, is_last, ..Self::default() };
    }

    /// Where the next record begins in the segment.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Adds the next bytes of the segment.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next record; `None` until more bytes arrive, and at the end of the segment.
    pub fn next_record(&mut self) -> Result<Option<Record>, Damage> {
        if self.zeros_until.is_none() {
            let record = self.frame().map_err(|error| Damage { offset: self.offset, error })?;
            if record.is_some() {
                return Ok(record);
            }
        }
        let Some(zeros_until) = self.zeros_until else { return Ok(None) };
        let written = self.buffer.iter().position(|byte| *byte != 0);
        let written = written.map(|position| self.offset + position as u64);
        if let Some(offset) = written.filter(|offset| *offset < zeros_until || !self.is_last) {
            let error = DecodeError::Contradiction("something follows after the log's end");
            return Err(Damage { offset, error });
        }
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok((written.is_some() && !replace(&mut self.is_torn, true)).then_some(Record::Torn))
    }

    fn frame(&mut self) -> Result<Option<Record>, DecodeError> {
        let rest = self.size.saturating_sub(self.offset);
        let Some(head) = self.buffer.first_chunk::<HEAD_BYTES>() else {
            self.zeros_until = (self.buffer.len() as u64 >= rest).then_some(self.offset);
            return Ok(None);
        };
        let head = u64::from_le_bytes(*head);
        if head == 0 {
            self.zeros_until = Some(sector_end(self.offset));
            return Ok(None);
        }
        let (length, padding) = (head & LENGTH, (head & LENGTH).wrapping_neg() % 8);
        let mark = if padding == 0 { 0 } else { PADDED | padding };
        if head >> 56 != mark || length > RECORD_BYTES_MAX {
            return Err(DecodeError::Contradiction("no record has this length"));
        }
        let frame = HEAD_BYTES as u64 + length + padding;
        let present = usize::try_from(frame.min(rest)).expect("checked");
        let Some(body) = self.buffer.get(HEAD_BYTES..present) else { return Ok(None) };
        let body = Bytes::copy_from_slice(body);
        let length = usize::try_from(length).expect("checked");
        let record = if frame > rest {
            Err(DecodeError::Short)
        } else if body[length..].iter().any(|byte| *byte != 0) {
            Err(DecodeError::Contradiction("a record's padding is not empty"))
        } else {
            self.record(body.slice(..length))
        };
        let record = record.or_else(|error| self.tear(&body, length, frame > rest).ok_or(error))?;
        let _read = self.buffer.split_to(present);
        self.offset += present as u64;
        Ok(Some(record))
    }

    /// Ends the log if the unreadable record in the next frame was torn. `length` is the record's, according to the
    /// frame; `is_cut` says that the file ends within the frame.
    fn tear(&mut self, body: &[u8], length: usize, is_cut: bool) -> Option<Record> {
        let begin = self.offset + HEAD_BYTES as u64;
        let hole = first_hole(begin, body);
        let written = hole.or(is_cut.then_some(body.len()))?;
        // If the record itself has another length, the frame is damaged, and the zeros can be the space after the log.
        let is_other = own_length(&body[..written]).is_some_and(|own| own != length as u64);
        if !self.is_last || is_other {
            return None;
        }
        self.zeros_until = Some(sector_end(begin + written as u64));
        self.is_torn = true;
        Some(Record::Torn)
    }

    fn record(&mut self, record: Bytes) -> Result<Record, DecodeError> {
        let record: WalRecord = parse_exactly(record)?;
        let kind = record.kind();
        let checksum = u32::try_from(record.checksum()).map_err(|_| DecodeError::Checksum)?;
        let data = record.data.unwrap_or_default();
        let expected = match kind {
            // Each segment begins with the checksum of the segments before it, of which the first may be deleted.
            CHECKSUM => self.checksum.unwrap_or(checksum),
            _ => crc32c::crc32c_append(self.checksum.unwrap_or(0), &data),
        };
        if expected != checksum {
            return Err(DecodeError::Checksum);
        }
        let record = match kind {
            CHECKSUM => Record::Metadata,
            METADATA => {
                let owner: Owner = parse_exactly(data)?;
                Record::Owner(ClusterId(owner.cluster()), MemberId(owner.member()))
            }
            ENTRY => Record::Entry(decode_entry(data)?),
            STATE => Record::Commit(Index(parse_exactly::<HardState>(data)?.commit())),
            SNAPSHOT => Record::Snapshot(Index(parse_exactly::<Snapshot>(data)?.index())),
            _ => return Err(DecodeError::Contradiction("a record has an unknown type")),
        };
        self.checksum = Some(checksum);
        Ok(record)
    }
}

/// The end of the sector that has the byte at `offset`.
fn sector_end(offset: u64) -> u64 {
    (offset + 1).next_multiple_of(SECTOR_BYTES as u64)
}

/// The position of the first sector's share of these bytes that has only zeros. They begin at `offset` of the file.
fn first_hole(offset: u64, bytes: &[u8]) -> Option<usize> {
    let first = usize::try_from(sector_end(offset) - offset).expect("a sector is small");
    let begins = iter::once(0).chain((first..bytes.len()).step_by(SECTOR_BYTES));
    let ends = (first..).step_by(SECTOR_BYTES).map(|end| end.min(bytes.len()));
    let is_hole = |(begin, end): &(usize, usize)| bytes[*begin..*end].iter().all(|byte| *byte == 0);
    begins.zip(ends).find(is_hole).map(|(begin, _end)| begin)
}

/// The length of a record according to its own first fields, if these bytes have them.
fn own_length(begin: &[u8]) -> Option<u64> {
    let mut rest = begin;
    for tag in [1 << 3, 2 << 3] {
        (rest.try_get_u8().ok()? == tag).then(|| decode_varint(&mut rest).ok())??;
    }
    let without_data = begin.len() - rest.len();
    if rest.try_get_u8().ok()? != 3 << 3 | 2 {
        return Some(without_data as u64);
    }
    let data = decode_varint(&mut rest).ok()?;
    Some(data.saturating_add((begin.len() - rest.len()) as u64))
}

fn decode_entry(entry: Bytes) -> Result<Entry, DecodeError> {
    let entry: RaftEntry = parse_exactly(entry)?;
    let (request, change) = match (entry.kind(), entry.data.clone().filter(|data| !data.is_empty()))
    {
        (REQUEST, request) => (request, None),
        (kind, Some(change)) if MEMBERS.contains(&kind) => (None, Some(change)),
        _ => return Err(DecodeError::Contradiction("an entry has an unknown type")),
    };
    Ok(Entry { index: Index(entry.index()), term: Term(entry.term()), request, change })
}

/// Reads a message that has only known fields. The checksum covers neither a record's tags nor its type, so an unknown
/// field is the only sign of their damage. All fields are optional, so that zeros keep their length.
fn parse_exactly<M: Message + Default>(bytes: Bytes) -> Result<M, DecodeError> {
    let length = bytes.len();
    let message: M = parse(bytes)?;
    if message.encoded_len() != length {
        return Err(DecodeError::Contradiction("a record has an unknown field"));
    }
    Ok(message)
}

/// etcd's `walpb.Record`.
#[derive(Message)]
struct WalRecord {
    #[prost(uint64, optional, tag = 1)]
    kind: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    checksum: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = 3)]
    data: Option<Bytes>,
}

/// etcd's `raftpb.Entry`.
#[derive(Message)]
struct RaftEntry {
    #[prost(uint64, optional, tag = 1)]
    kind: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    term: Option<u64>,
    #[prost(uint64, optional, tag = 3)]
    index: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = 4)]
    data: Option<Bytes>,
}

/// etcd's `etcdserverpb.Metadata`.
#[derive(Message)]
struct Owner {
    #[prost(uint64, optional, tag = 1)]
    member: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    cluster: Option<u64>,
}

/// etcd's `raftpb.HardState`.
#[derive(Message)]
struct HardState {
    #[prost(uint64, optional, tag = 1)]
    term: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    vote: Option<u64>,
    #[prost(uint64, optional, tag = 3)]
    commit: Option<u64>,
}

/// etcd's `walpb.Snapshot`.
#[derive(Message)]
struct Snapshot {
    #[prost(uint64, optional, tag = 1)]
    index: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    term: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = 3)]
    voters: Option<Bytes>,
}
