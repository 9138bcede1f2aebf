//! Reads everything that the last meta covers, and verifies that nothing is missing.
//!
//! Each item's checksum, the completeness of each record, the number of records and the digest over their names must
//! match the meta. An opened store is verified once: by the visits of its reader, and by a scan of the records that
//! were not visited.
//!
//! A start waits for this, so two threads share the work: during a visit, one reads the next items ahead; of blocks
//! that are not visited, each thread verifies one half.

use std::collections::BTreeSet;
use std::ops::{Range, RangeBounds};
use std::sync::mpsc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Meta, StoreError};
use kvd_core::ids::{ChangeId, Revision};

use super::dead_ranges::DeadRanges;
use super::items::Assembly;
use super::keys::{self, Name};
use super::meta::{Covered, digest};
use super::opening::beside;
use super::{SledStore, failed, garbage, items};

type Visit<'a> = &'a mut dyn FnMut(Name, Bytes) -> Result<(), StoreError>;

/// A key of the tree with its value.
type Item = Result<(sled::IVec, sled::IVec), StoreError>;

/// Number of items that the visitor's thread gets at a time, because waking a thread costs more than an item.
const BATCH_ITEMS: usize = 32;

/// Number of batches that are read ahead of the visitor: about a megabyte.
const READ_AHEAD: usize = 6;

/// The result of a scan.
#[derive(Default)]
struct ScanResult {
    records: u64,
    digest: u64,
    /// The name of the first record of an unfinished commit.
    above: Option<Vec<u8>>,
    /// Live blocks between dead ones.
    spared: Vec<BlockId>,
}

impl ScanResult {
    fn and(mut self, other: Self) -> Self {
        self.spared.extend(other.spared);
        Self {
            records: self.records + other.records,
            digest: self.digest.wrapping_add(other.digest),
            above: self.above.or(other.above),
            spared: self.spared,
        }
    }
}

/// The parts of the store that visits have verified while it is being opened.
#[derive(Default)]
pub(super) struct Proof {
    /// Whether records above the last meta were seen.
    above: bool,
    blocks: Option<ScanResult>,
    rows: Option<ScanResult>,
}

/// Records that no longer belong to the state.
#[derive(Default)]
pub(super) struct Dead {
    pub(super) blocks: DeadRanges,
    /// Names of rows.
    rows: BTreeSet<Vec<u8>>,
}

impl Dead {
    fn hold(&self, name: &Name, bytes: &[u8]) -> bool {
        match name {
            Name::Block(id) => self.blocks.hold(*id),
            _ => self.rows.contains(bytes),
        }
    }
}

/// Visits every live record of one kind, in order, and checks that their number matches the meta.
pub(super) fn visit(store: &SledStore, kind: u8, visit: Visit<'_>) -> Result<(), StoreError> {
    let _visits = store.visits.read();
    let covered = store.covered.read().clone();
    let Some(Covered { meta, .. }) = covered else {
        return Ok(());
    };
    let (dead, _) = garbage_until(&store.tree, meta.sequence)?;
    let (batches, read) = mpsc::sync_channel(READ_AHEAD);
    let read_ahead = move || {
        let mut batch = Vec::new();
        for item in in_pages(&store.tree, all(kind)) {
            let has_failed = item.is_err();
            batch.push(item);
            if has_failed {
                break;
            }
            if batch.len() == BATCH_ITEMS && batches.send(std::mem::take(&mut batch)).is_err() {
                break;
            }
        }
        let _scan_failed = batches.send(batch);
    };
    let scanned = || scan(read.into_iter().flatten(), meta.sequence, &dead, visit);
    let found = beside(read_ahead, scanned).1?;
    check_count(kind, &found, &meta)?;
    if let Some(proof) = &mut *store.proof() {
        let part = if kind == keys::BLOCK { &mut proof.blocks } else { &mut proof.rows };
        *part = Some(found);
    }
    Ok(())
}

