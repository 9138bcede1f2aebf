//! Changes of the destination, and how they are put into transactions; pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvd_client::Op;
use kvd_client::proto::mvccpb::event::EventType;
use kvd_client::proto::mvccpb::{Event, KeyValue};

use super::keys::Mapping;

/// A transaction with more bytes is split. Servers accept 1.5 MiB.
const BYTES_MAX: usize = 1 << 20;

/// A change of the destination. The keys are the destination's, and the leases are the source's.
#[derive(Debug, PartialEq)]
pub(super) enum Change {
    Put(KeyValue),
    Delete(Bytes),
}

impl Change {
    /// The lease of a key that is put.
    pub(super) fn lease(&self) -> Option<i64> {
        match self {
            Self::Put(kv) => Some(kv.lease).filter(|lease| *lease != 0),
            Self::Delete(_) => None,
        }
    }

    /// The operation. `lease` returns the destination's lease for one of the source.
    pub(super) fn op(self, lease: impl Fn(i64) -> i64) -> Op {
        match self {
            Self::Put(kv) => Op::put_with_lease(kv.key, kv.value, lease(kv.lease)),
            Self::Delete(key) => Op::delete(key),
        }
    }

    fn key(&self) -> &Bytes {
        match self {
            Self::Put(kv) => &kv.key,
            Self::Delete(key) => key,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Put(kv) => kv.key.len() + kv.value.len(),
            Self::Delete(key) => key.len(),
        }
    }
}

/// The changes that repeat these events in the destination.
pub(super) fn of_events(events: Vec<Event>, mapping: &Mapping) -> Vec<Change> {
    let change = |event: Event| {
        let kind = event.r#type();
        let kv = event.kv?;
        let key = mapping.copy_of(&kv.key)?;
        Some(match kind {
            EventType::Put => Change::Put(KeyValue { key, ..kv }),
            EventType::Delete => Change::Delete(key),
        })
    };
    events.into_iter().filter_map(change).collect()
}

/// Splits changes into transactions. Each changes a key only once, so that watchers of the destination see every value.
pub(super) fn groups(changes: Vec<Change>, ops_max: usize) -> Vec<Vec<Change>> {
    let mut groups: Vec<Vec<Change>> = Vec::new();
    let (mut keys, mut bytes) = (BTreeSet::new(), 0);
    for change in changes {
        let size = change.bytes();
        let is_new = keys.insert(change.key().clone());
        match groups.last_mut() {
            Some(last) if is_new && last.len() < ops_max && bytes + size <= BYTES_MAX => {
                last.push(change);
                bytes += size;
            }
            _ => {
                keys = BTreeSet::from([change.key().clone()]);
                groups.push(vec![change]);
                bytes = size;
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value_bytes: usize) -> Change {
        let (key, value) = (key.to_owned().into(), vec![0; value_bytes].into());
        Change::Put(KeyValue { key, value, ..Default::default() })
    }

    fn sizes(changes: Vec<Change>, ops_max: usize) -> Vec<usize> {
        groups(changes, ops_max).iter().map(Vec::len).collect()
    }

    #[test]
    fn a_transaction_is_split_at_its_limits() {
        let many = || ["a", "b", "c", "d", "e"].map(|key| put(key, 1)).into();
        assert_eq!(sizes(many(), 2), [2, 2, 1]);
        assert_eq!(sizes(many(), 10), [5]);
        assert_eq!(sizes(vec![put("a", 600_000), put("b", 600_000), put("c", 1)], 10), [1, 2]);
        assert_eq!(sizes(Vec::new(), 10), [0; 0]);
    }

    #[test]
    fn no_value_of_a_key_is_left_out() {
        let twice = vec![put("a", 1), put("b", 1), put("a", 2), Change::Delete("b".into())];
        assert_eq!(sizes(twice, 10), [2, 2]);
    }

    #[test]
    fn events_get_the_keys_of_the_destination() {
        let event = |kind: EventType, key: &'static str| Event {
            r#type: kind.into(),
            kv: Some(KeyValue { key: key.into(), ..Default::default() }),
            ..Default::default()
        };
        let mapping = Mapping::new("a/".to_owned(), "b/".to_owned());
        let events = vec![event(EventType::Put, "a/1"), event(EventType::Delete, "a/2")];
        let expected = vec![put("b/1", 0), Change::Delete("b/2".into())];
        assert_eq!(of_events(events, &mapping), expected);
    }
}
