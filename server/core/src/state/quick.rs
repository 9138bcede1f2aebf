//! Tells which entries take only microseconds to apply, so that a thread with other duties may apply them.
//!
//! The answer differs between members and over time. It decides only where an entry is applied, never what it does.

use super::State;
use crate::codec::decode_proposal;
use crate::command::{Command, Compare, CompareTarget, DeleteRange, Entry, Put, Txn, TxnOp};
use crate::ids::LeaseId;
use crate::mvcc::answer::Op;
use crate::mvcc::history::Access;
use crate::mvcc::read::Reader;
use crate::mvcc::txn::plan;
use crate::range::KeyRange;

/// The largest quick proposal. Most objects of Kubernetes are smaller.
const BYTES_MAX: usize = 16 << 10;

/// The most comparisons and operations in a quick transaction.
const TXN_PARTS_MAX: usize = 8;

impl State {
    /// Whether applying this entry next touches only a few keys and reads nothing from the store. It is not quick while
    /// a reader holds a lock; a reader that comes a moment later can still delay it.
    pub fn is_quick(&self, entry: &Entry) -> bool {
        let small = entry.proposal.clone().filter(|bytes| bytes.len() <= BYTES_MAX);
        let Some(Ok(proposal)) = small.map(decode_proposal) else { return false };
        proposal.command.compressed_bytes() <= BYTES_MAX
            && self.shared.is_unlocked()
            && match &proposal.command {
                Command::Put(put) => self.is_quick_put(put),
                Command::DeleteRange(delete) => is_quick_delete(delete),
                Command::Txn(txn) => self.is_quick_txn(txn),
                Command::LeaseGrant(_) => true,
                _ => false,
            }
    }

    fn is_quick_put(&self, put: &Put) -> bool {
        // The check of rights visits one key of the lease for each of the user's permissions.
        let visits_lease = put.lease != LeaseId(0) && self.tables.auth.enabled;
        !put.prev_kv && !put.ignore_value && !visits_lease
    }

    fn is_quick_txn(&self, txn: &Txn) -> bool {
        let is_quick_or_read = |op: &TxnOp| match op {
            TxnOp::Put(put) => self.is_quick_put(put),
            TxnOp::DeleteRange(delete) => is_quick_delete(delete),
            TxnOp::Range(_) => true,
            TxnOp::Txn(_) => false,
        };
        txn.compares.len() + txn.success.len() + txn.failure.len() <= TXN_PARTS_MAX
            && txn.compares.iter().all(is_in_index)
            && txn.success.iter().chain(&txn.failure).all(is_quick_or_read)
            && self.will_not_read(txn)
    }

    /// Whether the branch that will run has no read. Kubernetes' updates read only if their comparison fails.
    fn will_not_read(&self, txn: &Txn) -> bool {
        let reader = Reader::new(&self.shared, self.revision, self.compacted, Access::Memory);
        let is_read = |op: &Op<'_>| matches!(op, Op::Range(_));
        plan(&reader, txn).is_ok_and(|plan| !plan.is_ok_and(|plan| plan.ops.iter().any(is_read)))
    }
}

fn is_quick_delete(delete: &DeleteRange) -> bool {
    matches!(delete.range, KeyRange::Key(_)) && !delete.prev_kv
}

/// Whether one entry of the key index decides a comparison.
fn is_in_index(compare: &Compare) -> bool {
    matches!(compare.range, KeyRange::Key(_)) && !matches!(compare.target, CompareTarget::Value(_))
}
