//! Encoded range answers. A record is stored in the form in which it is sent, so it is copied once and never decoded.

use super::answer::Op;
use super::index::{LiveKey, Moment};
use super::range::{Count, Price, is_in_key_order};
use super::read::Reader;
use super::record::{wire_len, write_wire};
use crate::codec::wire::{put_varint, varint_len};
use crate::command::RangeQuery;
use crate::limits::{ANSWER_BYTES_MAX, ANSWER_PIECE_BYTES};
use crate::meter::Meter;
use crate::outcome::{ReadError, Rejection};

/// Free bytes before the keys, for headers.
pub(crate) const ROOM: usize = 64;

/// The number and the wire type of the field that has the keys of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tag(u8);

impl Tag {
    /// `RangeResponse.kvs`; also `PutResponse.prev_kv`.
    pub(crate) const KVS: Self = Self(2 << 3 | 2);
    const PREV_KVS: Self = Self(3 << 3 | 2);

    pub(crate) fn of(op: Op<'_>) -> Self {
        if matches!(op, Op::DeleteRange(_)) { Self::PREV_KVS } else { Self::KVS }
    }
}

/// Pieces of one answer that are in memory at once: one is read, one is queued, and the connection has two.
const PIECES_HELD: u64 = 4;

/// The memory of a sorted answer's keys, until their records are read.
const LISTED: Price = Price { fixed: size_of::<LiveKey>() as u64, copies: 0 };

/// Like [`EncodedRange`](crate::view::EncodedRange), but without a View to read from later.
pub(crate) struct Found {
    pub(crate) kvs: Encoded,
    pub(crate) bytes: u64,
    pub(crate) more: bool,
    pub(crate) count: i64,
}

pub(crate) enum Encoded {
    /// The keys, after [`ROOM`] free bytes.
    Whole(Vec<u8>),
    /// Keys with too many bytes to copy them at once.
    Large(Large),
}

/// An answer that is measured, but not read.
#[derive(Clone, Debug)]
pub(crate) struct Large {
    /// The keys of a sorted answer. Those in key order are not kept, but found again in the index.
    pub(crate) sorted: Vec<LiveKey>,
    pub(crate) at: Moment,
    pub(crate) tag: Tag,
    pub(crate) bytes: u64,
    /// The memory that its pieces take while it is sent.
    pub(crate) memory: u64,
}

/// The size of an answer.
#[derive(Default)]
struct Size {
    bytes: u64,
    largest: u64,
}

impl Size {
    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.largest = self.largest.max(bytes);
    }
}

impl Reader<'_> {
    /// Answers a query, which reads at `now` unless it names a revision. Keys of more than `whole_max` bytes are only
    /// measured.
    pub(crate) fn range_encoded(
        &self,
        query: &RangeQuery,
        now: Moment,
        tag: Tag,
        whole_max: u64,
    ) -> Result<Result<Found, Rejection>, ReadError> {
        let at = match query.revision.filter(|it| it.0 > 0).map(|it| self.resolve(Some(it))) {
            Some(Ok(revision)) => revision.into(),
            Some(Err(rejection)) => return Ok(Err(rejection)),
            None => now,
        };
        // A response that has begun cannot turn into an error.
        let may_be_lost = !query.keys_only && self.shared.read().lost.stubs().len() > 0;
        let (mut size, mut found) = (Size::default(), Vec::new());
        let mut measure = |key: &LiveKey| {
            if may_be_lost {
                self.check_kept(std::slice::from_ref(key))?;
            }
            size.add(self.sent_len(key, query.keys_only)?);
            Ok::<_, ReadError>(size.bytes)
        };
        let (more, count) = if is_in_key_order(query) {
            self.in_key_order(query, at, Count::Range, |key| {
                if measure(&key)? <= whole_max {
                    found.push(key);
                }
                Ok(())
            })?
        } else {
            let selected = self.select(query, at, Count::Range, LISTED)?;
            selected.found.iter().try_for_each(|key| measure(key).map(drop))?;
            found = selected.found;
            (selected.more, selected.count)
        };
        let Size { bytes, largest } = size;
        if bytes > ANSWER_BYTES_MAX {
            return Ok(Err(Rejection::AnswerTooLarge));
        }
        let kvs = if bytes <= whole_max {
            self.charge(Meter::hold, bytes)?;
            let mut kvs = begin(bytes);
            self.put_keys(&mut kvs, tag, &found, query.keys_only)?;
            Encoded::Whole(kvs)
        } else {
            let pieces = PIECES_HELD * (ANSWER_PIECE_BYTES as u64 + largest);
            let memory = pieces.min(2 * bytes) + query.range.bytes();
            // An answer in key order takes no memory before its first piece is read.
            let sorted = if is_in_key_order(query) { Vec::new() } else { found };
            if !sorted.is_empty() {
                self.charge(Meter::hold, memory)?;
            }
            Encoded::Large(Large { sorted, at, tag, bytes, memory })
        };
        Ok(Ok(Found { kvs, bytes, more, count }))
    }

    /// Bytes of a key in an answer.
    pub(crate) fn sent_len(&self, found: &LiveKey, keys_only: bool) -> Result<u64, ReadError> {
        let bytes = match keys_only {
            true => wire_len(&self.without_value(found)?) as u64,
            false => found.version.bytes(),
        };
        Ok(1 + varint_len(bytes) as u64 + bytes)
    }

    /// Appends keys to an answer.
    pub(crate) fn put_keys(
        &self,
        kvs: &mut Vec<u8>,
        tag: Tag,
        keys: &[LiveKey],
        keys_only: bool,
    ) -> Result<(), ReadError> {
        if !keys_only {
            return self.records(keys, &mut |record| {
                put_head(kvs, tag, record.bytes.len());
                kvs.extend_from_slice(&record.bytes);
                Ok(())
            });
        }
        for found in keys {
            let kv = self.without_value(found)?;
            put_head(kvs, tag, wire_len(&kv));
            write_wire(kvs, &kv);
        }
        Ok(())
    }
}

fn put_head(kvs: &mut Vec<u8>, tag: Tag, length: usize) {
    kvs.push(tag.0);
    put_varint(kvs, length as u64);
}

/// Allocates memory for that many bytes of keys, with free space before and after them for what the sender adds.
pub(crate) fn begin(bytes: u64) -> Vec<u8> {
    let room = usize::try_from(bytes).unwrap_or_default();
    let mut kvs = Vec::with_capacity(2 * ROOM + room);
    kvs.extend_from_slice(&[0; ROOM]);
    kvs
}
