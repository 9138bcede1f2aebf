//! Adds up how one revision changes the usage of quotas: before a write to admit it, and during the write to count it.

use std::collections::BTreeMap;

use super::{Quotas, Span};
use crate::ids::{QuotaId, Revision};
use crate::mutants::{Mutant, active};

/// The changes of one revision so far.
pub(crate) struct Tally<'a> {
    quotas: &'a Quotas,
    revision: Revision,
    /// The quota of the user who writes the revision.
    writer: Option<QuotaId>,
    pub(crate) changes: Changes,
}

/// How one revision changes the usage.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) quotas: BTreeMap<QuotaId, Change>,
    /// The changes for users again, by the span in which the user wrote the versions.
    pub(crate) spans: BTreeMap<(Span, QuotaId), Change>,
    /// The quota of the user who wrote the revision, if it has a put.
    pub(crate) writer: Option<QuotaId>,
}

/// How one revision changes the usage of one quota.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Change {
    /// Bytes of new versions.
    pub(crate) added_bytes: u64,
    /// Bytes that a compaction at this revision will free.
    pub(crate) superseded_bytes: u64,
    /// The difference in live keys.
    pub(crate) keys: i64,
}

impl<'a> Tally<'a> {
    /// Begins to count a revision; `None` if there are no quotas.
    pub(crate) fn of(
        quotas: &'a Quotas,
        revision: Revision,
        writer: Option<QuotaId>,
    ) -> Option<Self> {
        (!quotas.is_empty()).then(|| Self { quotas, revision, writer, changes: Changes::default() })
    }

    /// Whether a put of this key adds to any quota.
    pub(crate) fn counts(&self, key: &[u8]) -> bool {
        self.writer.is_some() || self.quotas.of_key(key).next().is_some()
    }

    /// Counts a new version of a key.
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        self.changes.writer = self.writer;
        self.count(key, self.revision, 1, |change| change.added_bytes += bytes);
    }

    /// Counts the end of a version that was written at this revision.
    pub(crate) fn supersede(&mut self, key: &[u8], written: Revision, bytes: u64) {
        self.count(key, written, -1, |change| change.superseded_bytes += bytes);
    }

    /// A quota whose bytes would grow beyond their limit.
    pub(crate) fn beyond_bytes(&self) -> Option<QuotaId> {
        self.find(|id, change| {
            let bytes = self.quotas.usage(id).bytes.saturating_add(change.added_bytes);
            change.added_bytes > 0 && bytes > self.quotas.limits(id).bytes
        })
    }

    /// A quota whose keys would grow beyond their limit.
    pub(crate) fn beyond_keys(&self) -> Option<QuotaId> {
        self.find(|id, change| {
            let keys = self.quotas.usage(id).keys.saturating_add_signed(change.keys);
            let grows = change.keys > 0 || active(Mutant::QuotaRefusesOverwrite);
            grows && keys > self.quotas.limits(id).keys
        })
    }

    fn find(&self, is_beyond: impl Fn(QuotaId, Change) -> bool) -> Option<QuotaId> {
        let mut quotas = self.changes.quotas.iter();
        quotas.find(|(id, change)| is_beyond(**id, **change)).map(|(id, _)| *id)
    }

    fn count(&mut self, key: &[u8], written: Revision, keys: i64, bytes: impl Fn(&mut Change)) {
        let writer =
            if written == self.revision { self.writer } else { self.quotas.writers.of(written) };
        let count = |change: &mut Change| {
            change.keys += keys;
            bytes(change);
        };
        if let Some(id) = writer {
            count(self.changes.spans.entry((Span::of(written), id)).or_default());
        }
        for id in self.quotas.of_key(key).chain(writer) {
            count(self.changes.quotas.entry(id).or_default());
        }
    }
}
