//! Encoded answers of ranges. The keys of a large one are read while they are sent. An answer in key order keeps only
//! its position in the index, so many clients can ask for everything at the same time.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::{Access, ReadError, View};
use crate::command::RangeQuery;
use crate::mvcc::encoded::{self, Encoded, Large};
use crate::mvcc::range::is_in_key_order;
use crate::outcome::Fatal;

/// Answer of a range read, with the keys encoded as they are sent.
#[derive(Clone, Debug)]
pub struct EncodedRange {
    /// The keys, in the requested order.
    pub kvs: EncodedKvs,
    /// See [`RangeAnswer::more`](crate::outcome::RangeAnswer::more).
    pub more: bool,
    /// See [`RangeAnswer::count`](crate::outcome::RangeAnswer::count).
    pub count: i64,
}

/// The field of a response that has its keys, such as `kvs` of etcd's `RangeResponse`, once for each key.
#[derive(Clone, Debug)]
pub enum EncodedKvs {
    /// The keys follow [`EncodedKvs::ROOM`] bytes of free space for headers, so that the sender doesn't copy the keys.
    Whole(Vec<u8>),
    /// More than [`ANSWER_BYTES_AHEAD`](crate::limits::ANSWER_BYTES_AHEAD): they are read while they are sent.
    InPieces(Box<KvPieces>),
}

impl EncodedKvs {
    /// Bytes of free space before the keys: enough for the header of a gRPC message and that of an answer.
    pub const ROOM: usize = encoded::ROOM;

    pub(super) fn new(view: &View, query: &RangeQuery, kvs: Encoded) -> Self {
        match kvs {
            Encoded::Whole(kvs) => Self::Whole(kvs),
            Encoded::Large(keys) => Self::InPieces(Box::new(KvPieces::new(view, query, keys))),
        }
    }
}

/// Keys of one View that are not read yet. It pins the View, so compaction frees nothing meanwhile.
#[derive(Clone, Debug)]
pub struct KvPieces {
    view: View,
    query: RangeQuery,
    /// What is left. Sorted keys are in reverse order: the next one is the last.
    left: Large,
    /// The last key that was read.
    after: Option<Arc<[u8]>>,
}

impl KvPieces {
    fn new(view: &View, query: &RangeQuery, mut left: Large) -> Self {
        left.sorted.reverse();
        // The caller's read, with its limits, ends before the pieces are read.
        let view = View::of(Arc::clone(&view.parts));
        let query = RangeQuery { range: query.range.copied(), ..query.clone() };
        Self { view, query, left, after: None }
    }

    /// Bytes of the keys that are not read yet.
    pub fn left_bytes(&self) -> u64 {
        self.left.bytes
    }

    /// Bytes of memory that the list of a sorted answer takes.
    pub fn listed_bytes(&self) -> u64 {
        size_of_val(self.left.sorted.as_slice()) as u64
    }

    /// Further bytes of memory that the answer takes while it is sent in pieces of
    /// [`ANSWER_PIECE_BYTES`](crate::limits::ANSWER_PIECE_BYTES).
    pub fn memory_bytes(&self) -> u64 {
        self.left.memory
    }

    /// Reads the next keys, about that many bytes and at least one key; `None` after the last one. It can block.
    /// After an error, nothing counts as read.
    pub fn next_piece(&mut self, bytes: usize) -> Result<Option<Vec<u8>>, ReadError> {
        if self.left.bytes == 0 {
            return Ok(None);
        }
        let (reader, query) = (self.view.reader(Access::Disk), &self.query);
        let wanted = self.left.bytes.min(bytes as u64);
        let (mut keys, mut taken) = (Vec::new(), 0);
        let mut take = |found| {
            taken += reader.sent_len(&found, query.keys_only)?;
            keys.push(found);
            Ok(if taken < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        };
        if is_in_key_order(query) {
            reader.walk(&query.range, self.left.at, self.after.clone(), |found| {
                match reader.passes(&found, &query.filter)? {
                    true => take(found),
                    false => Ok(ControlFlow::Continue(())),
                }
            })?;
        } else {
            for found in self.left.sorted.iter().rev() {
                if take(found.clone())?.is_break() {
                    break;
                }
            }
        }
        let mut piece = Vec::with_capacity(usize::try_from(taken).unwrap_or_default());
        reader.put_keys(&mut piece, self.left.tag, &keys, query.keys_only)?;
        self.left.sorted.truncate(self.left.sorted.len().saturating_sub(keys.len()));
        self.after = keys.pop().map(|last| last.key);
        let is_right = taken >= wanted && taken == piece.len() as u64;
        let left = self.left.bytes.checked_sub(taken).filter(|_| is_right);
        self.left.bytes = left.ok_or_else(|| {
            Fatal::Invariant("keys have other lengths in the history than in the index".into())
        })?;
        Ok(Some(piece))
    }
}