/// Returns the last committed meta and the blocks that are garbage as of it; neither is verified yet.
pub(super) fn begin(
    tree: &sled::Db,
    witnessed: Option<u64>,
) -> Result<(Option<Covered>, DeadRanges, Proof), StoreError> {
    let (covered, cut_short) = last_meta(tree)?;
    let sequence = covered.as_ref().map_or(0, |covered| covered.meta.sequence);
    if sequence < witnessed.unwrap_or(0) {
        return Err(StoreError::Corrupt(format!(
            "checkpoint {} was committed, the last one found is {sequence}",
            witnessed.unwrap_or(0)
        )));
    }
    let (dead, marks_above) = garbage_until(tree, sequence)?;
    Ok((covered, dead.blocks, Proof { above: marks_above || cut_short, ..Proof::default() }))
}

/// Verifies what no visit has verified since the store was opened, and deletes what an unfinished commit left above the
/// last meta.
pub(super) fn complete(store: &SledStore) -> Result<(), StoreError> {
    let Some(proof) = store.proof().take() else { return Ok(()) };
    let covered = store.covered.read().clone();
    let above = match &covered {
        Some(covered) => {
            let (above, spared) = prove(&store.tree, covered, proof)?;
            let mut dead_ranges = store.dead_ranges.write();
            spared.into_iter().for_each(|id| dead_ranges.spare(id));
            above
        }
        None => Some(Vec::new()),
    };
    // One scan verifies and also looks for records above the meta; a second one is needed only if there are some to
    // delete.
    if let Some(from) = above {
        drop_above(&store.tree, store.sequence(), from)?;
    }
    Ok(())
}

/// Compares the records with the meta, and reads those that no visit has verified. If there are records above the
/// meta, returns a key that none of them is before; also returns which live blocks lie between dead ones.
pub(super) fn prove(
    tree: &sled::Db,
    covered: &Covered,
    proof: Proof,
) -> Result<(Option<Vec<u8>>, Vec<BlockId>), StoreError> {
    let meta = &covered.meta;
    let (dead, marks_above) = garbage_until(tree, meta.sequence)?;
    let read = |part| scan(in_pages(tree, part), meta.sequence, &dead, &mut |_, _| Ok(()));
    let blocks = match proof.blocks {
        Some(blocks) => blocks,
        None => {
            let Range { start, end } = all(keys::BLOCK);
            let middle = middle_of_blocks(tree)?;
            let (older, newer) =
                beside(|| read(start..middle.clone()), || read(middle.clone()..end));
            older?.and(newer?)
        }
    };
    let rows = match proof.rows {
        Some(rows) => rows,
        None => read(all(keys::ROW))?,
    };
    check_count(keys::BLOCK, &blocks, meta)?;
    check_count(keys::ROW, &rows, meta)?;
    // Blocks sort first, and are most of the store.
    let behind_blocks = proof.above || marks_above || rows.above.is_some();
    let above = blocks.above.clone().or_else(|| behind_blocks.then(|| all(keys::BLOCK).end));
    let found = blocks.and(rows);
    if found.digest != covered.digest {
        return Err(StoreError::Corrupt("records are not those of the meta".to_owned()));
    }
    Ok((above, found.spared))
}

/// Verifies the blocks of a store without garbage, on this thread only. This needs less memory than two halves at once,
/// and less CPU time while a member is serving.
pub(super) fn prove_blocks(tree: &sled::Db, sequence: u64) -> Result<Proof, StoreError> {
    let items = in_pages(tree, all(keys::BLOCK));
    let blocks = scan(items, sequence, &Dead::default(), &mut |_name, _block| Ok(()))?;
    Ok(Proof { blocks: Some(blocks), ..Proof::default() })
}

