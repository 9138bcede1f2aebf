//! Lists the rights that a request needs, before any part of it runs.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::command::{Command, DeleteRange, Put, RangeQuery, Txn, TxnOp};
use crate::ids::LeaseId;
use crate::mutants::{Mutant, active};
use crate::range::KeyRange;

/// A condition for the user who makes a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// Any user.
    User,
    /// The right to read all these keys.
    Read(KeyRange),
    /// The right to write all these keys.
    Write(KeyRange),
    /// The role `root`.
    Root,
    /// To be this user, or to have the role `root`.
    Is(String),
    /// This role, or the role `root`.
    Holds(String),
}

/// The keys attached to a lease: writing with a lease can delete them later.
type KeysOf<'a> = &'a dyn Fn(LeaseId) -> Vec<Bytes>;

/// The rights that a command needs.
pub fn of_command(command: &Command, keys_of: KeysOf<'_>) -> Vec<Need> {
    let (mut needs, mut leases) = (Vec::new(), BTreeSet::new());
    match command {
        Command::Put(put) => add_put(put, &mut leases, &mut needs),
        Command::DeleteRange(delete) => add_delete(delete, &mut needs),
        Command::Txn(txn) => add_txn(txn, &mut leases, &mut needs),
        Command::LeaseGrant(_) => needs.push(Need::User),
        Command::LeaseRevoke(revoke) => {
            needs.push(Need::User);
            leases.insert(revoke.id);
        }
        Command::Compact(_)
        | Command::Alarm(_)
        | Command::Auth(_)
        | Command::Quota(_)
        | Command::DeclareLost(_)
        | Command::SkipRevisions(_)
        | Command::Import(_)
        | Command::Dictionary(_)
        | Command::Downgrade(_)
        | Command::LeaseExpire(_)
        | Command::LeaseRenew(_)
        | Command::LeaseRemaining(_)
        | Command::Publish(_)
        | Command::ClusterVersion(_)
        | Command::ReserveSeat(_) => needs.push(Need::Root),
    }
    let attached = leases.into_iter().flat_map(keys_of);
    needs.extend(attached.map(|key| Need::Write(KeyRange::Key(key))));
    needs
}

/// The rights that a read of a range needs.
pub fn of_range(query: &RangeQuery) -> Vec<Need> {
    vec![Need::Read(query.range.clone())]
}

/// The rights that a read-only transaction needs.
pub fn of_txn(txn: &Txn) -> Vec<Need> {
    let mut needs = Vec::new();
    add_txn(txn, &mut BTreeSet::new(), &mut needs);
    needs
}

/// Both branches count, because the caller would otherwise learn which one ran.
fn add_txn(txn: &Txn, leases: &mut BTreeSet<LeaseId>, needs: &mut Vec<Need>) {
    needs.extend(txn.compares.iter().map(|compare| Need::Read(compare.range.clone())));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            TxnOp::Range(query) => needs.push(Need::Read(query.range.clone())),
            TxnOp::Put(put) => add_put(put, leases, needs),
            TxnOp::DeleteRange(delete) => add_delete(delete, needs),
            TxnOp::Txn(_) if active(Mutant::NestedNeedsNothing) => {}
            TxnOp::Txn(txn) => add_txn(txn, leases, needs),
        }
    }
}

fn add_put(put: &Put, leases: &mut BTreeSet<LeaseId>, needs: &mut Vec<Need>) {
    needs.push(Need::Write(KeyRange::Key(put.key.clone())));
    if put.prev_kv {
        needs.push(Need::Read(KeyRange::Key(put.key.clone())));
    }
    if put.lease != LeaseId(0) {
        leases.insert(put.lease);
    }
}

fn add_delete(delete: &DeleteRange, needs: &mut Vec<Need>) {
    needs.push(Need::Write(delete.range.clone()));
    if delete.prev_kv {
        needs.push(Need::Read(delete.range.clone()));
    }
}
