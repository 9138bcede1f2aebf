//! Imports are applied once, in order, and only during a migration.

use std::sync::Arc;

use kvd_core::checkpoint::mem::MemStore;
use kvd_core::command::{
    Command, DeleteRange, HOLD, Import, LeaseGrant, LeaseRevoke, LeaseTimes, Put, Txn, TxnOp,
};
use kvd_core::ids::{LeaseId, Revision};
use kvd_core::outcome::Rejection;
use kvd_core::range::KeyRange;
use kvd_core::state::{Options, State};

use crate::common::{entry, put_k};

#[test]
fn imports_keep_their_order_and_end_with_the_hold() {
    let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap();
    let mut apply = |command| {
        let applied = state.apply(&entry(state.applied().index.0 + 1, command), true).unwrap();
        let view = state.publish();
        state.check().unwrap();
        let terms = view.lease_terms(LeaseId(7)).map(|it| (it.ttl_seconds, it.remaining_seconds));
        applied.outcome.map(|_| (applied.revision.0, view.count(), terms))
    };
    let changes = |revision| {
        let Command::Put(put) = put_k("v") else { unreachable!("it is a put") };
        let delete = DeleteRange { range: KeyRange::Key(put.key.clone()), prev_kv: false };
        let success =
            vec![TxnOp::DeleteRange(delete), TxnOp::Put(Put { lease: LeaseId(7), ..put })];
        Command::Import(Import::Changes(Revision(revision), Txn { success, ..Txn::default() }))
    };
    let lease = |ttl_seconds, left_seconds| {
        Command::Import(Import::Leases(vec![LeaseTimes {
            id: LeaseId(7),
            ttl_seconds,
            left_seconds,
        }]))
    };
    apply(Command::LeaseGrant(LeaseGrant { id: HOLD, ttl_seconds: 60 })).unwrap();
    assert_eq!(apply(changes(2)), Err(Rejection::LeaseNotFound));
    assert_eq!(apply(lease(25, 99)), Ok((1, 0, Some((25, 0)))));
    assert_eq!(apply(changes(3)), Err(Rejection::FutureRevision));
    assert_eq!(apply(changes(2)), Ok((2, 1, Some((25, 0)))));
    assert_eq!(apply(changes(2)), Err(Rejection::Compacted));
    assert_eq!(apply(lease(3600, 9)), Ok((2, 1, Some((3600, 9)))), "it keeps its key");
    assert_eq!(apply(changes(3)), Ok((3, 1, Some((3600, 9)))));
    assert_eq!(apply(Command::Import(Import::LeaseEnd(Revision(4), LeaseId(7)))), Ok((4, 0, None)));
    apply(Command::LeaseRevoke(LeaseRevoke { id: HOLD })).unwrap();
    assert_eq!(apply(lease(25, 25)), Err(Rejection::LeaseNotFound));
}
