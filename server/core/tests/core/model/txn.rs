//! Transactions, implemented from etcd's rules.

use std::cmp::Ordering;

use bytes::Bytes;
use kvd_core::command::{Compare, CompareOperator, CompareTarget, Txn, TxnOp};
use kvd_core::event::KeyValue;
use kvd_core::ids::Revision;
use kvd_core::outcome::OpAnswer;
use kvd_core::range::KeyRange;

use super::expect::{OpExpect, RangeExpect, TxnExpect};
use super::store::{Keys, Model, Refusal, Work, check_kept, within};

impl Model {
    /// Compares, checks the chosen path, then runs it: completely or not at all.
    pub(crate) fn txn(&self, txn: &Txn, work: &mut Work) -> Result<TxnExpect, Refusal> {
        let mut refusal = Refusal::new();
        self.check(txn, &mut refusal);
        if !refusal.is_empty() {
            return Err(refusal);
        }
        let answer = self.run(txn, work);
        // The answer states the revision before the transaction, plus one if it changed a key.
        Ok(TxnExpect { revision: work.header(), ..answer })
    }

    /// Checks everything on the chosen path against the state before the transaction, before anything runs.
    fn check(&self, txn: &Txn, refusal: &mut Refusal) {
        for op in chosen(txn, self.latest()).1 {
            let checked = match op {
                TxnOp::Range(query) => {
                    query.revision.map_or(Ok(()), |at| self.at(at.0).map(|_| ()))
                }
                // Within a transaction, etcd checks `ignore_value` and `ignore_lease` before the lease.
                TxnOp::Put(put) => {
                    check_kept(put, self.latest()).and_then(|()| self.check_lease(put))
                }
                TxnOp::DeleteRange(_) => Ok(()),
                TxnOp::Txn(nested) => {
                    self.check(nested, refusal);
                    Ok(())
                }
            };
            refusal.extend(checked.err());
        }
    }

    fn run(&self, txn: &Txn, work: &mut Work) -> TxnExpect {
        let (succeeded, ops) = chosen(txn, self.latest());
        let responses = ops.iter().map(|op| self.run_op(op, work)).collect();
        // A nested answer has an empty header.
        TxnExpect { succeeded, responses, revision: Revision(0) }
    }

    fn run_op(&self, op: &TxnOp, work: &mut Work) -> OpExpect {
        match op {
            TxnOp::Range(query) => {
                // A read of the latest revision sees the transaction's own writes; a read at the revision before it
                // doesn't.
                let keys = match query.revision {
                    Some(revision) => self.at(revision.0).unwrap(),
                    None => &work.keys,
                };
                OpExpect::Range(RangeExpect::new(keys, query), work.header())
            }
            TxnOp::Put(put) => {
                let answer = work.put(put);
                OpExpect::Plain(OpAnswer::Put(answer, work.header()))
            }
            TxnOp::DeleteRange(delete) => {
                let answer = work.delete(delete);
                OpExpect::Plain(OpAnswer::DeleteRange(answer, work.header()))
            }
            TxnOp::Txn(nested) => OpExpect::Txn(self.run(nested, work)),
        }
    }
}

/// The branch that the comparisons choose. All of them, nested ones too, look at the keys before the transaction.
pub(crate) fn chosen<'a>(txn: &'a Txn, keys: &Keys) -> (bool, &'a [TxnOp]) {
    let succeeded = txn.compares.iter().all(|compare| holds(compare, keys));
    (succeeded, if succeeded { &txn.success } else { &txn.failure })
}

