//! Reads the values that an entry needs before it changes anything. So an entry that meets a damaged value can wait for
//! its repair.

use super::State;
use super::commands::Wanted;
use crate::command::{Command, Compare, CompareTarget, Import, Proposal, Txn, TxnOp};
use crate::meter::{Cost, Meter};
use crate::mvcc::answer::{Op, read_ahead};
use crate::mvcc::txn;
use crate::outcome::ReadError;

impl State {
    /// Fails only for damage, or fatally. All other errors are those of the entry itself.
    pub(super) fn rehearse(&self, proposal: &Proposal, wanted: Wanted) -> Result<(), ReadError> {
        let limits = [wanted.asked, wanted.kept_limit(proposal)];
        let meter = Meter::new(Cost { work: wanted.work_max, ..Cost::ANY });
        let reader = || self.writing().reader();
        let ops = match &proposal.command {
            Command::Put(put) if put.prev_kv || put.ignore_value => vec![Op::Put(put)],
            Command::DeleteRange(delete) if delete.prev_kv => vec![Op::DeleteRange(delete)],
            Command::Txn(txn) | Command::Import(Import::Changes(_, txn))
                if limits != [None; 2] || depends_on_values(txn) =>
            {
                let plan = only_damage(txn::plan(&reader().metered(&meter), txn))?;
                plan.and_then(Result::ok).map_or_else(Vec::new, |plan| plan.ops)
            }
            _ => return Ok(()),
        };
        only_damage(read_ahead(&reader().metered(&Meter::new(Cost::ANY)), &ops, false))?;
        for limit in limits.into_iter().flatten() {
            only_damage(read_ahead(&reader().metered(&Meter::new(limit)), &ops, true))?;
        }
        Ok(())
    }
}

/// Whether the changes of a transaction may depend on a stored value.
fn depends_on_values(txn: &Txn) -> bool {
    let compares_value = |it: &Compare| matches!(it.target, CompareTarget::Value(_));
    txn.compares.iter().any(compares_value)
        || txn.success.iter().chain(&txn.failure).any(|op| match op {
            TxnOp::Put(put) => put.ignore_value,
            TxnOp::Txn(nested) => depends_on_values(nested),
            TxnOp::Range(_) | TxnOp::DeleteRange(_) => false,
        })
}

fn only_damage<T>(read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
    match read {
        Err(ReadError::Miss | ReadError::Lost(_)) => Ok(None),
        read => read.map(Some),
    }
}