fn check_count(kind: u8, found: &ScanResult, meta: &Meta) -> Result<(), StoreError> {
    let (what, claimed) =
        if kind == keys::BLOCK { ("blocks", meta.blocks) } else { ("rows", meta.rows) };
    if found.records == claimed {
        return Ok(());
    }
    let found = found.records;
    Err(StoreError::Corrupt(format!("{found} {what} found, the meta covers {claimed}")))
}

/// The key that splits the blocks into two halves, by their revisions.
fn middle_of_blocks(tree: &sled::Db) -> Result<Vec<u8>, StoreError> {
    let mut keys = tree.scan_prefix([keys::BLOCK]).keys();
    let (Some(first), Some(last)) = (keys.next(), keys.next_back()) else {
        return Ok(all(keys::BLOCK).end);
    };
    let revision = |key: sled::Result<sled::IVec>| match Name::parse(&key.map_err(failed)?) {
        Some((Name::Block(id), _)) => Ok(id.first.main.0),
        _ => Err(StoreError::Corrupt("unknown block".to_owned())),
    };
    let main = Revision(revision(first)?.midpoint(revision(last)?));
    Ok(keys::blocks_from(ChangeId { main, sub: 0 }))
}

/// The key range of one kind.
fn all(kind: u8) -> Range<Vec<u8>> {
    vec![kind]..vec![kind + 1]
}

/// Returns the complete meta with the highest sequence, and whether there is an incomplete one, which was never
/// committed.
fn last_meta(tree: &sled::Db) -> Result<(Option<Covered>, bool), StoreError> {
    let mut last = None;
    let mut cut_short = false;
    each_record(in_pages(tree, all(keys::META)), &mut |name, _, assembly| {
        let Some(payload) = assembly?.finish() else {
            cut_short = true;
            return Ok(());
        };
        let covered = Covered::decode(&payload)
            .filter(|covered| covered.meta.sequence == name.sequence())
            .ok_or_else(|| StoreError::Corrupt("a meta cannot be read".to_owned()))?;
        last = Some(covered);
        Ok(())
    })?;
    Ok((last, cut_short))
}

/// Deletes, durably, all records with a sequence above the last meta's, from this key on.
pub(super) fn drop_above(tree: &sled::Db, sequence: u64, from: Vec<u8>) -> Result<(), StoreError> {
    let mut dropped = false;
    for item in in_pages(tree, from..) {
        let (key, _) = item?;
        let Some((name, _)) = Name::parse(&key) else {
            return Err(StoreError::Corrupt(format!("unknown key {}", items::hex(&key))));
        };
        if name.sequence() > sequence {
            tree.remove(&key).map_err(failed)?;
            dropped = true;
        }
    }
    if dropped {
        tree.flush().map_err(failed)?;
    }
    Ok(())
}

/// Returns everything that is garbage as of a checkpoint, and whether there are marks above it.
fn garbage_until(tree: &sled::Db, sequence: u64) -> Result<(Dead, bool), StoreError> {
    let mut dead = Dead::default();
    let (mut runs, mut above) = (Vec::new(), false);
    each_record(in_pages(tree, all(keys::GARBAGE)), &mut |name, _, assembly| {
        let last = assembly?.finish();
        let Name::Garbage { dead: record, sequence: since } = name else { return Ok(()) };
        if since > sequence {
            above = true;
        } else if let Some(names) = garbage::blocks_of(&record, last.as_deref())? {
            runs.push((since, names));
        } else {
            dead.rows.insert(record);
        }
        Ok(())
    })?;
    runs.sort_unstable_by_key(|(since, _)| *since);
    for (since, names) in runs {
        dead.blocks.bury(names, since);
    }
    Ok((dead, above))
}

