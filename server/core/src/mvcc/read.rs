//! Reads keys and records as of one revision, and counts what that costs.
//!
//! Keys are visited one page of the index at a time: copy the page, release the lock, then look at its keys. So other
//! users of the index never wait for a whole range.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::Shared;
use super::history::Access;
use super::index::{Latest, LiveKey, Moment};
use super::record::Record;
use crate::event::KeyValue;
use crate::ids::{ChangeId, Revision};
use crate::limits::{INDEX_PAGE_KEYS, KEY_WORK, READ_KEYS_AHEAD};
use crate::meter::{Meter, visited};
use crate::outcome::{Fatal, ReadError, Rejection};
use crate::range::KeyRange;

/// Keys in the first page. Many walks end early, so pages start small and grow.
const FIRST_PAGE_KEYS: usize = 16;

/// Whether a walk goes on.
pub(crate) type Step = Result<ControlFlow<()>, ReadError>;

/// The store as of one revision.
pub(crate) struct Reader<'a> {
    pub(crate) shared: &'a Shared,
    /// The revision that a read without one uses; newer changes are invisible.
    pub(crate) revision: Revision,
    /// The compaction mark.
    pub(crate) compacted: Option<Revision>,
    pub(crate) access: Access,
    /// No longer alive once no caller waits for the answer; `None` if that can't happen.
    pub(crate) caller: Option<&'a Weak<()>>,
    /// `None` for a read without limits.
    pub(crate) meter: Option<&'a Meter>,
    /// Keys that can be read before the next check whether to go on.
    ahead: Cell<usize>,
}

impl<'a> Reader<'a> {
    /// A reader without limits.
    pub(crate) fn new(
        shared: &'a Shared,
        revision: Revision,
        compacted: Option<Revision>,
        access: Access,
    ) -> Self {
        let ahead = Cell::new(READ_KEYS_AHEAD);
        Self { shared, revision, compacted, access, caller: None, meter: None, ahead }
    }

    /// The same reader, within the limits of this meter.
    pub(crate) fn metered(mut self, meter: &'a Meter) -> Self {
        self.meter = Some(meter);
        self
    }

    /// The revision to read: the latest if none is given. Refuses compacted and future ones.
    pub(crate) fn resolve(&self, revision: Option<Revision>) -> Result<Revision, Rejection> {
        let Some(revision) = revision.filter(|revision| revision.0 > 0) else {
            return Ok(self.revision);
        };
        if revision > self.revision {
            return Err(Rejection::FutureRevision);
        }
        if Some(revision) < self.compacted {
            return Err(Rejection::Compacted);
        }
        Ok(revision)
    }

    /// The key at the latest revision.
    pub(crate) fn key(&self, key: &[u8]) -> Option<LiveKey> {
        self.shared.read().index.live_key(key, self.revision)
    }

    /// Whether no key has changed after this reader's revision.
    pub(crate) fn sees_newest(&self) -> bool {
        self.shared.read().index.is_newest(self.revision.into())
    }

    /// Counts a cost, if the read has limits.
    pub(crate) fn charge(
        &self,
        part: fn(&Meter, u64) -> Result<(), ReadError>,
        amount: u64,
    ) -> Result<(), ReadError> {
        self.meter.map_or(Ok(()), |meter| part(meter, amount))
    }

    /// Counts keys, and stops a read from memory that takes too long, or one for which no caller waits any more.
    pub(crate) fn looked_at(&self, keys: usize) -> Result<(), ReadError> {
        self.charge(Meter::look, keys as u64)?;
        if let Some(ahead) = self.ahead.get().checked_sub(keys) {
            self.ahead.set(ahead);
            return Ok(());
        }
        self.ahead.set(READ_KEYS_AHEAD);
        let is_wanted = self.caller.is_none_or(|caller| caller.strong_count() > 0);
        if self.access != Access::Memory && is_wanted { Ok(()) } else { Err(ReadError::Miss) }
    }

