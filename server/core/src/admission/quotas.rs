//! Refuses a write that would take a quota beyond a limit, before any of its operations runs.
//!
//! A write is judged by its result. So a transaction can move a key within a quota whose keys are used up, and a write that
//! adds no key passes even if there are too many.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::command::Put;
use crate::event::KeyValue;
use crate::ids::QuotaId;
use crate::mvcc::answer::Op;
use crate::mvcc::index::LiveKey;
use crate::mvcc::read::Reader;
use crate::mvcc::record::wire_len;
use crate::outcome::{ReadError, Rejection};
use crate::quota::{Quotas, Tally};
use crate::range::{End, KeyRange};

/// Judges the operations of one revision. `writer` is the quota of their user.
pub(crate) fn check_quotas(
    reader: &Reader<'_>,
    quotas: &Quotas,
    writer: Option<QuotaId>,
    ops: &[Op<'_>],
) -> Result<Result<(), Rejection>, ReadError> {
    let Some(tally) = Tally::of(quotas, reader.revision.next(), writer) else { return Ok(Ok(())) };
    let (put, replaced, deleted) = Default::default();
    let mut trial = Trial { reader, tally, put, replaced, deleted };
    for op in ops {
        match op {
            Op::Put(put) if trial.tally.counts(&put.key) => trial.put(put)?,
            Op::DeleteRange(delete) if !delete.range.is_empty() => trial.delete(&delete.range),
            Op::Put(_) | Op::DeleteRange(_) | Op::Range(_) => {}
        }
    }
    let mut full = trial.tally.beyond_bytes();
    // Deletes free no bytes, and their keys can be many, so they are visited only if they can decide.
    if full.is_none() && trial.tally.beyond_keys().is_some() {
        trial.count_deleted()?;
        full = trial.tally.beyond_keys();
    }
    Ok(full.map_or(Ok(()), |id| Err(Rejection::QuotaFull(id))))
}

/// Follows the operations without writing.
struct Trial<'a> {
    reader: &'a Reader<'a>,
    tally: Tally<'a>,
    /// The keys that were put and not deleted since.
    put: BTreeMap<Bytes, Shape>,
    /// The keys whose stored versions a put has superseded.
    replaced: BTreeSet<Bytes>,
    deleted: Ranges,
}

/// A version without the content of its value.
struct Shape {
    kv: KeyValue,
    /// Bytes that the value takes in the record.
    value_bytes: u64,
}

impl Shape {
    fn of(reader: &Reader<'_>, found: &LiveKey) -> Result<Self, ReadError> {
        let kv = reader.without_value(found)?;
        Ok(Self { value_bytes: found.version.bytes().saturating_sub(wire_len(&kv) as u64), kv })
    }

    fn bytes(&self) -> u64 {
        wire_len(&self.kv) as u64 + self.value_bytes
    }
}

impl Trial<'_> {
    fn put(&mut self, put: &Put) -> Result<(), ReadError> {
        let before = match self.put.remove(&put.key) {
            None if !self.deleted.contains(&put.key) => {
                self.replaced.insert(put.key.clone());
                self.reader.key(&put.key).map(|found| Shape::of(self.reader, &found)).transpose()?
            }
            earlier => earlier,
        };
        let (before, revision) = (before.as_ref(), self.reader.revision.next());
        if let Some(before) = before {
            self.tally.supersede(&put.key, before.kv.mod_revision, before.bytes());
        }
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: before.map_or(revision, |it| it.kv.create_revision),
            mod_revision: revision,
            version: before.map_or(0, |it| it.kv.version) + 1,
            value: Bytes::new(),
            lease: match put.ignore_lease {
                true => before.map(|it| it.kv.lease).unwrap_or_default(),
                false => put.lease,
            },
        };
        let value_bytes = match before.filter(|_| put.ignore_value) {
            Some(before) => before.value_bytes,
            None => wire_len(&KeyValue { value: put.value.clone(), ..KeyValue::default() }) as u64,
        };
        let after = Shape { kv, value_bytes };
        self.tally.add(&put.key, after.bytes());
        self.put.insert(put.key.clone(), after);
        Ok(())
    }

    fn delete(&mut self, range: &KeyRange) {
        let from = self.put.range::<Bytes, _>(range.start()..).map(|(key, _)| key);
        let keys: Vec<Bytes> = from.take_while(|key| range.contains(key)).cloned().collect();
        for (key, shape) in keys.iter().filter_map(|key| self.put.remove_entry(key)) {
            self.tally.supersede(&key, shape.kv.mod_revision, shape.bytes());
        }
        self.deleted.add(range);
    }

    /// Counts the stored keys that are deleted, each once.
    fn count_deleted(&mut self) -> Result<(), ReadError> {
        for range in self.deleted.all() {
            self.reader.walk(&range, self.reader.revision, None, |found| {
                if !self.replaced.contains(&found.key[..]) {
                    self.tally.supersede(&found.key, found.version.main(), found.version.bytes());
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(())
    }
}

/// Ranges that do not overlap, by their starts.
#[derive(Default)]
struct Ranges(BTreeMap<Bytes, End>);

impl Ranges {
    fn contains(&self, key: &Bytes) -> bool {
        self.0.range::<Bytes, _>(..=key).next_back().is_some_and(|(_, end)| end.is_after(key))
    }

    /// Adds a range that is not empty.
    fn add(&mut self, range: &KeyRange) {
        let (mut start, mut end) = (range.start().clone(), End::of(range));
        while let Some((other_start, other_end)) = self.last_before(&end)
            && other_end.is_after(&start)
        {
            self.0.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.0.insert(start, end);
    }

    fn last_before(&self, end: &End) -> Option<(Bytes, End)> {
        let end = match end {
            End::At(key) => Bound::Excluded(key),
            End::Open => Bound::Unbounded,
        };
        let (start, end) = self.0.range::<Bytes, _>((Bound::Unbounded, end)).next_back()?;
        Some((start.clone(), end.clone()))
    }

    fn all(&self) -> impl Iterator<Item = KeyRange> {
        self.0.iter().map(|(start, end)| match end {
            End::At(end) => KeyRange::Between { start: start.clone(), end: end.clone() },
            End::Open => KeyRange::From(start.clone()),
        })
    }
}
