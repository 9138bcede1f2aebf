//! Range: selects keys at a revision, then filters, sorts and cuts them.
//!
//! The index knows the size of every record. So keys are selected first, and an answer that is too large is known
//! before any of its values is read.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::index::{LiveKey, Moment};
use super::read::{Reader, Step, key_value};
use super::record::Record;
use crate::command::{RangeQuery, RevisionFilter, SortOrder, SortTarget};
use crate::ids::Revision;
use crate::limits::{ANSWER_KEY_BYTES, BLOCK_BYTES_MAX};
use crate::meter::Meter;
use crate::outcome::{RangeAnswer, ReadError, Rejection};
use crate::range::KeyRange;

/// Whether [`RangeAnswer::count`] must be exact, which can mean visiting every key of the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    /// Count all keys of the range.
    Range,
    /// Count only the keys that are visited anyway.
    Visited,
}

/// The keys of an answer, in its order. Records never change, so they can be read later.
#[derive(Debug, Default)]
pub(crate) struct Selected {
    pub(crate) found: Vec<LiveKey>,
    pub(crate) keys_only: bool,
    pub(crate) more: bool,
    pub(crate) count: i64,
}

/// The memory that each key of an answer takes: a fixed part, and copies of its bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Price {
    pub(crate) fixed: u64,
    pub(crate) copies: u64,
}

impl Price {
    /// Of an answer that is decoded, and then encoded as one message.
    pub(crate) const DECODED: Self = Self { fixed: ANSWER_KEY_BYTES, copies: 2 };

    fn of_bytes(self, found: &LiveKey, query: &RangeQuery) -> u64 {
        self.copies * if query.keys_only { found.key.len() as u64 } else { found.version.bytes() }
    }
}

/// A key that may be part of a sorted answer.
struct Candidate {
    found: LiveKey,
    /// What it is sorted by, once that was read. Keys with equal fields stay in key order.
    field: Option<Field>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    Key(Arc<[u8]>),
    Number(i64),
    Value(Box<[u8]>),
}

