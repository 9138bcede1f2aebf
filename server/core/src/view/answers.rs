//! Encoded answers of transactions and of writes. Their keys are read while they are sent, like those of a range.
//!
//! History has all that a write has seen. So the applier builds only small answers, and the client's member builds a
//! large one afterwards: it evaluates the comparisons again, and reads each operation's keys as they were before it.

use std::sync::Arc;

use super::{Access, EncodedKvs, View, ViewParts};
use crate::command::{Command, RangeQuery, Txn};
use crate::ids::Revision;
use crate::limits::{ANSWER_BYTES_AHEAD, ANSWER_BYTES_MAX, ANSWER_KEY_BYTES, ANSWER_OP_BYTES};
use crate::meter::Meter;
use crate::mvcc::answer::Op;
use crate::mvcc::encoded::{Found, Tag, begin};
use crate::mvcc::index::Moment;
use crate::mvcc::read::Reader;
use crate::mvcc::txn;
use crate::outcome::{DeleteAnswer, Fatal, OpAnswer, PutAnswer, RangeAnswer, Rejection, Response};
use crate::view::QueryResult;

/// The answer of a put, a delete or a transaction, with its keys apart.
#[derive(Clone, Debug)]
pub struct EncodedAnswer {
    /// The answer without any key.
    pub outline: Response,
    /// The keys of each operation that ran, in order, including those of nested transactions.
    pub keys: Vec<EncodedKvs>,
    /// The store's revision after the operations.
    pub revision: Revision,
}

