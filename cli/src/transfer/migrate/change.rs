//! Revisions of the old cluster as requests for the new one; pure.
//!
//! kvd imports them as they are. For other servers, one revision becomes one transaction with the same changes in the same
//! order, so it gets the same revision. Several transactions are in flight at a time, and a server may execute them in any
//! order. So each has a [`Guard`], which fails if it arrives early, and comparisons that fail if it was executed already.

use std::collections::BTreeSet;

use kvd_client::proto::etcdserverpb::{RangeRequest, TxnRequest};
use kvd_client::proto::migration::change::Step;
use kvd_client::proto::mvccpb::event::EventType;
use kvd_client::proto::mvccpb::{Event, KeyValue};
use kvd_client::{Compare, Op, Txn};
use prost::Message as _;

use super::condense::{self, FIRST_KEY};

/// Bytes and events up to which a change is sent event by event.
const PLAIN_BYTES_MAX: usize = 256 << 10;
const PLAIN_EVENTS_MAX: usize = 1024;

/// Operations that one level of a transaction may have, together with the levels around it. etcd's default for
/// --max-txn-ops.
pub(super) const OPS_MAX: usize = 128;

/// All changes of one revision.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    pub(super) revision: i64,
    /// In the order in which they were made.
    pub(super) events: Vec<Event>,
}

/// The way to make a change.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Plan {
    Steps(Vec<Step>),
    /// The end of this lease deletes exactly its keys.
    LeaseEnd(i64),
}

/// How a transaction waits for its turn.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Guard {
    /// It begins with a read at the revision before it, which fails the whole transaction. This is only for kvd: etcd up
    /// to 3.6 leaves reads out on each member at which no client waits, so its members would diverge.
    Revision,
    /// A comparison that holds only once the change before it is made.
    Trace(Compare),
    /// All earlier changes are made.
    First,
}

impl Guard {
    /// The guard for etcd, after these changes in flight. `None` if no comparison tells whether the last one is made.
    pub(super) fn after(in_flight: &[Change]) -> Option<Self> {
        let Some(before) = in_flight.last() else { return Some(Self::First) };
        let last = before.events.last()?;
        let key = &last.kv.as_ref()?.key;
        if last.r#type() == EventType::Put {
            return Some(Self::Trace(Compare::mod_revision(key.clone()).equals(before.revision)));
        }
        // The key is also absent before it is created.
        let is_created = in_flight.iter().flat_map(Change::puts).any(|kv| kv.key == key);
        (!is_created).then(|| Self::Trace(Compare::absent(key.clone())))
    }
}

impl Change {
    /// Splits the events of a watch, which are ordered, into revisions.
    pub(super) fn split(events: Vec<Event>) -> Vec<Self> {
        let mut changes: Vec<Self> = Vec::new();
        for event in events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            match changes.last_mut() {
                Some(last) if last.revision == revision => last.events.push(event),
                _ => changes.push(Self { revision, events: vec![event] }),
            }
        }
        changes
    }

    /// The leases that the new cluster must have before this change.
    pub(super) fn leases(&self) -> BTreeSet<i64> {
        self.puts().map(|kv| kv.lease).filter(|lease| *lease != 0).collect()
    }

    /// One step for each event.
    pub(super) fn steps(&self) -> Vec<Step> {
        self.events.iter().filter_map(condense::step).collect()
    }

    /// Whether any server takes its [steps](Self::steps). Otherwise they must be [condensed](condense).
    pub(super) fn is_plain(&self) -> bool {
        let keys = || self.events.iter().filter_map(|event| Some(&event.kv.as_ref()?.key));
        self.events.len() <= PLAIN_EVENTS_MAX
            && self.bytes() <= PLAIN_BYTES_MAX
            && (self.events.len() == 1 || BTreeSet::from_iter(keys()).len() == self.events.len())
    }

    /// About the size of its steps.
    pub(super) fn bytes(&self) -> usize {
        self.events.iter().map(Event::encoded_len).sum()
    }

    pub(super) fn puts(&self) -> impl Iterator<Item = &KeyValue> {
        let puts = self.events.iter().filter(|event| event.r#type() == EventType::Put);
        puts.filter_map(|event| event.kv.as_ref())
    }

    /// The transaction that makes this change by these steps.
    pub(super) fn transaction(&self, guard: Guard, steps: Vec<Step>) -> TxnRequest {
        let (mut txn, mut read) = (Txn::new(), None);
        match guard {
            Guard::Revision => {
                let (key, revision) = (FIRST_KEY, self.revision - 1);
                read = Some(RangeRequest { key, revision, count_only: true, ..Default::default() });
            }
            Guard::Trace(trace) => txn = txn.when(trace),
            Guard::First => {}
        }
        if let Some(first) = self.events.first()
            && let Some(KeyValue { key, .. }) = &first.kv
        {
            // Does not hold once this change was made.
            txn = txn.when(Compare::mod_revision(key.clone()).is_less_than(self.revision));
            if first.r#type() == EventType::Delete {
                txn = txn.when(Compare::exists(key.clone()));
            }
        }
        operations(read, steps).into_iter().fold(txn, Txn::then).into()
    }
}

