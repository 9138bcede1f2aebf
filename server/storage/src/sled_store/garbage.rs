//! Deletes records that no longer belong to the state, a bounded number with each commit.
//!
//! The records covered by a mark are deleted first. The mark is deleted with a later commit, when that commit's syncs
//! have made the deletion durable. In the other order, a crash would bring the records back.

use std::ops::Range;
use std::sync::atomic::Ordering;

use kvd_core::checkpoint::{BlockId, StoreError};

use super::items::Assembly;
use super::keys::{self, Name};
use super::{SledStore, commit, dead_ranges, failed, items};

/// Number of records to delete and marks to check with each commit, in addition to four for each record that the commit
/// itself turned into garbage. Each mark is checked twice, so the collector catches up.
const STEP: usize = 1024;

/// If one commit turns more records than this into garbage, a large compaction is going on. More garbage will follow,
/// perhaps not with the next commit, and only the final amount shows whether to delete the records one by one.
const MASS_RECORDS: usize = 1024;

/// The fraction of all garbage that is checked with each further commit, so that large amounts are deleted within some
/// dozen commits.
const CATCH_UP: usize = 16;

/// Up to this amount, garbage is always deleted: such a small store is not worth rewriting.
const HOPELESS_RECORDS: u64 = 20_000;

/// Bytes that sled writes for a deletion.
const DELETION_BYTES: u64 = 64;

/// Number of records deleted while the lock shared with readers is held once.
const HOLD: usize = 32;

/// Deletes some of the records that are garbage as of a durable checkpoint. Does nothing during a visit of all records,
/// because the visitor may still need them.
pub(super) fn collect(store: &SledStore, durable: u64, fresh: usize) -> Result<(), StoreError> {
    // After a crash, the last sealed checkpoint counts, and it needs the garbage of any later one.
    assert!(durable <= store.sequence(), "garbage is deleted before its checkpoint is sealed");
    let Some(_no_visits) = store.visits.try_write() else {
        return Ok(());
    };
    let is_mass = fresh > MASS_RECORDS;
    let was_mass = store.is_compacted.swap(is_mass, Ordering::Relaxed);
    // Leaves the garbage if the store is being rewritten without it, or will be soon, or may be once the compaction is
    // complete.
    if is_mass || was_mass || store.changes().are_followed() || is_hopeless(store) {
        return Ok(());
    }
    let garbage = usize::try_from(store.garbage.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
    let mut left = STEP + 4 * fresh + garbage / CATCH_UP;
    // A deletion is a write too, and the commit is durable by now. So without room, the garbage stays.
    match commit::assert_room(store, DELETION_BYTES * left.min(2 * garbage + fresh) as u64) {
        Err(StoreError::NoSpace) => return Ok(()),
        other => other?,
    }
    forget_older_metas(store, durable)?;
    let marks = store.tree.scan_prefix([keys::GARBAGE]).take(left);
    for mark in marks.collect::<Result<Vec<_>, _>>().map_err(failed)? {
        left = left.saturating_sub(collect_one(store, &mark, durable, left)?);
        if left == 0 {
            break;
        }
    }
    store.pace.flush(&store.tree)
}

/// Whether most of the store is garbage. Then deleting it record by record would rewrite most pages, and a new store
/// costs less.
fn is_hopeless(store: &SledStore) -> bool {
    let covered = store.covered.read();
    let alive = covered.as_ref().map_or(0, |covered| covered.meta.blocks + covered.meta.rows);
    store.garbage.load(Ordering::Relaxed) > alive.max(HOPELESS_RECORDS)
}

/// Deletes some records covered by a mark, or the mark itself if no such record is left. Returns the amount of work.
fn collect_one(
    store: &SledStore,
    (mark, value): &(sled::IVec, sled::IVec),
    durable: u64,
    most: usize,
) -> Result<usize, StoreError> {
    let unknown = || StoreError::Corrupt(format!("unknown mark {}", items::hex(mark)));
    let (name, chunk) = Name::parse(mark).ok_or_else(unknown)?;
    let Name::Garbage { dead, sequence } = name else { return Err(unknown()) };
    if sequence > durable {
        return Ok(1);
    }
    let mut last = Assembly::default();
    last.push(mark, chunk, value).map_err(StoreError::Corrupt)?;
    let blocks = blocks_of(&dead, last.finish().as_deref())?;
    let range = match &blocks {
        Some(blocks) => keys::block(blocks.start)..keys::block(blocks.end),
        None => keys::item(&dead, 0)..keys::item(&dead, u32::MAX),
    };
    // Blocks that a later checkpoint wrote there are alive.
    let is_dead = |key: &sled::IVec| match Name::parse(key) {
        Some((name, _)) => name.sequence() < sequence,
        None => false,
    };
    // Large records have several items.
    let (mut deleted, mut records) = (0, 0);
    while deleted < most {
        let _no_reads = store.reads.write();
        let some = store.tree.range(range.clone()).keys();
        let some = some.filter(|key| key.as_ref().map_or(true, is_dead)).take(HOLD);
        let some = some.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        for key in &some {
            store.tree.remove(key).map_err(failed)?;
        }
        deleted += some.len();
        records += some.iter().filter(|key| key.ends_with(&[0; 4])).count();
        if some.len() < HOLD {
            break;
        }
    }
    if deleted == 0 {
        store.tree.remove(mark).map_err(failed)?;
        if let Some(blocks) = blocks {
            store.dead_ranges.write().clear(&blocks, sequence);
        }
    }
    let fewer = |garbage: u64| Some(garbage.saturating_sub(records as u64));
    let _never_refused = store.garbage.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fewer);
    Ok(deleted.max(1))
}

/// The names of the blocks covered by a mark: one block, or a range up to the last one that it names. `None` if the
/// mark covers a row.
pub(super) fn blocks_of(
    dead: &[u8],
    last: Option<&[u8]>,
) -> Result<Option<Range<BlockId>>, StoreError> {
    let last = last.filter(|last| !last.is_empty()).unwrap_or(dead);
    match (Name::parse_name(dead), Name::parse_name(last)) {
        (Some(Name::Block(first)), Some(Name::Block(last))) => {
            Ok(Some(dead_ranges::names(first, last)))
        }
        (Some(Name::Row { .. }), Some(Name::Row { .. })) => Ok(None),
        _ => Err(StoreError::Corrupt(format!("unknown mark of {}", items::hex(dead)))),
    }
}

fn forget_older_metas(store: &SledStore, durable: u64) -> Result<(), StoreError> {
    for key in store.tree.range(vec![keys::META]..keys::meta(durable)).keys() {
        store.tree.remove(key.map_err(failed)?).map_err(failed)?;
    }
    Ok(())
}
