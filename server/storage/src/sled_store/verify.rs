//! Reads everything that the last meta covers, and verifies that nothing is missing.
//!
//! Each item's checksum, the completeness of each record, the number of records and the digest over their names must
//! match the meta.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvd_core::checkpoint::{Meta, StoreError};

use super::dead_ranges::DeadRanges;
use super::items::Assembly;
use super::keys::{self, Name};
use super::meta::{Covered, digest};
use super::{SledStore, failed, garbage, items};

type Visit<'a> = &'a mut dyn FnMut(Name, Bytes) -> Result<(), StoreError>;

/// A key of the tree with its value.
pub(super) type Item = Result<(sled::IVec, sled::IVec), StoreError>;

/// The usual number of items in a page of sled.
const PAGE_ITEMS: usize = 8;

/// The result of a scan.
#[derive(Default)]
struct ScanResult {
    records: u64,
    digest: u64,
    /// Whether there are records of an unfinished commit.
    above: bool,
}

/// Records that no longer belong to the state.
#[derive(Default)]
struct Dead {
    blocks: DeadRanges,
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

/// Visits the live records with a prefix, in order. If these are all of one kind, their number must match the meta.
pub(super) fn visit(store: &SledStore, prefix: &[u8], visit: Visit<'_>) -> Result<(), StoreError> {
    let _visits = store.visits.read();
    let Some(Covered { meta, .. }) = store.covered.read().clone() else { return Ok(()) };
    let (dead, _) = garbage_until(store, prefix, meta.sequence)?;
    let found = scan(with_prefix(store, prefix), meta.sequence, &dead, visit)?;
    if let [kind] = prefix { check_count(*kind, &found, &meta) } else { Ok(()) }
}

/// The record with this name; `None` if it does not exist.
pub(super) fn record(store: &SledStore, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let mut record = None;
    scan(with_prefix(store, name), u64::MAX, &Dead::default(), &mut |_, payload| {
        record = Some(payload);
        Ok(())
    })?;
    store.count_accesses(name, PAGE_ITEMS * record.as_ref().map_or(0, Bytes::len))?;
    Ok(record)
}

/// Finds and verifies the last checkpoint of a store that was just opened, and deletes what an unfinished commit left.
pub(super) fn recover(store: &SledStore, witnessed: Option<u64>) -> Result<(), StoreError> {
    let (covered, cut_short) = last_meta(store)?;
    let sequence = covered.as_ref().map_or(0, |covered| covered.meta.sequence);
    if let Some(witnessed) = witnessed.filter(|witnessed| sequence < *witnessed) {
        return Err(StoreError::Corrupt(format!(
            "checkpoint {witnessed} was committed, the last one found is {sequence}"
        )));
    }
    let is_unfinished = covered.as_ref().map_or(Ok(true), |covered| prove(store, covered))?;
    *store.covered.write() = covered;
    if is_unfinished || cut_short { drop_above(store) } else { Ok(()) }
}

/// Compares the records with a meta, and notes which blocks are garbage. Returns whether there are records above it.
pub(super) fn prove(store: &SledStore, covered: &Covered) -> Result<bool, StoreError> {
    let (dead, mut above) = garbage_until(store, &[], covered.meta.sequence)?;
    let (mut dead_ranges, mut digest) = (dead.blocks.clone(), 0_u64);
    for kind in [keys::BLOCK, keys::ROW] {
        let found =
            scan(with_prefix(store, &[kind]), covered.meta.sequence, &dead, &mut |name, _| {
                if let Name::Block(id) = name {
                    dead_ranges.spare(id);
                }
                Ok(())
            })?;
        check_count(kind, &found, &covered.meta)?;
        (digest, above) = (digest.wrapping_add(found.digest), above || found.above);
    }
    if digest != covered.digest {
        return Err(StoreError::Corrupt("records are not those of the meta".to_owned()));
    }
    *store.dead_ranges.write() = dead_ranges;
    Ok(above)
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

/// Returns the complete meta with the highest sequence, and whether there is an incomplete one, which was never
/// committed.
fn last_meta(store: &SledStore) -> Result<(Option<Covered>, bool), StoreError> {
    let mut last = None;
    let mut cut_short = false;
    each_record(with_prefix(store, &[keys::META]), &mut |name, _, assembly| {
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

/// Deletes, durably, all records with a sequence above the last meta's.
pub(super) fn drop_above(store: &SledStore) -> Result<(), StoreError> {
    let (tree, sequence, mut dropped) = (&store.tree, store.sequence(), false);
    for item in read(store, tree.iter()) {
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

/// Returns everything with a prefix that is garbage as of a checkpoint, and whether there are marks above it.
fn garbage_until(
    store: &SledStore,
    prefix: &[u8],
    sequence: u64,
) -> Result<(Dead, bool), StoreError> {
    let mut dead = Dead::default();
    let (mut runs, mut above) = (Vec::new(), false);
    each_record(with_prefix(store, &keys::garbage_of(prefix)), &mut |name, _, assembly| {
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
        found.above |= name.sequence() > sequence;
        if name.sequence() > sequence || dead.hold(&name, bytes) {
            return Ok(());
        }
        let payload = assembly?.finish().ok_or_else(|| {
            StoreError::Corrupt(format!("record {} is incomplete", items::hex(bytes)))
        })?;
        found.records += 1;
        found.digest = found.digest.wrapping_add(digest(bytes));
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

fn with_prefix<'a>(store: &'a SledStore, prefix: &[u8]) -> impl Iterator<Item = Item> + use<'a> {
    read(store, store.tree.scan_prefix(prefix))
}

/// Returns these items of a store.
pub(super) fn read(store: &SledStore, items: sled::Iter) -> impl Iterator<Item = Item> {
    items.map(|item| {
        let (key, value) = item.map_err(failed)?;
        store.count_accesses(&key, value.len()).map(|()| (key, value))
    })
}
