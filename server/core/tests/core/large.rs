//! Tests with more keys than a page of the index, a block or the cache can hold.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::command::{
    Command, Compact, Compare, CompareOperator, CompareTarget, DeleteRange, Put, RangeQuery,
    RevisionFilter, SortOrder, SortTarget, Txn,
};
use kvd_core::ids::{LeaseId, Revision};
use kvd_core::limits::{INDEX_PAGE_KEYS, READ_KEYS_AHEAD};
use kvd_core::outcome::{RangeAnswer, Rejection, Response};
use kvd_core::range::KeyRange;
use kvd_core::state::{CompactProgress, Options, State};
use kvd_core::view::{Access, EncodedKvs, ReadError, View};

use crate::common;

const KEYS: usize = 3 * INDEX_PAGE_KEYS + 5;

fn key(number: usize) -> Bytes {
    Bytes::from(format!("key{number:05}"))
}

struct Machine {
    store: Arc<MemStore>,
    state: State,
}

impl Machine {
    /// A store of [`KEYS`] keys, written one by one.
    fn filled() -> Self {
        Self::with_keys(KEYS)
    }

    fn with_keys(keys: usize) -> Self {
        let store = Arc::new(MemStore::new());
        let state = open(&store);
        let mut machine = Self { store, state };
        for number in 0..keys {
            machine.put(number, "first");
        }
        machine
    }

    fn put(&mut self, number: usize, value: &'static str) {
        self.apply(Command::Put(Put {
            key: key(number),
            value: Bytes::from_static(value.as_bytes()),
            lease: LeaseId(0),
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
            compressed: None,
        }))
        .expect("is accepted");
    }

    fn apply(&mut self, command: Command) -> Result<Response, Rejection> {
        let index = self.state.applied().index.0 + 1;
        let applied = self.state.apply(&common::entry(index, command), true).expect("applies");
        self.state.publish();
        applied.outcome
    }

    fn checkpoint(&mut self) -> usize {
        let checkpoint = self.state.checkpoint();
        self.store.commit(&checkpoint).expect("commits");
        self.state.checkpointed(&checkpoint.meta);
        checkpoint.freed.iter().map(Vec::len).sum()
    }

    fn reopen(&mut self) {
        self.state = open(&self.store);
        self.state.check().expect("holds");
    }
}

fn open(store: &Arc<MemStore>) -> State {
    let store = Arc::clone(store) as Arc<dyn CheckpointStore>;
    State::open(store, Options { cache_bytes: 0 }).expect("opens")
}

fn read(view: &View, query: &RangeQuery) -> RangeAnswer {
    view.range(query, Access::Disk).expect("reads").expect("is accepted")
}

/// Their blocks are encoded only when they are read or stored.
#[test]
fn the_tombstones_of_a_large_delete_are_the_same_in_memory_and_in_the_store() {
    let mut machine = Machine::filled();
    let delete = DeleteRange { range: KeyRange::all(), prev_kv: false };
    machine.apply(Command::DeleteRange(delete)).expect("is accepted");
    let deleted = |machine: &Machine| {
        let (view, mut keys) = (machine.state.view(), Vec::new());
        let visit = &mut |event: kvd_core::event::Event| {
            let previous = view.previous(&event, Access::Disk).expect("reads");
            let encoded = kvd_core::watch::encode_event(&event, previous.as_ref());
            let measured = kvd_core::watch::event_len(&event, view.previous_bytes(&event));
            assert!(previous.is_some() && measured == encoded.len() as u64);
            keys.push(event.kv.key);
            std::ops::ControlFlow::Continue(())
        };
        view.scan(view.revision(), view.revision(), Access::Disk, visit)
            .expect("reads")
            .expect("is kept");
        keys
    };
    assert!(deleted(&machine).into_iter().eq((0..KEYS).map(key)));
    machine.checkpoint();
    machine.reopen();
    assert!(deleted(&machine).into_iter().eq((0..KEYS).map(key)));
}

