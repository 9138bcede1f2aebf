//! Writes the changes of one entry: all share one main revision, and each has its own sub revision.
//!
//! Callers check a request before they write: nothing is refused here.

use super::Shared;
use super::block::Block;
use super::history::Access;
use super::index::{Latest, LiveKey, Version};
use super::read::Reader;
use super::record::Record;
use crate::command::Put;
use crate::event::{Changed, Event, EventKind, KeyValue};
use crate::ids::{ChangeId, LeaseId, Revision};
use crate::limits::{EVENT_BYTES_MAX, EVENTS_MAX, INDEX_PAGE_KEYS};
use crate::mutants::{Mutant, active};
use crate::outcome::{Fatal, Rejection};
use crate::quota::Tally;
use crate::range::KeyRange;

/// The changes of an entry that is being applied.
pub(crate) struct Writing<'a> {
    pub(crate) shared: &'a Shared,
    /// The revision before this entry.
    pub(crate) begin: Revision,
    pub(crate) compacted: Option<Revision>,
    /// Chain over all records so far.
    pub(crate) history_hash: u64,
    /// The changes so far, in order; none once they are too many.
    pub(crate) events: Vec<Event>,
    /// Bytes of their records, and of those that they replace.
    pub(crate) event_bytes: u64,
    pub(crate) changed: Changed,
    /// `None` without quotas.
    pub(crate) tally: Option<Tally<'a>>,
}

impl<'a> Writing<'a> {
    /// The revision for reads and for headers of answers: the one before the entry, plus one after the first change.
    pub(crate) fn revision(&self) -> Revision {
        if self.changed.keys() == 0 { self.begin } else { self.begin.next() }
    }

