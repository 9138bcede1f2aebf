//! A store that is rewritten while it is in use: it gets smaller, and its content stays the same.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::conformance::{block_id, checkpoint, content};
use kvd_core::checkpoint::{Checkpoint, CheckpointStore, Table};
use kvd_storage::sled_store::{Copied, Rewrite, SledStore};

use crate::store_common::{copy, open};

/// Blocks of the first checkpoint; every tenth of them stays. There are so many that the megabytes of an empty sled
/// store do not matter.
const BLOCKS: i64 = 4000;

/// A store with nine tenths of garbage.
fn mostly_garbage(dir: &Path) -> Arc<SledStore> {
    let store = open(dir).unwrap();
    let mut full = checkpoint(1).row(Table::Lease, "7", "a").row(Table::Member, "9", "m").rows(2);
    let mut freed = checkpoint(2).delete(Table::Lease, "7").rows(1);
    for main in 0..BLOCKS {
        // Some blocks have several items.
        let bytes = if main % 50 == 0 { 20_000 } else { 4000 };
        full = full.block(main, vec![u8::try_from(main % 251).unwrap(); bytes]);
        if main % 10 != 0 {
            freed = freed.free(main, 1);
        }
    }
    store.commit(&full.blocks(BLOCKS.cast_unsigned()).build()).unwrap();
    store.commit(&freed.blocks(BLOCKS.cast_unsigned() / 10).build()).unwrap();
    Arc::new(store)
}

/// A checkpoint that writes one block, frees an old one and one of the previous checkpoint, and changes a row.
fn change(sequence: u64) -> Checkpoint {
    let main = |sequence: u64| BLOCKS + sequence.cast_signed();
    let mut draft = checkpoint(sequence)
        .block(main(sequence), vec![1; 9000])
        .free(10 * sequence.cast_signed(), 1)
        .row(Table::Member, "9", format!("{sequence}"))
        .rows(1);
    if sequence > 3 {
        draft = draft.free(main(sequence - 1), sequence - 1);
    }
    draft.blocks(BLOCKS.cast_unsigned() / 10 + 1 - (sequence - 2)).build()
}

#[test]
fn it_holds_the_same_in_less_room_whatever_is_committed_meanwhile() {
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (folder.path().join("state-1"), folder.path().join("state-2"));
    let store = mostly_garbage(&old);
    let before = store.size_bytes().unwrap();
    let mut rewrite = Rewrite::begin(Arc::clone(&store), open(&new).unwrap()).unwrap();
    let (mut sequence, mut steps) = (2, 0);
    while rewrite.step().unwrap() == Copied::Partly || steps == 0 {
        steps += 1;
        if sequence < 12 {
            sequence += 1;
            store.commit(&change(sequence)).unwrap();
        }
    }
    assert!(steps > 2, "a step is small");
    // There may be one more commit after the last step.
    sequence += 1;
    store.commit(&change(sequence)).unwrap();
    let expected = content(&*store).unwrap();
    let unfinished = folder.path().join("unfinished");
    copy(&new, &unfinished);
    let rewritten = rewrite.finish().unwrap();
    assert_eq!(content(&rewritten).unwrap(), expected);
    let after = rewritten.size_bytes().unwrap();
    assert!(after * 4 < before, "{before} bytes before, {after} after");

    assert_eq!(open(&unfinished).unwrap().meta().unwrap(), None, "without a meta it is none");
    // The new store continues at the old one's sequence, and survives a crash.
    rewritten.commit(&change(sequence + 1)).unwrap();
    let next = content(&rewritten).unwrap();
    let killed = folder.path().join("killed");
    copy(&new, &killed);
    assert_eq!(content(&open(&killed).unwrap()).unwrap(), next);
}

/// A packed block gets its name from among the blocks whose records it contains. Those are so many that they are not
/// deleted one by one.
#[test]
fn a_block_that_lives_among_dead_ones_is_copied() {
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("state-1");
    let store = open(&old).unwrap();
    let full = (1..=2000).fold(checkpoint(1), |draft, main| draft.block(main, "block"));
    store.commit(&full.blocks(2000).build()).unwrap();
    store
        .commit(&checkpoint(2).free_run(11..=2000, 1).block(50, "packed").blocks(11).build())
        .unwrap();
    let expected = content(&store).unwrap();
    let reopened = folder.path().join("reopened");
    copy(&old, &reopened);
    for (store, to) in [(store, "state-2"), (open(&reopened).unwrap(), "state-3")] {
        let new = open(&folder.path().join(to)).unwrap();
        let mut rewrite = Rewrite::begin(Arc::new(store), new).unwrap();
        while rewrite.step().unwrap() == Copied::Partly {}
        assert_eq!(content(&rewrite.finish().unwrap()).unwrap(), expected, "{to}");
    }
}

#[test]
fn one_that_is_given_up_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("state-1");
    let store = mostly_garbage(&old);
    let before = content(&*store).unwrap();
    let mut rewrite =
        Rewrite::begin(Arc::clone(&store), open(&folder.path().join("state-2")).unwrap()).unwrap();
    assert_eq!(rewrite.step().unwrap(), Copied::Partly);
    drop(rewrite);
    assert_eq!(content(&*store).unwrap(), before);
    store.commit(&change(3)).unwrap();
    assert!(store.block(block_id(30, 1)).unwrap().is_none());
    assert_eq!(store.block(block_id(40, 1)).unwrap().unwrap(), Bytes::from(vec![40; 4000]));
    let full = open(&folder.path().join("state-3")).unwrap();
    full.commit(&checkpoint(1).rows(0).build()).unwrap();
    assert!(Rewrite::begin(store, full).is_err(), "only an empty store takes another's place");
}