/// Visits the live records among these items.
fn scan(
    items: impl Iterator<Item = Item>,
    sequence: u64,
    dead: &Dead,
    visit: Visit<'_>,
) -> Result<ScanResult, StoreError> {
    let mut found = ScanResult::default();
    each_record(items, &mut |name, bytes, assembly| {
        if name.sequence() > sequence {
            found.above.get_or_insert_with(|| bytes.to_vec());
        }
        if name.sequence() > sequence || dead.hold(&name, bytes) {
            return Ok(());
        }
        let payload = assembly?.finish().ok_or_else(|| {
            StoreError::Corrupt(format!("record {} is incomplete", items::hex(bytes)))
        })?;
        found.records += 1;
        found.digest = found.digest.wrapping_add(digest(bytes));
        if let Name::Block(id) = name
            && dead.blocks.surround(id)
        {
            found.spared.push(id);
        }
        visit(name, payload)
    })?;
    Ok(found)
}

type Each<'a> =
    &'a mut dyn FnMut(Name, &[u8], Result<Assembly, StoreError>) -> Result<(), StoreError>;

/// Groups items into records. Damaged items are passed on, because they do not matter in a garbage record.
fn each_record(items: impl Iterator<Item = Item>, each: Each<'_>) -> Result<(), StoreError> {
    let mut current: Option<(Name, Vec<u8>, Result<Assembly, StoreError>)> = None;
    for item in items {
        let (key, value) = item?;
        let Some((name, chunk)) = Name::parse(&key) else {
            return Err(StoreError::Corrupt(format!("unknown key {}", items::hex(&key))));
        };
        let bytes = &key[..key.len() - 4];
        if let Some((done, done_bytes, assembly)) =
            current.take_if(|(_, current_bytes, _)| current_bytes.as_slice() != bytes)
        {
            each(done, &done_bytes, assembly)?;
        }
        let (_, _, assembly) =
            current.get_or_insert_with(|| (name, bytes.to_vec(), Ok(Assembly::default())));
        if let Ok(so_far) = assembly
            && let Err(damage) = so_far.push(&key, chunk, &value)
        {
            *assembly = Err(StoreError::Corrupt(damage));
        }
    }
    match current {
        Some((name, bytes, assembly)) => each(name, &bytes, assembly),
        None => Ok(()),
    }
}

/// Number of items read before the cache is notified: about one page of sled.
pub(super) const PAGE_ITEMS: usize = 8;

/// Returns items in order; pages that were read leave the cache again.
fn in_pages(tree: &sled::Db, keys: impl RangeBounds<Vec<u8>>) -> impl Iterator<Item = Item> {
    let mut items = 0;
    tree.range(keys).map(move |item| {
        let (key, value) = item.map_err(failed)?;
        items += 1;
        if items % PAGE_ITEMS == 0 {
            tell_cache_of(tree, &key, value.len())?;
        }
        Ok((key, value))
    })
}

/// Number of accesses reported for a page.
const ACCESSES: usize = 24;

/// The same for a page with a small item, which may have large ones too.
const ACCESSES_MIN: usize = 3;

/// Reports accesses to the page with this key, so that sled's cache evicts pages. sled evicts only when a shard of its
/// cache has collected 64 accesses, and reading a page counts as one. Without more accesses, 256 shards keep up to
/// 16,384 pages of about 100 KB each, whatever the cache's size (measured: 500 MB after a scan of 500 MB; 0 with this).
pub(super) fn tell_cache(tree: &sled::Db, key: &[u8]) -> Result<(), StoreError> {
    tell_cache_of(tree, key, items::ITEM_BYTES_MAX)
}

/// The same for a page whose items have about this many bytes. An access takes as long as the read itself, and the cache
/// can afford to keep more small pages, such as those with compressed values.
pub(super) fn tell_cache_of(
    tree: &sled::Db,
    key: &[u8],
    item_bytes: usize,
) -> Result<(), StoreError> {
    for _ in 0..(ACCESSES * item_bytes).div_ceil(items::ITEM_BYTES_MAX).max(ACCESSES_MIN) {
        tree.get(key).map_err(failed)?;
    }
    Ok(())
}