    /// A reader that sees the changes so far.
    pub(crate) fn reader(&self) -> Reader<'a> {
        Reader::new(self.shared, self.revision(), self.compacted, Access::Disk)
    }

    /// Writes one key.
    pub(crate) fn put(&mut self, put: &Put) -> Result<(), Fatal> {
        let reader = self.reader();
        let found = reader.key(&put.key);
        let latest = found.as_ref().and_then(|found| found.latest).unwrap_or_default();
        let value = match found.as_ref().filter(|_| put.ignore_value) {
            Some(found) => reader.value(found).map_err(|error| error.into_fatal())?.value,
            None => put.value.clone(),
        };
        let change = self.next_change();
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: if found.is_some() { latest.create } else { change.main },
            mod_revision: change.main,
            version: latest.version + 1,
            value,
            lease: if put.ignore_lease { latest.lease } else { put.lease },
        };
        let record = Record::put(change, &kv);
        let place = match &put.compressed {
            Some(value) => {
                let block = Block::compressed(record.clone(), &kv, value);
                self.shared.history.push_compressed(block, value.dictionary)
            }
            None => self.shared.history.push(record.clone()),
        };
        self.index_put(&record, place, &kv, latest.lease);
        if let Some(tally) = &mut self.tally {
            if let Some(found) = &found {
                tally.supersede(&kv.key, found.version.main(), found.version.bytes());
            }
            tally.add(&kv.key, record.bytes.len() as u64);
        }
        self.changed.puts += 1;
        self.changed.put_bytes += (kv.key.len() + kv.value.len()) as u64;
        if self.is_listed(&record, found.as_ref()) {
            let kv = record.key_value().map_err(|error| Fatal::Invariant(error.to_string()))?;
            let prev = self.before(change, found.as_ref());
            self.events.push(Event { kind: EventKind::Put, kv, change, prev });
        }
        Ok(())
    }

    /// Deletes a range, one page of the index at a time, because readers wait while it is locked. Returns the number of
    /// keys.
    pub(crate) fn delete_range(&mut self, range: &KeyRange) -> i64 {
        self.changed.delete_ops += 1;
        let (mut deleted, mut after) = (0, None);
        let mut page: Vec<LiveKey> = Vec::new();
        loop {
            after = self.shared.read().index.live_page(
                range,
                after.as_deref(),
                INDEX_PAGE_KEYS,
                self.revision().into(),
                |found| page.push(found),
            );
            for found in page.drain(..) {
                self.delete(&found);
                deleted += 1;
            }
            if after.is_none() {
                return deleted;
            }
        }
    }

    /// Deletes a key, if it is live.
    pub(crate) fn delete_key(&mut self, key: &[u8]) {
        self.changed.delete_ops += 1;
        if let Some(found) = self.reader().key(key) {
            self.delete(&found);
        }
    }

    fn index_put(&mut self, record: &Record, place: u8, kv: &KeyValue, lease_before: LeaseId) {
        self.history_hash = record.chained(self.history_hash);
        let version = Version::new(record.change, place, false, record.bytes.len());
        let latest = Latest {
            create: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
            row_hash: record.live_hash(),
        };
        let mut keys = self.shared.write();
        keys.index.push(&kv.key, version, latest);
        if lease_before != kv.lease && !active(Mutant::LeaseNotDetached) {
            keys.leases.detach(lease_before, &kv.key);
        }
        if kv.lease != LeaseId(0)
            && let Some(key) = keys.index.shared_key(&kv.key)
        {
            keys.leases.attach(kv.lease, key);
        }
    }

    fn delete(&mut self, found: &LiveKey) {
        let change = self.next_change();
        let record = Record::tombstone(change, &found.key);
        self.history_hash = record.chained(self.history_hash);
        let place = self.shared.history.push_tombstone(record.clone(), &found.key);
        let version = Version::new(change, place, true, record.bytes.len());
        let lease = found.latest.unwrap_or_default().lease;
        {
            let mut keys = self.shared.write();
            keys.index.push(&found.key, version, Latest::default());
            keys.leases.detach(lease, &found.key);
        }
        if let Some(tally) = &mut self.tally {
            tally.supersede(&found.key, found.version.main(), found.version.bytes());
        }
        self.changed.deletes += 1;
        if !self.is_listed(&record, Some(found)) {
            return;
        }
        let prev = self.before(change, Some(found));
        // A slice of the record's bytes, so the event doesn't keep the index's shared key.
        let key = record.bytes.slice(record.bytes.len() - found.key.len()..);
        let kv = KeyValue { key, mod_revision: change.main, ..KeyValue::default() };
        self.events.push(Event { kind: EventKind::Delete, kv, change, prev });
    }

    /// Counts a change's bytes, and returns whether the entry's events are still listed.
    fn is_listed(&mut self, record: &Record, replaced: Option<&LiveKey>) -> bool {
        self.event_bytes += record.bytes.len() as u64 + replaced.map_or(0, |it| it.version.bytes());
        let is_listed = self.changed.keys() <= EVENTS_MAX && self.event_bytes <= EVENT_BYTES_MAX;
        if !is_listed {
            self.events = Vec::new();
        }
        is_listed
    }

    /// The change that watchers get as the previous one; `found` is the key before this change.
    fn before(&self, change: ChangeId, found: Option<&LiveKey>) -> Option<ChangeId> {
        let found = found?;
        if found.version.main() < change.main {
            return Some(found.version.change());
        }
        // This entry has already changed the key, and watchers get its state before the entry.
        self.shared.read().index.get(&found.key)?.before(change)
    }

    fn next_change(&self) -> ChangeId {
        let sub = u32::try_from(self.changed.keys()).unwrap_or(u32::MAX);
        ChangeId { main: self.begin.next(), sub }
    }
}

/// Checks a plain put against the state. Clients see the first error, so the order is etcd's: the lease comes first.
pub(crate) fn check_put(reader: &Reader<'_>, put: &Put) -> Result<(), Rejection> {
    check_put_key(put)?;
    check_put_lease(reader.shared, put)?;
    check_put_ignores(reader, put)
}

/// The proposer has checked the key, but the log is not trusted.
pub(crate) fn check_put_key(put: &Put) -> Result<(), Rejection> {
    if put.key.is_empty() { Err(Rejection::EmptyKey) } else { Ok(()) }
}

pub(crate) fn check_put_lease(shared: &Shared, put: &Put) -> Result<(), Rejection> {
    if put.lease != LeaseId(0) && !shared.read().leases.contains(put.lease) {
        return Err(Rejection::LeaseNotFound);
    }
    Ok(())
}

pub(crate) fn check_put_ignores(reader: &Reader<'_>, put: &Put) -> Result<(), Rejection> {
    if !put.ignore_value && !put.ignore_lease {
        return Ok(());
    }
    let change = reader.key(&put.key).ok_or(Rejection::KeyNotFound)?.version.change();
    match reader.shared.read().lost.get(change) {
        Some(stub) if put.ignore_value => Err(Rejection::Lost(stub.lost())),
        _ => Ok(()),
    }
}