#[test]
fn ranges_go_over_pages() {
    let machine = Machine::filled();
    let view = machine.state.view();
    let all = read(&view, &RangeQuery::latest(KeyRange::all()));
    assert_eq!(all.count, i64::try_from(KEYS).expect("is small"));
    assert!(all.kvs.iter().map(|kv| kv.key.clone()).eq((0..KEYS).map(key)));
    let limit = INDEX_PAGE_KEYS as u64 + 1;
    let query = RangeQuery { limit: Some(limit), ..RangeQuery::latest(KeyRange::all()) };
    let part = read(&view, &query);
    assert_eq!((part.kvs.len() as u64, part.count, part.more), (limit, all.count, true));
    let uncounted = view.range_uncounted(&query, Access::Disk).expect("reads").expect("is fine");
    assert_eq!(uncounted.kvs, part.kvs);
    assert!(uncounted.more && uncounted.count < all.count);
}

/// Whatever its order, filter and limit, and whatever is written meanwhile, it has the keys of the decoded answer.
#[test]
fn a_large_answer_is_read_in_pieces() {
    let long_key = |number| Bytes::from([&key(number)[..], &[b'k'; 3000]].concat());
    let mut machine = Machine::with_keys(0);
    let put = |machine: &mut Machine, number| {
        let Command::Put(put) = common::put_k("value") else { unreachable!("it is a put") };
        machine.apply(Command::Put(Put { key: long_key(number), ..put })).expect("is accepted");
    };
    (0..KEYS).rev().for_each(|number| put(&mut machine, number));
    machine.checkpoint();
    let view = machine.state.view();
    let all = RangeQuery::latest(KeyRange::all());
    for query in [
        RangeQuery { keys_only: true, ..all.clone() },
        RangeQuery { limit: Some(500), ..all.clone() },
        RangeQuery { filter: RevisionFilter { max_create: 600, ..all.filter }, ..all.clone() },
        RangeQuery { sort_target: SortTarget::Mod, keys_only: true, ..all.clone() },
        RangeQuery { sort_order: SortOrder::Descend, limit: Some(500), ..all.clone() },
        all,
    ] {
        let encoded = |query| view.range_encoded(&query, Access::Disk).unwrap().unwrap().kvs;
        let EncodedKvs::InPieces(mut keys) = encoded(query.clone()) else { panic!("{query:?}") };
        let (bytes, mut sent) = (keys.left_bytes(), Vec::new());
        while let Some(piece) = keys.next_piece(100_000).expect("reads") {
            assert!((1..110_000).contains(&piece.len()), "{}", piece.len());
            put(&mut machine, sent.len() % (2 * KEYS));
            sent.extend(piece);
        }
        assert_eq!((bytes, keys.left_bytes()), (sent.len() as u64, 0));
        let mut whole = Vec::new();
        for kv in read(&view, &query).kvs {
            let one = RangeQuery { range: KeyRange::Key(kv.key), ..query.clone() };
            let EncodedKvs::Whole(kv) = encoded(one) else { panic!("it is small") };
            whole.extend_from_slice(&kv[EncodedKvs::ROOM..]);
        }
        assert!(sent == whole, "{query:?}");
    }
}

#[test]
fn a_view_does_not_see_what_follows() {
    let mut machine = Machine::filled();
    let view = machine.state.view();
    let before = read(&view, &RangeQuery::latest(KeyRange::all()));
    machine.put(3, "second");
    let delete = DeleteRange { range: KeyRange::all(), prev_kv: true };
    let Ok(Response::DeleteRange(answer)) = machine.apply(Command::DeleteRange(delete)) else {
        panic!("a delete answers as one");
    };
    assert_eq!(answer.deleted, i64::try_from(KEYS).expect("is small"));
    assert_eq!(answer.prev_kvs.len(), KEYS);
    assert_eq!(read(&view, &RangeQuery::latest(KeyRange::all())), before);
    assert_eq!(read(&machine.state.view(), &RangeQuery::latest(KeyRange::all())).count, 0);
    machine.state.check().expect("holds");
}

