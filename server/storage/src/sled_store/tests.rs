//! Tests that look into the store: which records are still in the tree.

use kvd_core::checkpoint::conformance::{self, checkpoint};

use super::*;

fn options() -> StoreOptions {
    StoreOptions::for_tests(Plan::AMPLE)
}

fn open(dir: &Path) -> SledStore {
    SledStore::open(dir, options()).unwrap()
}

/// Number of keys of each kind in the tree: blocks, rows, metas, garbage marks.
fn census(store: &SledStore) -> [usize; 4] {
    [keys::BLOCK, keys::ROW, keys::META, keys::GARBAGE]
        .map(|kind| store.tree.scan_prefix([kind]).count())
}

#[test]
fn garbage_goes_record_first_and_mark_later() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let first = checkpoint(1).block(2, "two").block(9, vec![9; 10_000]).row(Table::Lease, "7", "a");
    store.commit(&first.blocks(2).rows(1).build()).unwrap();
    assert_eq!(census(&store), [3, 1, 1, 0]);

    let second = checkpoint(2).free(9, 1).row(Table::Lease, "7", "b").blocks(1).rows(1).build();
    store.commit_without_meta(&second).unwrap();
    assert_eq!(census(&store), [3, 2, 1, 2], "nothing is deleted before the meta is durable");
    store.commit(&second).unwrap();
    assert_eq!(census(&store), [1, 1, 1, 2], "marks outlive what they name by one commit");
    store.commit(&checkpoint(3).blocks(1).rows(1).build()).unwrap();
    assert_eq!(census(&store), [1, 1, 1, 0]);
}

#[test]
fn a_hurried_commit_makes_no_pauses_but_the_next_one_does() {
    let folder = tempfile::tempdir().unwrap();
    let (pause, pauses) = std::sync::mpsc::channel();
    let rest = Arc::new(move |length| pause.send(length).unwrap());
    let store = SledStore::open(folder.path(), StoreOptions { rest, ..options() }).unwrap();
    store.hurry(1);
    store.commit(&checkpoint(1).block(2, "two").blocks(1).build()).unwrap();
    assert_eq!(pauses.try_iter().count(), 0);
    store.hurry(1);
    store.commit(&checkpoint(2).block(3, "three").blocks(2).build()).unwrap();
    assert_ne!(pauses.try_iter().count(), 0);
}

#[test]
fn one_mark_speaks_for_a_run() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let full = (1..=100).fold(checkpoint(1), |draft, main| draft.block(main, "block"));
    store.commit(&full.blocks(100).build()).unwrap();
    let freed = checkpoint(2).free_run(11..=100, 1).blocks(10).build();
    store.commit_without_meta(&freed).unwrap();
    assert_eq!(census(&store), [100, 0, 1, 1]);
    store.commit(&freed).unwrap();
    assert_eq!(census(&store), [10, 0, 1, 1]);
    assert!(store.dead_ranges().hold(conformance::block_id(50, 1)));
    store.commit(&checkpoint(3).blocks(10).build()).unwrap();
    assert_eq!(census(&store), [10, 0, 1, 0]);
    assert!(
        !store.dead_ranges().hold(conformance::block_id(50, 1)),
        "what is gone takes no memory"
    );
}

#[test]
fn an_older_row_does_not_pass_for_a_lost_newer_one() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    for sequence in 1..=2 {
        let row = checkpoint(sequence).row(Table::Lease, "7", format!("{sequence}")).rows(1);
        store.commit(&row.build()).unwrap();
    }
    // As if sled had lost one page of the newest checkpoint: the number of rows is still correct.
    let old = keys::row(Table::Lease, b"7", 1);
    for (key, value) in items::encode(&old, b"1") {
        store.tree.insert(key, value).unwrap();
    }
    store.tree.remove(keys::item(&keys::row(Table::Lease, b"7", 2), 0)).unwrap();
    store.tree.remove(keys::item(&keys::garbage(&old, 2), 0)).unwrap();
    drop(store);
    let Err(OpenError::Broken { reason }) = SledStore::open(folder.path(), options()) else {
        panic!("an older row was served");
    };
    assert!(reason.contains("not those of the meta"), "{reason}");
}