impl Reader<'_> {
    /// Answers a Range.
    pub(crate) fn range(
        &self,
        query: &RangeQuery,
        count: Count,
    ) -> Result<Result<RangeAnswer, Rejection>, ReadError> {
        match self.resolve(query.revision) {
            Ok(at) => {
                Ok(Ok(self.fetch(&self.select(query, at.into(), count, Price::DECODED)?)?))
            }
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// Selects the keys of an answer, and counts the memory that it will take.
    pub(crate) fn select(
        &self,
        query: &RangeQuery,
        at: Moment,
        count: Count,
        price: Price,
    ) -> Result<Selected, ReadError> {
        if !is_in_key_order(query) {
            return self.select_sorted(query, at, count, price);
        }
        let mut found = Vec::new();
        let (more, count) = self.in_key_order(query, at, count, |key| {
            self.charge(Meter::hold, price.fixed + price.of_bytes(&key, query))?;
            found.push(key);
            Ok(())
        })?;
        Ok(Selected { found, keys_only: query.keys_only, more, count })
    }

    /// Visits the keys of an answer that [`is_in_key_order`]. Returns whether the limit cut off more, and the count.
    pub(crate) fn in_key_order(
        &self,
        query: &RangeQuery,
        at: Moment,
        count: Count,
        mut visit: impl FnMut(LiveKey) -> Result<(), ReadError>,
    ) -> Result<(bool, i64), ReadError> {
        let (mut left, mut more) = (limit(query), false);
        let count = self.matching(query, at, count, |found| {
            let Some(rest) = left.checked_sub(1) else {
                more = true;
                return Ok(ControlFlow::Break(()));
            };
            left = rest;
            visit(found).map(ControlFlow::Continue)
        })?;
        Ok((more, count))
    }

    /// Keeps at most twice as many keys as the limit, however many the range has.
    fn select_sorted(
        &self,
        query: &RangeQuery,
        at: Moment,
        count: Count,
        price: Price,
    ) -> Result<Selected, ReadError> {
        let limit = limit(query);
        // With a sort target alone, etcd sorts only the first keys, one more than the limit, and so does kvd.
        let first_only =
            query.sort_order == SortOrder::None && query.filter == RevisionFilter::default();
        let (mut candidates, mut seen) = (Vec::new(), 0);
        let count = self.matching(query, at, count, |found| {
            if seen < limit {
                self.charge(Meter::hold, price.fixed)?;
            }
            seen += 1;
            candidates.push(Candidate { found, field: None });
            self.charge(Meter::sort, size_of_val(candidates.as_slice()) as u64)?;
            if candidates.len() / 2 >= limit {
                self.sort(&mut candidates, query)?;
            }
            let is_last = first_only && seen > limit;
            Ok(if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let more = seen > limit;
        // If all keys are part of the answer, its size is known before their values are read for sorting.
        let hold = |all: &[Candidate]| {
            self.charge(Meter::hold, all.iter().map(|it| price.of_bytes(&it.found, query)).sum())
        };
        if more {
            self.sort(&mut candidates, query)?;
            hold(&candidates)?;
        } else {
            hold(&candidates)?;
            self.sort(&mut candidates, query)?;
        }
        let mut found: Vec<_> = candidates.into_iter().map(|candidate| candidate.found).collect();
        found.shrink_to_fit();
        Ok(Selected { found, keys_only: query.keys_only, more, count })
    }

    /// Sorts, and cuts to the limit.
    fn sort(&self, candidates: &mut Vec<Candidate>, query: &RangeQuery) -> Result<(), ReadError> {
        if query.sort_target == SortTarget::Value {
            let values: u64 = candidates.iter().map(|it| it.found.version.bytes()).sum();
            self.charge(Meter::sort, size_of_val(candidates.as_slice()) as u64 + values)?;
        }
        for Candidate { found, field } in candidates.iter_mut() {
            if field.is_none() {
                *field = Some(match query.sort_target {
                    SortTarget::Key => Field::Key(Arc::clone(&found.key)),
                    SortTarget::Version => Field::Number(self.numbers(found)?.version),
                    SortTarget::Create => Field::Number(self.numbers(found)?.create.0),
                    SortTarget::Mod => Field::Number(found.version.main().0),
                    SortTarget::Value => Field::Value(self.value(found)?.value[..].into()),
                });
            }
        }
        candidates.sort_by(|a, b| match query.sort_order {
            SortOrder::None | SortOrder::Ascend => a.field.cmp(&b.field),
            SortOrder::Descend => b.field.cmp(&a.field),
        });
        candidates.truncate(limit(query));
        Ok(())
    }

    /// Visits the keys that pass the query's filter, until `visit` stops it, and returns the number of keys in the
    /// range. If the index knows that number, the remaining keys are not visited to count them.
    fn matching(
        &self,
        query: &RangeQuery,
        at: Moment,
        count: Count,
        mut visit: impl FnMut(LiveKey) -> Step,
    ) -> Result<i64, ReadError> {
        let is_whole = query.limit.is_none() && !query.count_only;
        let known = match (count, &query.range) {
            // Finding the key already counts it.
            (Count::Visited, _) | (_, KeyRange::Key(_)) => None,
            // So does a visit of all keys.
            (Count::Range, _) if is_whole && !self.shared.read().index.is_newest(at) => None,
            (Count::Range, range) => Some(self.count(range, at)?),
        };
        if is_whole {
            self.charge(Meter::expect, known.unwrap_or(0))?;
        }
        let counts_all = known.is_none() && count == Count::Range;
        let (mut visited, mut wants_more) = (0_u64, !query.count_only);
        if wants_more || known.is_none() {
            self.walk(&query.range, at, None, |found| {
                visited += 1;
                if wants_more && self.passes(&found, &query.filter)? {
                    wants_more = visit(found)?.is_continue();
                }
                let goes_on = wants_more || counts_all || query.count_only;
                Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
        }
        Ok(known.unwrap_or(visited).cast_signed())
    }

    fn count(&self, range: &KeyRange, at: Moment) -> Result<u64, ReadError> {
        let (mut live, mut after) = (0, None);
        loop {
            let step = self.shared.read().index.live_count(range, after.as_deref(), at);
            (live, after) = (live + step.live, step.after);
            if after.is_none() {
                return Ok(live);
            }
            self.looked_at(step.visited)?;
        }
    }

    /// Whether a key passes a filter.
    pub(crate) fn passes(
        &self,
        found: &LiveKey,
        filter: &RevisionFilter,
    ) -> Result<bool, ReadError> {
        let within = |revision: Revision, min, max| {
            (min == 0 || revision.0 >= min) && (max == 0 || revision.0 <= max)
        };
        let (min, max) = (filter.min_create, filter.max_create);
        Ok(within(found.version.main(), filter.min_mod, filter.max_mod)
            && ((min, max) == (0, 0) || within(self.numbers(found)?.create, min, max)))
    }

    /// Reads the selected keys.
    pub(crate) fn fetch(&self, selected: &Selected) -> Result<RangeAnswer, ReadError> {
        let mut kvs = Vec::with_capacity(selected.found.len());
        if selected.keys_only {
            for found in &selected.found {
                kvs.push(self.without_value(found)?);
            }
        } else {
            self.records(&selected.found, &mut |record| {
                // A slice of a small record would keep its whole block in memory.
                let bytes = match record.bytes.len() < BLOCK_BYTES_MAX {
                    true => Bytes::copy_from_slice(&record.bytes),
                    false => record.bytes.clone(),
                };
                kvs.push(key_value(&Record { bytes, ..*record })?);
                Ok(())
            })?;
        }
        Ok(RangeAnswer { kvs, more: selected.more, count: selected.count })
    }
}

/// Whether the answer has its keys in the order of the index.
pub(crate) fn is_in_key_order(query: &RangeQuery) -> bool {
    query.sort_target == SortTarget::Key && query.sort_order != SortOrder::Descend
}

fn limit(query: &RangeQuery) -> usize {
    let limit = query.limit.filter(|limit| *limit > 0);
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}