#[test]
fn what_is_not_in_memory_is_a_miss_until_the_disk_may_be_used() {
    let mut machine = Machine::filled();
    let view = machine.state.view();
    let query = RangeQuery::latest(KeyRange::Key(key(7)));
    assert!(view.range(&query, Access::Memory).is_ok(), "nothing left memory yet");
    machine.checkpoint();
    assert!(matches!(view.range(&query, Access::Memory), Err(ReadError::Miss)));
    assert_eq!(read(&view, &query).kvs[0].value, "first");
    let keys_only = RangeQuery { keys_only: true, ..query };
    assert!(view.range(&keys_only, Access::Memory).is_ok(), "the index knows all but the value");
}

/// Reads from memory keep other requests waiting, so every kind of read is stopped if it takes too long.
#[test]
fn a_long_read_is_a_miss_until_it_may_take_its_time() {
    let mut machine = Machine::with_keys(READ_KEYS_AHEAD + INDEX_PAGE_KEYS);
    let before = machine.state.view().revision();
    machine.put(0, "second");
    let view = machine.state.view();
    let all = RangeQuery::latest(KeyRange::all());
    let page = RangeQuery { limit: Some(10), ..all.clone() };
    let count = RangeQuery { count_only: true, ..all.clone() };
    let page_of_before = RangeQuery { revision: Some(before), ..page.clone() };
    for quick in [&page, &count, &page_of_before] {
        assert!(view.range(quick, Access::Memory).is_ok(), "{quick:?}");
    }
    for long in [&all, &RangeQuery { keys_only: true, ..all.clone() }] {
        assert!(matches!(view.range(long, Access::Memory), Err(ReadError::Miss)), "{long:?}");
        assert_eq!(read(&view, long).count, read(&view, &count).count);
    }
    assert!(matches!(view.hash_kv(0, Access::Memory), Err(ReadError::Miss)));

    let target = CompareTarget::Version(0);
    let compare =
        |range| Compare { range, operator: CompareOperator::Greater, target: target.clone() };
    let some = KeyRange::Between { start: key(0), end: key(INDEX_PAGE_KEYS + 1) };
    let txn = |range, count| Txn { compares: vec![compare(range); count], ..Txn::default() };
    assert!(view.txn(&txn(KeyRange::Key(key(1)), 128), Access::Memory).is_ok());
    let many = txn(some, 128);
    assert!(matches!(view.txn(&many, Access::Memory), Err(ReadError::Miss)), "all count together");
    assert!(view.txn(&many, Access::Disk).expect("reads").expect("is accepted").succeeded);
    assert!(machine.apply(Command::Txn(many)).is_ok(), "the state machine knows no such limit");
}

#[test]
fn a_long_read_ends_when_nobody_waits_for_it() {
    let machine = Machine::with_keys(READ_KEYS_AHEAD + INDEX_PAGE_KEYS);
    let caller = Arc::new(());
    let view = machine.state.view().asked_by(&caller);
    let all = RangeQuery::latest(KeyRange::all());
    assert!(view.range(&all, Access::Disk).is_ok());
    drop(caller);
    assert!(matches!(view.range(&all, Access::Disk), Err(ReadError::Miss)));
}

#[test]
fn a_comparison_looks_at_every_page() {
    let mut machine = Machine::filled();
    let compare = Compare {
        range: KeyRange::all(),
        operator: CompareOperator::Equal,
        target: CompareTarget::Value("first".into()),
    };
    let txn = Txn { compares: vec![compare], ..Txn::default() };
    let succeeded = |machine: &Machine| {
        let view = machine.state.view();
        view.txn(&txn, Access::Disk).expect("reads").expect("is accepted").succeeded
    };
    assert!(succeeded(&machine));
    machine.put(KEYS - 1, "second");
    assert!(!succeeded(&machine));
}

