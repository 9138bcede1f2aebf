//! How many writes a request counts against each rate limit. The leader has the clock, and refuses.
//!
//! Each put and each delete is one write: for its user, and for the prefixes of its key. The delete of a range counts only
//! for its user, so that an operator can clean up a prefix while its rate is used up. The grant of a lease counts for its
//! user too.

use std::collections::BTreeMap;

use super::Quotas;
use crate::auth::Auth;
use crate::command::{Command, DeleteRange, Proposal, Txn, TxnOp, UNLIMITED};
use crate::ids::QuotaId;
use crate::range::KeyRange;

/// The number of writes for each quota.
type Writes = BTreeMap<QuotaId, u64>;

impl Quotas {
    /// Whether any quota limits a rate.
    pub fn has_rates(&self) -> bool {
        self.settings.rates > 0
    }

    /// The writes of a proposal, for each quota that limits a rate. The cluster's own proposals have none.
    pub fn writes(&self, auth: &Auth, proposal: &Proposal) -> BTreeMap<QuotaId, u64> {
        let mut writes = Writes::new();
        let Some(actor) = &proposal.actor else { return writes };
        let counter = Counter { quotas: self, user: self.of_user(auth, Some(actor)) };
        match &proposal.command {
            Command::Put(put) => counter.one(Some(&put.key[..]), &mut writes),
            Command::DeleteRange(delete) => counter.one(single_key(delete), &mut writes),
            Command::Txn(txn) => counter.txn(txn, &mut writes),
            Command::LeaseGrant(_) => counter.one(None, &mut writes),
            _ => {}
        }
        writes
    }
}

struct Counter<'a> {
    quotas: &'a Quotas,
    user: Option<QuotaId>,
}

impl Counter<'_> {
    fn one(&self, key: Option<&[u8]>, writes: &mut Writes) {
        let ids = key.into_iter().flat_map(|key| self.quotas.of_key(key)).chain(self.user);
        for id in ids.filter(|id| self.quotas.limits(*id).rate != UNLIMITED) {
            *writes.entry(id).or_default() += 1;
        }
    }

    /// It is not known yet which branch will run, so each quota counts the one with more writes.
    fn txn(&self, txn: &Txn, writes: &mut Writes) {
        let mut most = self.branch(&txn.success);
        for (id, count) in self.branch(&txn.failure) {
            most.entry(id).and_modify(|most| *most = count.max(*most)).or_insert(count);
        }
        for (id, count) in most {
            *writes.entry(id).or_default() += count;
        }
    }

    fn branch(&self, ops: &[TxnOp]) -> Writes {
        let mut writes = Writes::new();
        for op in ops {
            match op {
                TxnOp::Put(put) => self.one(Some(&put.key[..]), &mut writes),
                TxnOp::DeleteRange(delete) => self.one(single_key(delete), &mut writes),
                TxnOp::Txn(nested) => self.txn(nested, &mut writes),
                TxnOp::Range(_) => {}
            }
        }
        writes
    }
}

fn single_key(delete: &DeleteRange) -> Option<&[u8]> {
    match &delete.range {
        KeyRange::Key(key) => Some(key),
        KeyRange::Between { .. } | KeyRange::From(_) => None,
    }
}
