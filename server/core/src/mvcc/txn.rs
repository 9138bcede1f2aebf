//! Transactions: compare, choose, check, and only then execute.
//!
//! All comparisons, nested ones too, are evaluated before anything is written. Then the chosen path is checked, and an
//! operation that passes is never refused later. So a transaction runs completely or not at all.

mod overlap;

use std::cmp::Ordering;
use std::ops::ControlFlow;

pub use self::overlap::check_overlap;
use super::history::ReadError;
use super::index::LiveKey;
use super::range::{Count, Reader};
use super::write::{Writing, check_put_ignores, check_put_key, check_put_lease};
use crate::command::{Compare, CompareOperator, CompareTarget, RangeQuery, Txn, TxnOp};
use crate::ids::{LeaseId, Revision};
use crate::mutants::{Mutant, active};
use crate::outcome::{Fatal, OpAnswer, RangeAnswer, Rejection, TxnAnswer};

/// The branches that a transaction runs, nested ones included.
#[derive(Debug)]
pub(crate) struct Path {
    succeeded: bool,
    /// Paths of the nested transactions of the chosen branch, in order.
    nested: Vec<Self>,
}

impl Path {
    /// The operations that run.
    pub(crate) fn branch<'t>(&self, txn: &'t Txn) -> &'t [TxnOp] {
        if self.succeeded { &txn.success } else { &txn.failure }
    }
}

/// Evaluates all comparisons against the state before the transaction.
pub(crate) fn decide(reader: &Reader<'_>, txn: &Txn) -> Result<Path, ReadError> {
    let mut path = Path { succeeded: true, nested: Vec::new() };
    for compare in &txn.compares {
        if !holds(reader, compare)? {
            path.succeeded = false;
            break;
        }
    }
    for op in path.branch(txn) {
        if let TxnOp::Txn(inner) = op {
            path.nested.push(decide(reader, inner)?);
        }
    }
    Ok(path)
}

/// Checks the chosen path before any of it is executed. Clients see the first error, so the order is etcd's: first all
/// puts, wherever they are, then all reads.
pub(crate) fn check(reader: &Reader<'_>, txn: &Txn, path: &Path) -> Result<(), Rejection> {
    each_op(txn, path, &mut |op| match op {
        TxnOp::Put(put) => {
            check_put_key(put)?;
            // Within a transaction, etcd 3.6 checks ignore_* before the lease.
            check_put_ignores(reader, put)?;
            check_put_lease(reader.shared, put)
        }
        _ => Ok(()),
    })?;
    each_op(txn, path, &mut |op| match op {
        TxnOp::Range(query) => check_revision(reader, query.revision),
        _ => Ok(()),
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

/// Visits the operations of the chosen path in order, including those of nested transactions.
fn each_op(
    txn: &Txn,
    path: &Path,
    visit: &mut dyn FnMut(&TxnOp) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let mut nested = path.nested.iter();
    for op in path.branch(txn) {
        match op {
            TxnOp::Txn(inner) => {
                let path = nested.next().expect("a path has one part for each nested transaction");
                each_op(inner, path, visit)?;
            }
            op => visit(op)?,
        }
    }
    Ok(())
}

/// Executes the chosen path, which has been checked.
pub(crate) fn execute(
    writing: &mut Writing<'_>,
    txn: &Txn,
    path: &Path,
) -> Result<TxnAnswer, Fatal> {
    let mut nested = path.nested.iter();
    let mut responses = Vec::new();
    for op in path.branch(txn) {
        if active(Mutant::TxnTornApart) {
            writing.begin = writing.revision();
        }
        let response = match op {
            TxnOp::Range(query) => {
                let answer = range(writing, query)?;
                OpAnswer::Range(answer, writing.revision())
            }
            TxnOp::Put(put) => {
                let answer = writing.put(put)?;
                OpAnswer::Put(answer, writing.revision())
            }
            TxnOp::DeleteRange(delete) => {
                let answer = writing.delete_range(delete)?;
                OpAnswer::DeleteRange(answer, writing.revision())
            }
            TxnOp::Txn(inner) => {
                let path = nested.next().expect("a path has one part for each nested transaction");
                OpAnswer::Txn(execute(writing, inner, path)?)
            }
        };
        responses.push(response);
    }
    // A nested answer's header is empty, as in etcd; the caller sets the revision of the outermost one.
    Ok(TxnAnswer { succeeded: path.succeeded, responses, revision: Revision(0) })
}

fn range(writing: &Writing<'_>, query: &RangeQuery) -> Result<RangeAnswer, Fatal> {
    if !writing.want_response {
        return Ok(RangeAnswer::default());
    }
    let answer = writing.reader().range(query, Count::Range).map_err(ReadError::into_fatal)?;
    answer
        .map_err(|rejection| Fatal::Invariant(format!("a checked range was refused: {rejection}")))
}

/// Executes a transaction that only reads.
pub(crate) fn read(
    reader: &Reader<'_>,
    txn: &Txn,
    path: &Path,
) -> Result<Result<TxnAnswer, Rejection>, ReadError> {
    let mut nested = path.nested.iter();
    let mut responses = Vec::new();
    for op in path.branch(txn) {
        match op {
            TxnOp::Range(query) => match reader.range(query, Count::Range)? {
                Ok(answer) => responses.push(OpAnswer::Range(answer, reader.revision)),
                Err(rejection) => return Ok(Err(rejection)),
            },
            TxnOp::Txn(inner) => {
                let path = nested.next().expect("a path has one part for each nested transaction");
                match read(reader, inner, path)? {
                    Ok(answer) => responses.push(OpAnswer::Txn(answer)),
                    Err(rejection) => return Ok(Err(rejection)),
                }
            }
            TxnOp::Put(_) | TxnOp::DeleteRange(_) => {
                let broken = "a transaction that writes was asked of a View";
                return Err(Fatal::Invariant(broken.into()).into());
            }
        }
    }
    Ok(Ok(TxnAnswer { succeeded: path.succeeded, responses, revision: Revision(0) }))
}

/// Whether any branch, nested ones included, contains a put. Without free space such a transaction is refused.
pub(crate) fn may_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        TxnOp::Put(_) => true,
        TxnOp::Txn(inner) => may_put(inner),
        TxnOp::Range(_) | TxnOp::DeleteRange(_) => false,
    })
}

/// Whether a comparison holds for every key of its range.
fn holds(reader: &Reader<'_>, compare: &Compare) -> Result<bool, ReadError> {
    let mut any = false;
    let mut all = true;
    reader.pages(&compare.range, |page| {
        for found in page {
            any = true;
            if !matches(compare.operator, order(reader, &compare.target, &found)?) {
                all = false;
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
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
        CompareTarget::Create(given) => reader.numbers(found)?.create_revision.0.cmp(given),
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