#[test]
fn compaction_frees_blocks_and_what_is_left_opens_again() {
    let mut machine = Machine::filled();
    machine.checkpoint();
    for number in 0..KEYS {
        machine.put(number, "second");
    }
    machine.checkpoint();
    let even = (0..KEYS).step_by(2);
    for number in even.clone() {
        let range = KeyRange::Key(key(number));
        machine
            .apply(Command::DeleteRange(DeleteRange { range, prev_kv: false }))
            .expect("is fine");
    }
    machine.put(1, "third");
    let revision = machine.state.view().revision();
    let before = machine.state.view().live_bytes();
    machine.apply(Command::Compact(Compact { revision: revision.0 })).expect("is accepted");
    let mut steps = 0;
    while machine.state.compact_step(64).expect("compacts") == CompactProgress::More {
        steps += 1;
        if steps == 3 {
            // In the middle of a compaction: what it hasn't removed yet must not be visible after opening.
            machine.checkpoint();
            let crashed = Arc::new(machine.store.crash());
            let reopened = open(&crashed);
            reopened.check().expect("holds");
            assert_eq!(reopened.view().count(), (KEYS - even.len()) as u64);
        }
    }
    assert!(steps > 10, "a step is small");
    machine.state.publish();
    machine.state.check().expect("holds");
    assert!(machine.state.view().live_bytes() < before / 2);
    let hash = machine.state.view().hash_kv(0, Access::Disk).expect("reads");
    let freed = machine.checkpoint();
    assert!(freed > 20, "only {freed} blocks were freed");
    machine.reopen();
    let view = machine.state.view();
    assert_eq!(view.hash_kv(0, Access::Disk).expect("reads"), hash);
    assert_eq!(view.count(), (KEYS - even.len()) as u64);
    let found = read(&view, &RangeQuery::latest(KeyRange::Key(key(1))));
    assert_eq!((&found.kvs[0].value, found.kvs[0].version), (&Bytes::from("third"), 3));
    assert_eq!(view.revision(), revision);
    assert!(view.revision() > Revision::FIRST);
}

#[test]
fn what_compaction_left_in_many_blocks_is_packed_into_few() {
    let mut machine = Machine::filled();
    machine.checkpoint();
    for number in (0..KEYS).filter(|number| number % 10 != 0) {
        let range = KeyRange::Key(key(number));
        machine
            .apply(Command::DeleteRange(DeleteRange { range, prev_kv: false }))
            .expect("is fine");
    }
    machine.put(0, "second");
    let revision = machine.state.view().revision();
    machine.apply(Command::Compact(Compact { revision: revision.0 })).expect("is accepted");
    while machine.state.compact_step(64).expect("compacts") == CompactProgress::More {}
    machine.checkpoint();
    let blocks =
        |machine: &Machine| machine.store.meta().expect("is there").map(|meta| meta.blocks);
    let before = blocks(&machine).expect("is there");
    let hash = machine.state.view().hash_kv(0, Access::Disk).expect("reads");
    let mut after = None;
    while let Some(sparse) =
        machine.state.view().sparse_after(after, &|it| it.is_sparse()).expect("reads")
    {
        after = Some(sparse.last());
        machine.state.merge(sparse).expect("merges");
    }
    machine.state.check().expect("holds");
    machine.checkpoint();
    let packed = blocks(&machine).expect("is there");
    assert!(packed * 5 < before, "{before} blocks became {packed}");
    assert!(
        machine.state.view().sparse_after(None, &|it| it.is_sparse()).expect("reads").is_none(),
        "once is enough"
    );
    machine.reopen();
    assert_eq!(machine.state.view().hash_kv(0, Access::Disk).expect("reads"), hash);
}
