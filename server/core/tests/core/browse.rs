//! The reads of the console, against a list of all changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::browse::{Changes, Child, Children, Leases, Size, Sizes};
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::command::{Actor, Command, Compact, DeleteRange, LeaseGrant, LeaseRevoke, Put};
use kvd_core::ids::{LeaseId, Revision};
use kvd_core::query::Query;
use kvd_core::range::KeyRange;
use kvd_core::state::{Options, State};
use kvd_core::view::{Access, View};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use crate::common::{entries, put_k};

fn put(key: impl Into<Bytes>, lease: i64) -> Command {
    let Command::Put(put) = put_k("v") else { unreachable!() };
    Command::Put(Put { key: key.into(), lease: LeaseId(lease), ..put })
}

fn state_after(commands: Vec<Command>) -> State {
    let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap();
    for entry in entries(commands) {
        state.apply(&entry, true).unwrap().outcome.unwrap();
    }
    state.publish();
    state
}

fn read<Q: Query>(view: &View, query: &Q) -> Q::Answer {
    query.read(view, Access::Disk).unwrap().unwrap()
}

fn bytes(length: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
    vec(select(&b"\0/a\xff"[..]), length).prop_map(Bytes::from)
}

fn first_directory(key: &[u8]) -> &[u8] {
    &key[..key.iter().position(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}

/// For each key its revisions, and whether they put it.
type Log = BTreeMap<Bytes, Vec<(i64, bool)>>;

/// The commands of these puts and deletes, without the deletes of absent keys.
fn history(steps: Vec<(Bytes, bool)>) -> (Vec<Command>, Log) {
    let (mut commands, mut log) = (Vec::new(), Log::new());
    for (key, puts) in steps {
        let changes = log.entry(key.clone()).or_default();
        if puts || changes.last().is_some_and(|last| last.1) {
            let delete = DeleteRange { range: KeyRange::Key(key.clone()), prev_kv: false };
            commands.push(if puts { put(key, 0) } else { Command::DeleteRange(delete) });
            changes.push((i64::try_from(commands.len()).unwrap() + 1, puts));
        }
    }
    (commands, log)
}

/// Whether a key is live, and whether it has history.
fn standing(changes: &[(i64, bool)], at: i64, compacted: i64) -> (bool, bool) {
    let changes: Vec<_> = changes.iter().filter(|change| change.0 <= at).collect();
    let has_history = changes.windows(2).any(|pair| pair[0].1 && pair[1].0 > compacted);
    (changes.last().is_some_and(|last| last.1), has_history)
}

proptest! {
    #[test]
    fn pages_sizes_and_changes_follow_the_history(
        steps in vec((bytes(1..5), prop::bool::weighted(0.7)), 1..60),
        prefix in bytes(0..3),
        (limit, marks, is_swept) in (1..4_usize, any::<[prop::sample::Index; 2]>(), any::<bool>()),
    ) {
        let (mut commands, log) = history(steps);
        let mut marks = marks.map(|mark| i64::try_from(mark.index(commands.len() + 1)).unwrap() + 1);
        marks.sort_unstable();
        let [compacted, at] = marks;
        commands.push(Command::Compact(Compact { revision: compacted }));
        let mut state = state_after(commands);
        if is_swept {
            state.compact_step(usize::MAX).unwrap();
        }
        let view = state.view();

        let mut expected = BTreeMap::<(Bytes, bool), (u64, bool)>::new();
        for (key, changes) in log.iter().filter(|(key, _)| key.starts_with(&prefix)) {
            let slash = (prefix.len().max(1)..key.len()).find(|at| key[*at] == b'/');
            let path = key.slice(..slash.map_or(key.len(), |at| at + 1));
            let (is_live, has_history) = standing(changes, at, compacted);
            if is_live || has_history {
                let sum = expected.entry((path, slash.is_some())).or_default();
                *sum = (sum.0 + u64::from(is_live), sum.1 || has_history);
            }
        }
        let (mut found, mut from) = (Vec::<Child>::new(), Some(Bytes::new()));
        while let Some(begin) = from {
            let page = read(&view, &Children { prefix: prefix.clone(), revision: Some(Revision(at)), from: begin, limit });
            prop_assert!(page.children.len() <= limit);
            found.extend(page.children);
            from = page.next;
        }
        let found = found.into_iter().map(|it| ((it.path, it.is_directory), (it.size.keys, it.size.history_bytes > 0)));
        prop_assert_eq!(found.collect::<Vec<_>>(), expected.into_iter().collect::<Vec<_>>());

        let mut groups = BTreeMap::<&[u8], Size>::new();
        for (key, changes) in &log {
            let found = read(&view, &Changes { key: key.clone(), up_to: None, limit: 100 });
            let oldest = changes.iter().rfind(|change| change.0 <= compacted).filter(|change| change.1);
            let kept = changes.iter().rev().filter(|change| change.0 > compacted).chain(oldest);
            let listed: Vec<_> = found.iter().map(|it| (it.revision.0, !it.is_deletion)).collect();
            prop_assert_eq!(listed, kept.copied().collect::<Vec<_>>());
            for (age, put) in found.iter().enumerate().filter(|(_, it)| !it.is_deletion) {
                let size = groups.entry(first_directory(key)).or_default();
                size.keys += u64::from(age == 0);
                *(if age == 0 { &mut size.live_bytes } else { &mut size.history_bytes }) += put.bytes;
            }
        }
        let sizes = read(&view, &Sizes { group: first_directory, is_innermost: |name| !name.is_empty(), limit });
        let weight = |size: &Size| size.live_bytes + size.history_bytes;
        let mut weights: Vec<_> = groups.values().map(weight).collect();
        weights.sort_unstable();
        prop_assert_eq!((sizes.total.keys, weight(&sizes.total)), (view.count(), weights.iter().sum()));
        prop_assert!(sizes.groups.iter().map(|it| weight(&it.1)).eq(weights.into_iter().rev().take(limit)));
        prop_assert!(sizes.groups.iter().all(|(name, size)| groups[&name[..]] == *size));
    }
}

#[test]
fn a_directory_is_counted_across_pages_of_the_index() {
    let state =
        state_after((0..700).map(|number| put(format!("d{}/{number}", number % 2), 0)).collect());
    let query = Children { prefix: Bytes::new(), revision: None, from: Bytes::new(), limit: 9 };
    let counts: Vec<_> =
        read(&state.view(), &query).children.iter().map(|it| it.size.keys).collect();
    assert_eq!(counts, [350, 350]);
}

#[test]
fn queues_are_in_the_order_of_creation_among_many_leases_and_keys() {
    let grant = |id| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl_seconds: 60 });
    let mut commands: Vec<_> = (1..=600).chain([-2]).map(grant).collect();
    commands.extend((0..600).map(|number| put(format!("a/key{number}"), 1)));
    commands.extend((1..=600).rev().map(|id| put(format!("lock/{id:x}"), id)));
    commands.extend([put("go/-2", -2), put("other/3", 4)]);
    let actor = Actor { user: String::new(), auth_revision: Actor::PRESENT };
    let page = read(&state_after(commands).view(), &Leases { actor, from: LeaseId(1), limit: 2 });
    let queues: Vec<_> =
        page.queues.iter().map(|it| (&it.name[..], it.length, it.claims[0].lease.0)).collect();
    assert_eq!((queues, page.more_queues), (vec![(&b"lock"[..], 600, 600), (b"go", 1, -2)], false));
    assert!(page.queues[0].claims.iter().map(|claim| claim.lease.0).eq((581..=600).rev()));
    let leases: Vec<_> =
        page.leases.iter().map(|it| (it.id.0, it.key_count, it.keys.len())).collect();
    assert_eq!((leases, page.next), (vec![(1, 601, 10), (2, 1, 1)], Some(LeaseId(3))));
}

#[test]
fn a_key_leaves_its_queue_with_its_lease() {
    let grant = |id| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl_seconds: 60 });
    let mut commands: Vec<_> =
        (1..=4).flat_map(|id| [grant(id), put(format!("lock/{id}"), id)]).collect();
    commands.push(Command::LeaseRevoke(LeaseRevoke { id: LeaseId(1) }));
    commands.extend([put("lock/1", 0), put("lock/2", 0), put("lock/3", 4), put("lock/4", 4)]);
    let actor = Actor { user: String::new(), auth_revision: Actor::PRESENT };
    let page = read(&state_after(commands).view(), &Leases { actor, from: LeaseId(1), limit: 9 });
    let keys: Vec<_> = page.queues[0].claims.iter().map(|claim| &claim.key).collect();
    assert_eq!(keys, ["lock/4"]);
}
