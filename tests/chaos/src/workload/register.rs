//! Reads, writes and compare-and-set on one key.

use std::sync::atomic::Ordering;

use kvd_check::{KeyRange, KeyValue, PutRequest, Request, Target, TxnOp};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::keys::{Group, scalar};
use super::session::{Session, guard};

/// The value that holds a number.
pub(super) type Value = fn(&Group, i64) -> String;

/// Only the number.
pub(super) fn small(_group: &Group, number: i64) -> String {
    number.to_string()
}

/// 2 to 20 KB. Two thirds are the same within a group, so that each group gets a dictionary of its own.
pub(super) fn large(group: &Group, number: i64) -> String {
    let [mut common, mut own] =
        [!group.first, number].map(|it| StdRng::seed_from_u64(it.cast_unsigned()));
    let third = common.random_range(700..6_600);
    let common = Alphanumeric.sample_string(&mut common, 2 * third);
    format!("{number} {common}{}", Alphanumeric.sample_string(&mut own, third))
}

/// One operation; half of them are reads.
pub(super) async fn operate(session: &mut Session, group: &Group, value: Value) {
    let (name, new) = (group.first, session.shared.unique());
    let put = PutRequest::of(group.key(name), value(group, new));
    let is_written = match session.random.random_range(0..4) {
        0 => {
            let invoked = session.invoke("write", format!("[{name} {new}]"));
            let result = session.ask(Request::Put(put)).await;
            session.complete(invoked, result)
        }
        1 => {
            let old = group.recent.load(Ordering::Relaxed);
            let invoked = session.invoke("cas", format!("[{name} [{old} {new}]]"));
            let holds = guard(group.key(name), Target::Value(value(group, old).into()));
            let result = session.txn(vec![holds], vec![TxnOp::Put(put)]).await;
            session.complete(invoked, result)
        }
        _ => return drop(read(session, group, name).await),
    };
    if is_written {
        group.recent.store(new, Ordering::Relaxed);
    }
}

/// Reads a register; `None` if that fails.
pub(super) async fn read(
    session: &mut Session,
    group: &Group,
    name: i64,
) -> Option<Option<KeyValue>> {
    let invoked = session.invoke("read", format!("[{name} nil]"));
    let result = session.get(session.read_of(KeyRange::one(group.key(name)))).await;
    let found = result.as_ref().ok().map(|kvs| kvs.first().cloned());
    session.complete_with(invoked, result.map(|kvs| format!("[{name} {}]", scalar(kvs.first()))));
    found
}
