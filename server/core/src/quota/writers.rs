//! Which revisions users with a quota have written. A record does not name its user, because it has etcd's bytes; but one
//! entry writes all records of a revision.
//!
//! One row covers a span of 256 revisions, so that a compaction of a million revisions changes few rows:
//!
//! ```text
//!   version | offset in the span, 1 byte | number of the quota, 2 bytes | offset | number | …      offsets ascend
//! ```

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use crate::checkpoint::Table;
use crate::codec::DecodeError;
use crate::ids::{QuotaId, Revision};

/// Version of a row.
const VERSION: u8 = 1;

/// The revisions that differ only in their lowest byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span([u8; 7]);

impl Span {
    pub(crate) fn of(revision: Revision) -> Self {
        split(revision).0
    }

    /// The id of its row.
    pub(crate) fn row_id(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// The rows by their spans. No row is without a revision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writers(RedBlackTreeMapSync<Span, Bytes>);

impl Writers {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The quota of the user who wrote this revision.
    pub(crate) fn of(&self, revision: Revision) -> Option<QuotaId> {
        let (span, offset) = split(revision);
        let items = items(self.0.get(&span)?);
        let at = items.binary_search_by_key(&offset, |item| item[0]).ok()?;
        Some(quota(items[at]))
    }

    /// Each span with each quota that it names, some of them several times.
    pub(crate) fn named(&self) -> impl Iterator<Item = (Span, QuotaId)> {
        self.0.iter().flat_map(|(span, row)| items(row).iter().map(|item| (*span, quota(*item))))
    }

    /// Notes the writer of the newest revision. Returns the span's row before and after.
    pub(crate) fn note(&mut self, revision: Revision, id: QuotaId) -> [Option<Bytes>; 2] {
        let ((span, offset), [high, low]) = (split(revision), id.0.to_be_bytes());
        let before = self.0.get(&span).map_or(&[VERSION][..], |row| &row[..]);
        let row = [before, &[offset, high, low][..]].concat();
        self.replace(span, row)
    }

    /// Forgets the revisions of some quotas in a span. Returns the span's row before and after.
    pub(crate) fn forget(
        &mut self,
        span: Span,
        is_gone: impl Fn(QuotaId) -> bool,
    ) -> [Option<Bytes>; 2] {
        let before = self.0.get(&span).map(|row| items(row)).unwrap_or_default();
        let kept = before.iter().filter(|item| !is_gone(quota(**item))).flatten();
        let row = [VERSION].iter().chain(kept).copied().collect();
        self.replace(span, row)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (Table, Bytes, Bytes)> {
        self.0.iter().map(|(span, row)| (Table::Writer, span.row_id(), row.clone()))
    }

    /// Loads a row.
    pub(crate) fn recover(&mut self, id: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        let span = id.try_into().map(Span).map_err(|_| DecodeError::Short)?;
        match row.split_first() {
            Some((&VERSION, rest)) if !rest.is_empty() && rest.len().is_multiple_of(3) => {}
            Some((&VERSION, _)) | None => return Err(DecodeError::Short),
            Some((&found, _)) => return Err(DecodeError::Version { found }),
        }
        if !items(row).is_sorted_by(|a, b| a[0] < b[0]) {
            return Err(DecodeError::Contradiction("the revisions of writers are out of order"));
        }
        self.0.insert_mut(span, Bytes::copy_from_slice(row));
        Ok(())
    }

    fn replace(&mut self, span: Span, row: Vec<u8>) -> [Option<Bytes>; 2] {
        let before = self.0.get(&span).cloned();
        let after = (!items(&row).is_empty()).then(|| Bytes::from(row));
        match &after {
            Some(row) => self.0.insert_mut(span, row.clone()),
            None => _ = self.0.remove_mut(&span),
        }
        [before, after]
    }
}

fn split(revision: Revision) -> (Span, u8) {
    let [span @ .., offset] = revision.0.to_be_bytes();
    (Span(span), offset)
}

/// The items of a row, which begins with its version.
fn items(row: &[u8]) -> &[[u8; 3]] {
    row[1..].as_chunks().0
}

fn quota([_offset, high, low]: [u8; 3]) -> QuotaId {
    QuotaId(u16::from_be_bytes([high, low]))
}
