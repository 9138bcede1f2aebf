//! Elle's transactions: reads with appends to lists, or reads with writes of registers.
//!
//! etcd has no append. So a client reads the lists first, and its transaction fails if one of them has changed since.

use kvd_check::{KeyRange, PutRequest, RangeRequest, Target, TxnOp};
use rand::RngExt as _;

use super::keys::{Group, KEYS, joined, numbers, scalar};
use super::session::{Failure, Session, guard, kvs};

/// How a transaction changes a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Append,
    Write,
}

/// A key's name, and the value to write; `None` reads the key.
type Step = (i64, Option<i64>);

/// One transaction of one to four steps.
pub(super) async fn operate(session: &mut Session, group: &Group, kind: Kind) {
    let mut steps: Vec<Step> = Vec::new();
    for _ in 0..session.random.random_range(1..=4) {
        let name = group.first + session.random.random_range(0..KEYS);
        // etcd refuses a transaction that writes a key twice.
        let is_written = steps.iter().any(|(other, value)| *other == name && value.is_some());
        let writes = !is_written && session.random.random();
        steps.push((name, writes.then(|| session.shared.unique())));
    }
    let invoked = session.invoke("txn", edn(kind, &steps, |_| "nil".to_owned()));
    let result = execute(session, group, kind, &steps).await;
    session.complete_with(invoked, result);
}

async fn execute(
    session: &Session,
    group: &Group,
    kind: Kind,
    steps: &[Step],
) -> Result<String, Failure> {
    let (mut guards, mut ops) = (Vec::new(), Vec::new());
    for (name, value) in steps {
        let key = group.key(*name);
        let Some(value) = value else {
            ops.push(TxnOp::Range(session.read_of(KeyRange::one(key))));
            continue;
        };
        let mut list = Vec::new();
        if kind == Kind::Append {
            let before = session.get(RangeRequest::of(KeyRange::one(key.clone()))).await?.pop();
            let revision = before.as_ref().map_or(0, |kv| kv.mod_revision);
            guards.push(guard(key.clone(), Target::Mod(revision)));
            list.extend(before.iter().flat_map(|kv| numbers(&kv.value)));
        }
        list.push(*value);
        ops.push(TxnOp::Put(PutRequest::of(key, joined(&list, ","))));
    }
    let writes = steps.iter().any(|(_, value)| value.is_some());
    let replies = session.txn(guards, ops).await;
    let replies = replies.map_err(|failure| if writes { failure } else { failure.harmless() })?;
    Ok(edn(kind, steps, |step| {
        let kv = replies.get(step).cloned().and_then(|reply| kvs(reply).pop());
        match kv {
            Some(kv) if kind == Kind::Append => format!("[{}]", joined(&numbers(&kv.value), " ")),
            kv => scalar(kv.as_ref()),
        }
    }))
}

/// The steps as Elle's micro-operations; `read` gives the result of a step.
fn edn(kind: Kind, steps: &[Step], read: impl Fn(usize) -> String) -> String {
    let function = if kind == Kind::Append { "append" } else { "w" };
    let each = steps.iter().enumerate().map(|(step, (name, value))| match value {
        Some(value) => format!("[:{function} {name} {value}]"),
        None => format!("[:r {name} {}]", read(step)),
    });
    format!("[{}]", each.collect::<Vec<_>>().join(" "))
}
