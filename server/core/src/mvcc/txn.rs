//! Transactions: compare, choose, check, and only then execute.
//!
//! All comparisons, nested ones too, are evaluated before anything is written. Then the chosen path is checked, and an
//! operation that passes is never refused later. So a transaction runs completely or not at all.

mod overlap;

use std::cmp::Ordering;
use std::ops::ControlFlow;

pub use self::overlap::check_overlap;
use super::answer::Op;
use super::index::LiveKey;
use super::read::Reader;
use super::write::{check_put_ignores, check_put_key, check_put_lease};
use crate::command::{Compare, CompareOperator, CompareTarget, Txn, TxnOp};
use crate::ids::{LeaseId, Revision};
use crate::meter::Meter;
use crate::outcome::{OpAnswer, ReadError, Rejection, TxnAnswer};

/// What a transaction will do.
#[derive(Debug)]
pub(crate) struct Plan<'t> {
    /// The operations that run, in order, including those of nested transactions.
    pub(crate) ops: Vec<Op<'t>>,
    /// The number of comparisons that were evaluated.
    pub(crate) compares: u64,
    path: Path,
}

/// The branch that a transaction runs.
#[derive(Debug)]
struct Path {
    succeeded: bool,
    /// One for each operation of the branch; a nested transaction has a path of its own.
    parts: Vec<Option<Self>>,
}

impl Plan<'_> {
    /// Arranges the answers of the operations as the transaction is nested.
    pub(crate) fn answer(&self, answers: Vec<OpAnswer>, revision: Revision) -> TxnAnswer {
        TxnAnswer { revision, ..self.path.answer(&mut answers.into_iter()) }
    }
}

impl Path {
    fn answer(&self, answers: &mut impl Iterator<Item = OpAnswer>) -> TxnAnswer {
        let responses = self.parts.iter().filter_map(|part| match part {
            Some(nested) => Some(OpAnswer::Txn(nested.answer(answers))),
            None => answers.next(),
        });
        // A nested answer's header is empty, as in etcd.
        TxnAnswer {
            succeeded: self.succeeded,
            responses: responses.collect(),
            revision: Revision(0),
        }
    }
}

/// Evaluates all comparisons against the state before the transaction, and checks the chosen operations. The reader's
/// meter counts all work that the transaction's changes depend on.
pub(crate) fn plan<'t>(
    reader: &Reader<'_>,
    txn: &'t Txn,
) -> Result<Result<Plan<'t>, Rejection>, ReadError> {
    let plan = choose(reader, txn)?;
    if let Err(rejection) = check(reader, &plan.ops) {
        return Ok(Err(rejection));
    }
    for op in &plan.ops {
        // Such a put has a few bytes in the request, and copies a whole value.
        if let Op::Put(put) = op
            && put.ignore_value
            && let Some(found) = reader.key(&put.key)
        {
            reader.charge(Meter::work, found.version.bytes())?;
        }
    }
    Ok(Ok(plan))
}

/// Only evaluates the comparisons. Unlike the checks, they give the same result later, because they ignore leases.
pub(crate) fn choose<'t>(reader: &Reader<'_>, txn: &'t Txn) -> Result<Plan<'t>, ReadError> {
    let (mut ops, mut compares) = (Vec::new(), 0);
    let path = decide(reader, txn, &mut ops, &mut compares)?;
    Ok(Plan { ops, compares, path })
}

fn decide<'t>(
    reader: &Reader<'_>,
    txn: &'t Txn,
    ops: &mut Vec<Op<'t>>,
    compares: &mut u64,
) -> Result<Path, ReadError> {
    let mut path = Path { succeeded: true, parts: Vec::new() };
    for compare in &txn.compares {
        *compares += 1;
        if !holds(reader, compare)? {
            path.succeeded = false;
            break;
        }
    }
    for op in if path.succeeded { &txn.success } else { &txn.failure } {
        let mut nested = None;
        match op {
            TxnOp::Range(query) => ops.push(Op::Range(query)),
            TxnOp::Put(put) => ops.push(Op::Put(put)),
            TxnOp::DeleteRange(delete) => ops.push(Op::DeleteRange(delete)),
            TxnOp::Txn(inner) => nested = Some(decide(reader, inner, ops, compares)?),
        }
        path.parts.push(nested);
    }
    Ok(path)
}

/// Checks the operations before any of them is executed. Clients see the first error, so the order is etcd's: first all
/// puts, wherever they are, then all reads.
fn check(reader: &Reader<'_>, ops: &[Op<'_>]) -> Result<(), Rejection> {
    for op in ops {
        if let Op::Put(put) = op {
            check_put_key(put)?;
            // Within a transaction, etcd 3.6 checks ignore_* before the lease.
            check_put_ignores(reader, put)?;
            check_put_lease(reader.shared, put)?;
        }
    }
    ops.iter().try_for_each(|op| match op {
        Op::Range(query) => check_revision(reader, query.revision),
        Op::Put(_) | Op::DeleteRange(_) => Ok(()),
    })
}

/// Checks a read's revision. In a plain read a negative revision means the latest, but within a transaction it is
/// compared like any other: it is compacted if it is below the mark, which is -1 if the store was never compacted.
fn check_revision(reader: &Reader<'_>, revision: Option<Revision>) -> Result<(), Rejection> {
    let first = reader.compacted.unwrap_or(Revision(-1));
    if revision.is_some_and(|revision| revision.0 < 0 && revision < first) {
        return Err(Rejection::Compacted);
    }
    reader.resolve(revision).map(|_| ())
}

/// Whether a comparison holds for every key of its range.
fn holds(reader: &Reader<'_>, compare: &Compare) -> Result<bool, ReadError> {
    let mut any = false;
    let mut all = true;
    reader.walk(&compare.range, reader.revision, None, |found| {
        any = true;
        all = matches(compare.operator, order(reader, &compare.target, &found)?);
        Ok(if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    if any {
        return Ok(all);
    }
    Ok(match compare.target {
        // If the key doesn't exist, no comparison of its value holds, not even "not equal".
        CompareTarget::Value(_) => false,
        CompareTarget::Version(given)
        | CompareTarget::Create(given)
        | CompareTarget::Mod(given)
        | CompareTarget::Lease(given) => matches(compare.operator, 0.cmp(&given)),
        CompareTarget::Unknown => matches(compare.operator, Ordering::Equal),
    })
}

/// The order of the stored value relative to the given one.
fn order(
    reader: &Reader<'_>,
    target: &CompareTarget,
    found: &LiveKey,
) -> Result<Ordering, ReadError> {
    Ok(match target {
        CompareTarget::Version(given) => reader.numbers(found)?.version.cmp(given),
        CompareTarget::Create(given) => reader.numbers(found)?.create.0.cmp(given),
        CompareTarget::Mod(given) => found.version.main().0.cmp(given),
        CompareTarget::Value(given) => reader.value(found)?.value.cmp(given),
        CompareTarget::Lease(given) => reader.numbers(found)?.lease.cmp(&LeaseId(*given)),
        CompareTarget::Unknown => Ordering::Equal,
    })
}

fn matches(operator: CompareOperator, stored_to_given: Ordering) -> bool {
    match operator {
        CompareOperator::Equal => stored_to_given.is_eq(),
        CompareOperator::Greater => stored_to_given.is_gt(),
        CompareOperator::Less => stored_to_given.is_lt(),
        CompareOperator::NotEqual => stored_to_given.is_ne(),
        // etcd treats an undefined operator as true.
        CompareOperator::Unknown => true,
    }
}