/// The smallest transaction with these steps. Nothing keeps it from being executed twice.
pub(super) fn unguarded(steps: Vec<Step>) -> TxnRequest {
    operations(None, steps).into_iter().fold(Txn::new(), Txn::then).into()
}

fn operations(read: Option<RangeRequest>, steps: Vec<Step>) -> Vec<Op> {
    let mut put = BTreeSet::new();
    let deletes_own_put = steps.iter().any(|step| match step {
        Step::Put(it) => !put.insert(&it.key),
        Step::Delete(it) => put.contains(&it.key),
    });
    let ops = steps.into_iter().map(|step| match step {
        Step::Put(put) => Op::from(put),
        Step::Delete(delete) => Op::from(delete),
    });
    // etcd accepts that only from two nested transactions.
    let apart = |op| if deletes_own_put { Txn::new().then(op).into() } else { op };
    let ops = read.map(Op::from).into_iter().chain(ops.map(apart));
    nested(ops.collect(), OPS_MAX - usize::from(deletes_own_put))
}

/// A transaction that goes through the log like a change, and changes nothing.
pub(super) fn no_change() -> TxnRequest {
    Txn::new().when(Compare::version(FIRST_KEY).is_less_than(0)).then(Op::delete(FIRST_KEY)).into()
}

/// Packs operations into nested transactions, as deep as needed for the limit.
fn nested(mut ops: Vec<Op>, ops_max: usize) -> Vec<Op> {
    let room = |depth: usize| {
        u32::try_from(depth).map_or(usize::MAX, |levels| (ops_max / depth).saturating_pow(levels))
    };
    // Beyond this depth there is no more room; no request is that large.
    let depth = (1..ops_max / 2).find(|depth| room(*depth) >= ops.len()).unwrap_or(ops_max / 2);
    let width = ops_max / depth;
    while ops.len() > width {
        let parts = ops.chunks(width);
        ops = parts.map(|part| part.iter().cloned().fold(Txn::new(), Txn::then).into()).collect();
    }
    ops
}

#[cfg(test)]
mod tests {
    use kvd_client::proto::etcdserverpb::RequestOp;
    use kvd_client::proto::etcdserverpb::request_op::Request;

    use super::*;