/// Any limit or device may fail temporarily, even on all members at once.
#[test]
fn what_the_system_refuses_says_nothing_of_the_content() {
    let system = [rustix::io::Errno::IO, rustix::io::Errno::MFILE, rustix::io::Errno::DQUOT];
    for refusal in system.map(io::Error::from) {
        let folder = tempfile::tempdir().unwrap();
        let text = refusal.to_string();
        // Once sled has failed, it returns copies of the first error.
        let error = sled::Error::Io(refusal).clone();
        let opened =
            MirroredStore::open_and_read(folder.path(), options(), |_| Err::<(), _>(failed(error)));
        assert!(matches!(opened, Err(OpenError::Io { .. })), "{text}");
        open(folder.path());
    }
    let short = io::Error::from(io::ErrorKind::UnexpectedEof);
    assert!(matches!(failed(short), StoreError::Corrupt(_)));
}

#[test]
fn the_collector_waits_for_visitors() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let row = |sequence: u64| {
        checkpoint(sequence).row(Table::Lease, "7", format!("{sequence}")).rows(1).build()
    };
    store.commit(&row(1)).unwrap();
    store
        .rows(&mut |_, _, seen| {
            assert_eq!(seen, "1");
            store.commit(&row(2))?;
            assert_eq!(census(&store)[1], 2, "the visitor may still need the old row");
            Ok(())
        })
        .unwrap();
    store.commit(&row(3)).unwrap();
    assert_eq!(census(&store)[1], 1);
}

/// The power may fail while the items of a dead row are being deleted, the first ones first.
#[test]
fn what_is_left_of_a_dead_row_is_not_copied() {
    let folder = tempfile::tempdir().unwrap();
    let (from, to) = (folder.path().join("state-1"), folder.path().join("state-2"));
    let store = open(&from);
    let (live, large) = (checkpoint(1).row(Table::Lease, "6", "a"), "x".repeat(20_000));
    store.commit(&live.row(Table::Lease, "7", large.clone()).rows(2).build()).unwrap();
    store.commit(&checkpoint(2).row(Table::Lease, "7", "b").rows(2).build()).unwrap();
    let dead = items::encode(&keys::row(Table::Lease, b"7", 1), large.as_bytes());
    let (key, value) = dead.into_iter().next_back().unwrap();
    store.tree.insert(key, value).unwrap();
    let expected = conformance::content(&store).unwrap();
    let mut copy = Rewrite::begin(Arc::new(store), open(&to)).unwrap();
    while copy.step().unwrap() == Copied::Partly {}
    drop(copy.finish().unwrap());
    assert_eq!(conformance::content(&open(&to)).unwrap(), expected);
}

#[test]
fn items_in_the_tree_are_a_promise() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let first = checkpoint(1).block(2, "B").row(Table::Lease, "7", "R").blocks(1).rows(1).build();
    store.commit(&first).unwrap();
    store.commit(&checkpoint(2).row(Table::Lease, "7", "S").blocks(1).rows(1).build()).unwrap();
    let items: Vec<String> = store
        .tree
        .iter()
        .map(|item| item.unwrap())
        .filter(|(key, _)| key[0] != keys::META)
        .map(|(key, value)| format!("{} {}", items::hex(&key), items::hex(&value)))
        .collect();
    assert_eq!(items, GOLDEN);
}

/// The block of checkpoint 1, the mark for the row of checkpoint 1, the row of checkpoint 2.
const GOLDEN: [&str; 3] = [
    "62800000000000000200000000000000000000000100000000 010000000142509dc12e",
    "6774013700010000000000000001000000000000000200000000 01000000013c82721e",
    "7401370001000000000000000200000000 010000000153689e34cb",
];
