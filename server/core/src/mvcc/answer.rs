//! Builds the answers of operations, apart from what they change.
//!
//! An answer depends only on the keys right before its operation. These are selected then, by the index, and read once
//! all operations have run. So an answer that no client wants costs no read of a value. Neither does a large one: the
//! client's member builds that [from history](crate::view::View::written_answer).

use std::borrow::Cow;

use super::range::{Count, Price, Selected};
use super::read::Reader;
use crate::command::{DeleteRange, Put, RangeQuery};
use crate::ids::Revision;
use crate::limits::ANSWER_OP_BYTES;
use crate::meter::Meter;
use crate::outcome::{DeleteAnswer, Fatal, OpAnswer, PutAnswer, ReadError};
use crate::range::KeyRange;

/// An operation that runs, alone or in a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op<'a> {
    Range(&'a RangeQuery),
    Put(&'a Put),
    DeleteRange(&'a DeleteRange),
}

/// What an operation did.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effect {
    /// The revision after it.
    pub(crate) revision: Revision,
    pub(crate) deleted: i64,
}

impl<'a> Op<'a> {
    /// The keys that its answer contains.
    pub(crate) fn query(self) -> Option<Cow<'a, RangeQuery>> {
        let range = match self {
            Self::Range(query) => return Some(Cow::Borrowed(query)),
            Self::Put(put) => put.prev_kv.then(|| KeyRange::Key(put.key.clone()))?,
            Self::DeleteRange(delete) => delete.prev_kv.then(|| delete.range.clone())?,
        };
        Some(Cow::Owned(RangeQuery::latest(range)))
    }
}

/// Reads, and drops, the values that the operations copy, or those of their answers, as they are before any of them.
pub(crate) fn read_ahead(
    reader: &Reader<'_>,
    ops: &[Op<'_>],
    of_answers: bool,
) -> Result<(), ReadError> {
    for op in ops {
        let query = match op {
            _ if of_answers => op.query(),
            Op::Put(put) if put.ignore_value => {
                Some(Cow::Owned(RangeQuery::latest(KeyRange::Key(put.key.clone()))))
            }
            _ => None,
        };
        if let Some(query) = query {
            drop(reader.range(&query, Count::Visited)?);
        }
    }
    Ok(())
}

/// The keys for the answers of the operations so far.
#[derive(Debug, Default)]
pub(crate) struct Answers(Vec<Selected>);

impl Answers {
    /// Selects the keys for the answer of the next operation, which was checked and has not run yet.
    pub(crate) fn select(&mut self, reader: &Reader<'_>, op: Op<'_>) -> Result<(), ReadError> {
        reader.charge(Meter::hold, ANSWER_OP_BYTES)?;
        let Some(query) = op.query() else {
            self.0.push(Selected::default());
            return Ok(());
        };
        let at = reader.resolve(query.revision).map_err(|rejection| {
            Fatal::Invariant(format!("a checked range was refused: {rejection}"))
        })?;
        let selected = reader.select(&query, at.into(), Count::Range, Price::DECODED)?;
        if !selected.keys_only {
            reader.check_kept(&selected.found)?;
        }
        self.0.push(selected);
        Ok(())
    }

    /// Reads the selected keys, and returns one answer for each operation.
    pub(crate) fn read(
        self,
        reader: &Reader<'_>,
        ops: &[Op<'_>],
        effects: impl IntoIterator<Item = Effect>,
    ) -> Result<Vec<OpAnswer>, ReadError> {
        let all = self.0.into_iter().zip(ops).zip(effects);
        all.map(|((selected, op), Effect { revision, deleted })| {
            let mut read = reader.fetch(&selected)?;
            Ok(match op {
                Op::Range(_) => OpAnswer::Range(read, revision),
                Op::Put(_) => OpAnswer::Put(PutAnswer { prev_kv: read.kvs.pop() }, revision),
                Op::DeleteRange(_) => {
                    OpAnswer::DeleteRange(DeleteAnswer { deleted, prev_kvs: read.kvs }, revision)
                }
            })
        })
        .collect()
    }
}