    fn event(kind: EventType, key: &str, mod_revision: i64) -> Event {
        let kv = KeyValue { key: key.to_owned().into(), mod_revision, ..Default::default() };
        Event { r#type: kind.into(), kv: Some(kv), ..Default::default() }
    }

    fn put(key: &str, revision: i64) -> Event {
        event(EventType::Put, key, revision)
    }

    fn delete(key: &str, revision: i64) -> Event {
        event(EventType::Delete, key, revision)
    }

    fn change(events: impl Into<Vec<Event>>) -> Change {
        let mut changes = Change::split(events.into());
        assert_eq!(changes.len(), 1);
        changes.remove(0)
    }

    fn transaction(change: &Change, guard: Guard) -> TxnRequest {
        change.transaction(guard, change.steps())
    }

    /// Depth and number of single operations, and the most operations on a way from the top to the bottom.
    fn shape(ops: &[RequestOp]) -> (usize, usize) {
        let inner = ops.iter().map(|op| match &op.request {
            Some(Request::RequestTxn(txn)) => shape(&txn.success),
            _ => (1, 0),
        });
        let (count, longest) = inner.fold((0, 0), |all, one| (all.0 + one.0, one.1.max(all.1)));
        (count, longest + ops.len())
    }

    #[test]
    fn events_become_revisions() {
        let events = vec![put("b", 5), delete("a", 5), put("a", 6)];
        let changes = Change::split(events);
        let revisions: Vec<_> =
            changes.iter().map(|one| (one.revision, one.events.len())).collect();
        assert_eq!(revisions, [(5, 2), (6, 1)]);
        let ops = transaction(&changes[0], Guard::Revision).success;
        assert!(matches!(ops[1].request, Some(Request::RequestPut(_))), "the order counts");
        assert!(matches!(ops[2].request, Some(Request::RequestDeleteRange(_))));
    }

    #[test]
    fn only_the_guard_for_kvd_reads() {
        let first = |guard| transaction(&change([delete("a", 7)]), guard).success.remove(0).request;
        let read = first(Guard::Revision);
        assert!(matches!(read, Some(Request::RequestRange(range)) if range.revision == 6));
        for guard in [Guard::First, Guard::Trace(Compare::absent("b"))] {
            assert!(matches!(first(guard), Some(Request::RequestDeleteRange(_))));
        }
    }

    #[test]
    fn a_change_is_recognised_by_its_last_event() {
        let written = change([delete("a", 7), put("b", 7)]);
        let (other, deleted) = (change([put("c", 7)]), change([delete("b", 8)]));
        let trace = |compare| Some(Guard::Trace(compare));
        assert_eq!(Guard::after(&[]), Some(Guard::First));
        let modified = Compare::mod_revision("b").equals(7);
        assert_eq!(Guard::after(std::slice::from_ref(&written)), trace(modified));
        assert_eq!(Guard::after(&[other, deleted.clone()]), trace(Compare::absent("b")));
        assert_eq!(Guard::after(&[written, deleted]), None, "b was absent before, too");
    }

    #[test]
    fn a_change_does_not_happen_twice() {
        let conditions = |change: Change| transaction(&change, Guard::Revision).compare.len();
        assert_eq!(conditions(change([put("a", 7)])), 1);
        assert_eq!(conditions(change([delete("a", 7)])), 2);
    }

    #[test]
    fn large_revisions_are_nested() {
        for count in [1, 127, 128, 4_095, 4_096, 70_000] {
            let events: Vec<_> = (0..count).map(|at| put(&format!("{at:06}"), 7)).collect();
            let (found, longest) = shape(&transaction(&change(events), Guard::Revision).success);
            assert_eq!(found, count + 1);
            assert!(longest <= OPS_MAX, "{count} keys need {longest} operations on one way");
        }
    }

    #[test]
    fn large_changes_and_repeated_keys_are_not_plain() {
        assert!(change([put("a", 7), delete("b", 7)]).is_plain());
        assert!(!change([delete("a", 7), put("a", 7)]).is_plain());
        assert!(!change([put(&"k".repeat(PLAIN_BYTES_MAX), 7)]).is_plain());
    }

    #[test]
    fn only_puts_need_leases() {
        let mut events = [put("a", 7), put("b", 7), delete("c", 7)];
        for (event, lease) in events.iter_mut().zip([9, 0, 8]) {
            event.kv.as_mut().unwrap().lease = lease;
        }
        assert_eq!(change(events).leases(), BTreeSet::from([9]));
    }
}