    /// Visits the keys of a range that are live at that moment, in order, and after the key `after` if there is one.
    pub(crate) fn walk(
        &self,
        range: &KeyRange,
        at: impl Into<Moment>,
        mut after: Option<Arc<[u8]>>,
        mut visit: impl FnMut(LiveKey) -> Step,
    ) -> Result<(), ReadError> {
        let mut keys_max = if matches!(range, KeyRange::Key(_)) { 1 } else { FIRST_PAGE_KEYS };
        let (at, mut page) = (at.into(), Vec::new());
        loop {
            self.looked_at(keys_max)?;
            let take = |found| page.push(found);
            after = self.shared.read().index.live_page(range, after.as_deref(), keys_max, at, take);
            for found in page.drain(..) {
                self.charge(Meter::work, KEY_WORK)?;
                if visit(found)?.is_break() {
                    return Ok(());
                }
            }
            if after.is_none() {
                return Ok(());
            }
            keys_max = (4 * keys_max).min(INDEX_PAGE_KEYS);
        }
    }

    /// Visits the records of these keys, in the given order. The caller has counted their bytes.
    pub(crate) fn records(
        &self,
        keys: &[LiveKey],
        visit: &mut dyn FnMut(&Record) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let history = &self.shared.history;
        let visit = &mut |record: &Record| visit(whole(record)?);
        for page in keys.chunks(INDEX_PAGE_KEYS) {
            self.check_kept(page)?;
            self.looked_at(page.len())?;
            visited(page.len());
            if let [found] = page {
                visit(&history.get(found.version.change(), self.access)?)?;
            } else {
                let changes: Vec<ChangeId> = page.iter().map(|it| it.version.change()).collect();
                history.get_all(&changes, self.access, visit)?;
            }
        }
        Ok(())
    }

    /// The key with its value.
    pub(crate) fn value(&self, found: &LiveKey) -> Result<KeyValue, ReadError> {
        self.looked_at(1)?;
        self.charge(Meter::work, found.version.bytes())?;
        visited(1);
        self.value_of(found.version.change())
    }

    /// The same by its change, without a cost.
    pub(crate) fn value_of(&self, change: ChangeId) -> Result<KeyValue, ReadError> {
        self.shared.read().lost.check([change].into_iter())?;
        key_value(whole(&self.shared.history.get(change, self.access)?)?)
    }

    /// Fails if the value of one of these keys is lost.
    pub(crate) fn check_kept(&self, keys: &[LiveKey]) -> Result<(), ReadError> {
        self.shared.read().lost.check(keys.iter().map(|found| found.version.change()))
    }

    /// The key's create revision, version and lease. Reads the record only if the index doesn't know them.
    pub(crate) fn numbers(&self, found: &LiveKey) -> Result<Latest, ReadError> {
        if let Some(latest) = found.latest {
            return Ok(latest);
        }
        let kv = self.value(found)?;
        Ok(Latest { create: kv.create_revision, version: kv.version, lease: kv.lease, row_hash: 0 })
    }

    /// The key without its value.
    pub(crate) fn without_value(&self, found: &LiveKey) -> Result<KeyValue, ReadError> {
        let Latest { create, version, lease, .. } = self.numbers(found)?;
        Ok(KeyValue {
            key: Bytes::from_owner(Arc::clone(&found.key)),
            create_revision: create,
            mod_revision: found.version.main(),
            version,
            value: Bytes::new(),
            lease,
        })
    }
}

/// A View from before a compaction may meet the stub of a value that was not declared lost, or no longer is.
fn whole(record: &Record) -> Result<&Record, ReadError> {
    if record.is_stub() { Err(ReadError::Lost(record.lost())) } else { Ok(record) }
}

/// Decodes a record.
pub(crate) fn key_value(record: &Record) -> Result<KeyValue, ReadError> {
    let damaged = |error| Fatal::Store(format!("record {}: {error}", record.change));
    Ok(record.key_value().map_err(damaged)?)
}