impl View {
    /// Executes a transaction without puts and deletes, which needs no log entry. The caller must not pass one with
    /// them.
    pub fn txn_encoded(&self, txn: &Txn, access: Access) -> QueryResult<EncodedAnswer> {
        let reader = self.reader(access);
        let plan = match txn::plan(&reader, txn)? {
            Ok(plan) => plan,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if !plan.ops.iter().all(|op| matches!(op, Op::Range(_))) {
            let broken = "a transaction that writes was asked of a View";
            return Err(Fatal::Invariant(broken.into()).into());
        }
        self.answer(&reader, &plan.ops, |all, revision| Response::Txn(plan.answer(all, revision)))
    }

    /// The answer of a write that this View includes, and that was applied when the store had the revision `before`.
    pub fn written_answer(
        &self,
        command: &Command,
        before: Revision,
        access: Access,
    ) -> QueryResult<EncodedAnswer> {
        let mut reader = self.reader(access);
        if Some(before) < self.compacted() {
            return Ok(Err(Rejection::Compacted));
        }
        reader.revision = before;
        match command {
            Command::Put(put) => self.answer(&reader, &[Op::Put(put)], Response::of_single),
            Command::DeleteRange(delete) => {
                self.answer(&reader, &[Op::DeleteRange(delete)], Response::of_single)
            }
            Command::Txn(txn) => {
                let plan = txn::choose(&reader, txn)?;
                let respond = |all, revision| Response::Txn(plan.answer(all, revision));
                self.answer(&reader, &plan.ops, respond)
            }
            _ => Ok(Err(Rejection::AnswerTooLarge)),
        }
    }

    /// This View with the history that an earlier one keeps from being compacted.
    #[must_use]
    pub fn with_history_of(&self, earlier: &Self) -> Self {
        if !Arc::ptr_eq(&self.parts.shared, &earlier.parts.shared) {
            return self.clone();
        }
        let mark = Arc::clone(&earlier.parts.mark);
        Self::of(Arc::new(ViewParts { mark, ..ViewParts::clone(&self.parts) }))
    }

    /// Answers operations that began at the reader's revision.
    fn answer(
        &self,
        reader: &Reader<'_>,
        ops: &[Op<'_>],
        respond: impl FnOnce(Vec<OpAnswer>, Revision) -> Response,
    ) -> QueryResult<EncodedAnswer> {
        let (mut answers, mut keys) = (Vec::new(), Vec::new());
        let (mut now, mut changes, mut bytes) = (Moment::from(reader.revision), 0_u32, 0);
        for &op in ops {
            reader.charge(Meter::hold, ANSWER_OP_BYTES + ANSWER_KEY_BYTES)?;
            let query = match (op.query(), op) {
                (Some(query), _) => Some(query.into_owned()),
                (None, Op::DeleteRange(delete)) => Some(RangeQuery {
                    count_only: true,
                    ..RangeQuery::latest(delete.range.clone())
                }),
                (None, _) => None,
            };
            let whole_max = ANSWER_BYTES_AHEAD.saturating_sub(bytes);
            let (kvs, more, count) = match &query {
                Some(query) => match reader.range_encoded(query, now, Tag::of(op), whole_max)? {
                    Ok(Found { kvs, bytes: own, more, count }) => {
                        bytes += own;
                        (EncodedKvs::new(self, query, kvs), more, count)
                    }
                    Err(rejection) => return Ok(Err(rejection)),
                },
                None => (EncodedKvs::Whole(begin(0)), false, 0),
            };
            if bytes > ANSWER_BYTES_MAX {
                return Ok(Err(Rejection::AnswerTooLarge));
            }
            changes = changes.saturating_add(match op {
                Op::Range(_) => 0,
                Op::Put(_) => 1,
                Op::DeleteRange(_) => u32::try_from(count).unwrap_or(u32::MAX),
            });
            if changes > 0 {
                now = Moment { revision: reader.revision.next(), changes };
            }
            answers.push(match op {
                Op::Range(_) => {
                    OpAnswer::Range(RangeAnswer { kvs: Vec::new(), more, count }, now.revision)
                }
                Op::Put(_) => OpAnswer::Put(PutAnswer::default(), now.revision),
                Op::DeleteRange(_) => OpAnswer::DeleteRange(
                    DeleteAnswer { deleted: count, prev_kvs: Vec::new() },
                    now.revision,
                ),
            });
            keys.push(kvs);
        }
        let revision = now.revision;
        Ok(Ok(EncodedAnswer { outline: respond(answers, revision), keys, revision }))
    }
}

#[cfg(feature = "testing")]
impl EncodedAnswer {
    /// Testing only: reads all keys, and puts them into the answer.
    pub fn decoded(self) -> Result<Response, super::ReadError> {
        use crate::codec::wire::Reader as Wire;
        use crate::event::KeyValue;
        use crate::mvcc::record::read_wire;

        fn fill(ops: &mut [OpAnswer], keys: &mut impl Iterator<Item = Vec<KeyValue>>) {
            for op in ops {
                match op {
                    OpAnswer::Range(it, _) => it.kvs = keys.next().unwrap_or_default(),
                    OpAnswer::Put(it, _) => it.prev_kv = keys.next().unwrap_or_default().pop(),
                    OpAnswer::DeleteRange(it, _) => it.prev_kvs = keys.next().unwrap_or_default(),
                    OpAnswer::Txn(nested) => fill(&mut nested.responses, keys),
                }
            }
        }

        let mut all = Vec::new();
        for kvs in self.keys {
            let mut bytes = Vec::new();
            match kvs {
                EncodedKvs::Whole(whole) => bytes.extend_from_slice(&whole[EncodedKvs::ROOM..]),
                EncodedKvs::InPieces(mut pieces) => {
                    while let Some(piece) = pieces.next_piece(1 << 16)? {
                        bytes.extend(piece);
                    }
                }
            }
            let (mut input, mut kvs) = (Wire::new(bytes::Bytes::from(bytes)), Vec::new());
            while input.u8().is_ok() {
                let kv = input.bytes().and_then(|record| read_wire(&record));
                kvs.push(kv.map_err(|error| Fatal::Invariant(error.to_string()))?);
            }
            all.push(kvs);
        }
        let (mut answer, mut keys) = (self.outline, all.into_iter());
        match &mut answer {
            Response::Put(it) => it.prev_kv = keys.next().unwrap_or_default().pop(),
            Response::DeleteRange(it) => it.prev_kvs = keys.next().unwrap_or_default(),
            Response::Txn(it) => fill(&mut it.responses, &mut keys),
            _ => {}
        }
        Ok(answer)
    }
}

#[cfg(feature = "testing")]
impl View {
    /// Testing only: [`View::txn_encoded`] with its keys.
    pub fn txn(&self, txn: &Txn, access: Access) -> QueryResult<crate::outcome::TxnAnswer> {
        Ok(match self.txn_encoded(txn, access)? {
            Ok(answer) => match answer.decoded()? {
                Response::Txn(answer) => Ok(answer),
                other => unreachable!("a transaction was answered with {other:?}"),
            },
            Err(rejection) => Err(rejection),
        })
    }
}