/// Whether a comparison holds for every key of its range. A missing key's numbers count as 0, and no comparison of its
/// value holds. An undefined operator holds; an undefined target compares as equal.
fn holds(compare: &Compare, keys: &Keys) -> bool {
    let mut found: Vec<KeyValue> = keys.values().map(|live| live.kv.clone()).collect();
    found.retain(|kv| within(&compare.range, &kv.key));
    if found.is_empty() {
        if matches!(compare.target, CompareTarget::Value(_)) {
            return false;
        }
        found.push(KeyValue::default());
    }
    found.iter().all(|kv| {
        let order = match &compare.target {
            CompareTarget::Version(given) => kv.version.cmp(given),
            CompareTarget::Create(given) => kv.create_revision.0.cmp(given),
            CompareTarget::Mod(given) => kv.mod_revision.0.cmp(given),
            CompareTarget::Value(given) => kv.value.cmp(given),
            CompareTarget::Lease(given) => kv.lease.0.cmp(given),
            CompareTarget::Unknown => Ordering::Equal,
        };
        match compare.operator {
            CompareOperator::Equal => order == Ordering::Equal,
            CompareOperator::Greater => order == Ordering::Greater,
            CompareOperator::Less => order == Ordering::Less,
            CompareOperator::NotEqual => order != Ordering::Equal,
            CompareOperator::Unknown => true,
        }
    })
}

/// A put or a delete in a branch, and the path to it: its position in the branch, then branch and position for each
/// nested transaction around it.
struct Leaf<'a> {
    way: Vec<(usize, bool)>,
    change: Change<'a>,
}

enum Change<'a> {
    Put(&'a Bytes),
    Delete(&'a KeyRange),
}

/// Whether the transaction is accepted: no branch, nested ones included, may put a key twice or put a key that it
/// deletes. etcd misses two cases of this, and so does kvd.
pub(crate) fn accepted(txn: &Txn) -> bool {
    accepted_branch(&txn.success) && accepted_branch(&txn.failure)
}

/// The same for one branch; compares every pair of its changes.
pub(crate) fn accepted_branch(branch: &[TxnOp]) -> bool {
    let mut leaves = Vec::new();
    collect(branch, &[], false, &mut leaves);
    leaves
        .iter()
        .enumerate()
        .all(|(at, first)| leaves[at + 1..].iter().all(|second| !conflict(first, second)))
}

fn collect<'a>(ops: &'a [TxnOp], way: &[(usize, bool)], branch: bool, leaves: &mut Vec<Leaf<'a>>) {
    for (place, op) in ops.iter().enumerate() {
        let way = [way, &[(place, branch)]].concat();
        match op {
            TxnOp::Range(_) => {}
            TxnOp::Put(put) => leaves.push(Leaf { way, change: Change::Put(&put.key) }),
            TxnOp::DeleteRange(d) => leaves.push(Leaf { way, change: Change::Delete(&d.range) }),
            TxnOp::Txn(nested) => {
                collect(&nested.success, &way, true, leaves);
                collect(&nested.failure, &way, false, leaves);
            }
        }
    }
}

/// Whether two changes of a branch conflict; `first` comes before `second`.
fn conflict(first: &Leaf<'_>, second: &Leaf<'_>) -> bool {
    let fork = first.way.iter().zip(&second.way).take_while(|(a, b)| a == b).count();
    let (_, one) = first.way[fork];
    let (_, other) = second.way[fork];
    if one != other {
        // The success and failure branches of the same nested transaction: only one of them runs.
        return false;
    }
    let nested = |leaf: &Leaf<'_>| leaf.way.len() > fork + 1;
    let covers = |range: &KeyRange, key: &Bytes| {
        // The first case that etcd misses: a delete without an upper end conflicts with no put.
        !matches!(range, KeyRange::From(_)) && within(range, key)
    };
    match (&first.change, &second.change) {
        (Change::Put(one), Change::Put(other)) => one == other,
        (Change::Delete(_), Change::Delete(_)) => false,
        (Change::Delete(range), Change::Put(key)) => covers(range, key),
        // The second case: a nested transaction may delete a key that an earlier nested one puts.
        (Change::Put(key), Change::Delete(range)) => {
            covers(range, key) && !(nested(first) && nested(second))
        }
    }
}
