//! One commit: plan, check the room, write records, sync, write the meta, sync, write the witness, then delete some
//! garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockBytes, BlockId, Checkpoint, StoreError, Table};
use kvd_core::ids::ChangeId;

use super::batch::Batch;
use super::dead_ranges::DeadRanges;
use super::keys::{self, Name};
use super::long_ids::{stored_id, stored_row};
use super::meta::{Covered, digest};
use super::throttle::Throttle;
use super::{SledStore, failed, garbage, items, refused, verify};

/// sled rewrites leaves when it splits them, and with every tenth change.
const WRITE_FACTOR: u64 = 5;

/// The most bytes of pages that sled may move during one batch, to empty segments that are half dead.
const MOVED_BYTES_MAX: u64 = 16 << 20;

/// Everything that a commit will write, decided before anything is written.
struct Plan {
    /// Names and contents of new records, ordered by name.
    records: BTreeMap<Vec<u8>, BlockBytes>,
    /// Blocks that are garbage as of this checkpoint, in runs: one mark covers a whole run.
    freed: Vec<Vec<BlockId>>,
    /// Names of rows that are garbage as of this checkpoint.
    dead: BTreeSet<Vec<u8>>,
    covered: Covered,
}

/// Makes a checkpoint durable.
pub(super) fn run(store: &SledStore, checkpoint: &Checkpoint) -> Result<(), StoreError> {
    let _writer = store.writer.lock();
    let Plan { covered, dead, freed, records } = records_locked(store, checkpoint)?;
    let (sequence, fresh) = (covered.meta.sequence, dead.len() + blocks_in(&freed));
    seal(store, covered)?;
    let mut dead_ranges = store.dead_ranges.write();
    dead_ranges.bury_runs(&freed, sequence);
    checkpoint.blocks.iter().for_each(|(id, _)| dead_ranges.spare(*id));
    drop(dead_ranges);
    let freed = freed.iter().flatten().map(|id| keys::block(*id));
    store.changes().note(records.into_keys(), freed.chain(dead));
    store.garbage.fetch_add(fresh as u64, Ordering::Relaxed);
    garbage::collect(store, sequence, fresh)?;
    assert_no_blobs(store)
}

/// Writes the meta for records that are durable; from then on, the checkpoint counts.
pub(super) fn seal(store: &SledStore, covered: Covered) -> Result<(), StoreError> {
    assert_no_blobs(store)?;
    let sequence = covered.meta.sequence;
    // Everything that needs room comes before the meta, because a commit cannot be undone after it.
    assert_room(store, 0)?;
    store.device.prepare_witness(sequence).map_err(refused)?.sync_all().map_err(failed)?;
    write_record(store, &keys::meta(sequence), &covered.encode())?;
    sync(store)?;
    store.device.confirm_witness().map_err(failed)?;
    *store.covered.write() = Some(covered);
    store.unfinished.store(false, Ordering::Release);
    Ok(())
}

/// Makes a checkpoint's records durable, without its meta.
#[cfg(any(test, feature = "testing"))]
pub(super) fn records(store: &SledStore, checkpoint: &Checkpoint) -> Result<(), StoreError> {
    let _writer = store.writer.lock();
    records_locked(store, checkpoint).map(drop)
}

fn records_locked(store: &SledStore, checkpoint: &Checkpoint) -> Result<Plan, StoreError> {
    if store.unfinished.load(Ordering::Acquire) {
        // Records that an earlier attempt wrote under the same sequence must not become part of this checkpoint.
        assert_room(store, store.plan().flush_bytes())?;
        verify::drop_above(store)?;
        sync(store)?;
        store.unfinished.store(false, Ordering::Release);
    }
    let plan = plan(store, checkpoint)?;
    let sequence = plan.covered.meta.sequence;
    if !(store.pace.options.room)(plan.bytes()) {
        return Err(StoreError::NoSpace);
    }
    store.unfinished.store(true, Ordering::Release);
    let mut batch = Batch::new(store.plan().flush_bytes());
    for (name, payload) in &plan.records {
        batch.record(store, name, &payload.encode())?;
    }
    for (name, last) in plan.marks() {
        batch.record(store, &keys::garbage(&name, sequence), &last)?;
    }
    batch.flush(store)?;
    sync(store)?;
    Ok(plan)
}

/// Allocates the room that sled may need for items of so many bytes.
pub(super) fn assert_room(store: &SledStore, bytes: u64) -> Result<(), StoreError> {
    let moved = (store.device.bytes().map_err(failed)? / 2).min(MOVED_BYTES_MAX);
    store.device.reserve(&store.pace, WRITE_FACTOR * bytes + moved)
}

fn write_record(store: &SledStore, name: &[u8], payload: &[u8]) -> Result<(), StoreError> {
    for (key, value) in items::encode(name, payload) {
        store.tree.insert(key, value).map_err(failed)?;
    }
    Ok(())
}

/// Makes all written data durable. sled's flush is a real sync through the interposer. File and folder are synced
/// again, because sled does not take the file's growth into account.
pub(super) fn sync(store: &SledStore) -> Result<(), StoreError> {
    store.tree.flush().map_err(failed)?;
    store.device.sync().map_err(failed)
}

fn assert_no_blobs(store: &SledStore) -> Result<(), StoreError> {
    if store.device.has_blobs().map_err(failed)? {
        return Err(StoreError::Failed("sled wrote a blob file, which it never syncs".to_owned()));
    }
    Ok(())
}

impl Plan {
    fn bytes(&self) -> u64 {
        let records: u64 = self
            .records
            .iter()
            .map(|(name, payload)| items::encoded_bytes(name, &payload.encode()))
            .sum();
        let marks: u64 =
            self.marks().map(|(name, last)| items::encoded_bytes(&name, &last) + 9).sum();
        records + marks
    }

    /// For each mark, the first record that it covers, and the last one if it covers several.
    fn marks(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let runs = self.freed.iter().map(|run| {
            let (first, last) = (keys::block(run[0]), keys::block(run[run.len() - 1]));
            let last = if first == last { Vec::new() } else { last };
            (first, last)
        });
        runs.chain(self.dead.iter().map(|name| (name.clone(), Vec::new())))
    }
}

/// Decides what the commit writes. Refuses a checkpoint that is inconsistent in itself or with the stored data.
fn plan(store: &SledStore, checkpoint: &Checkpoint) -> Result<Plan, StoreError> {
    let before = store.covered.read().clone();
    let meta = &checkpoint.meta;
    let sequence = before.as_ref().map_or(0, |covered| covered.meta.sequence);
    if meta.sequence <= sequence {
        return Err(StoreError::Corrupt(format!(
            "checkpoint {} does not follow {sequence}",
            meta.sequence
        )));
    }
    // The log is purged up to the last checkpoint, so an older state could not be continued.
    if before.as_ref().is_some_and(|covered| meta.applied.index < covered.meta.applied.index) {
        return Err(StoreError::Corrupt(format!("checkpoint {} goes back", meta.sequence)));
    }
    let mut plan = Plan {
        records: BTreeMap::new(),
        freed: Vec::new(),
        dead: BTreeSet::new(),
        covered: Covered {
            meta: meta.clone(),
            digest: before.as_ref().map_or(0, |covered| covered.digest),
        },
    };
    let (blocks, rows) = before.map_or((0, 0), |covered| (covered.meta.blocks, covered.meta.rows));
    let dead_blocks = plan_blocks(store, checkpoint, &mut plan)?;
    let dead_rows = plan_rows(store, checkpoint, &mut plan)?;
    let new_rows = (plan.records.len() - checkpoint.blocks.len()) as u64;
    let found = (
        (blocks + checkpoint.blocks.len() as u64).checked_sub(dead_blocks),
        (rows + new_rows).checked_sub(dead_rows),
    );
    if found != (Some(meta.blocks), Some(meta.rows)) {
        return Err(StoreError::Corrupt(format!(
            "checkpoint {} claims {} blocks and {} rows, it would cover {found:?}",
            meta.sequence, meta.blocks, meta.rows
        )));
    }
    let add = plan.records.keys().fold(0u64, |sum, name| sum.wrapping_add(digest(name)));
    let freed = plan.freed.iter().flatten().map(|id| digest(&keys::block(*id)));
    let take = plan.dead.iter().map(|name| digest(name)).chain(freed).fold(0, u64::wrapping_add);
    plan.covered.digest = plan.covered.digest.wrapping_add(add).wrapping_sub(take);
    Ok(plan)
}

/// Plans new blocks, freed ones, and blocks that a new one with the same first change replaces. Counts the dead blocks.
fn plan_blocks(
    store: &SledStore,
    checkpoint: &Checkpoint,
    plan: &mut Plan,
) -> Result<u64, StoreError> {
    for run in checkpoint.freed.iter().filter(|run| !run.is_empty()) {
        // Only the ends of a run are looked up, because looking up each block would read half the store. When the store
        // is opened, the digest shows whether all of them existed.
        for id in [run[0], run[run.len() - 1]] {
            if !run.is_sorted() || !store.holds_block(id)? {
                return Err(StoreError::Corrupt(format!("freed block {id:?} is not there")));
            }
        }
        plan.freed.push(run.clone());
    }
    let mut buried = DeadRanges::default();
    buried.bury_runs(&plan.freed, checkpoint.meta.sequence);
    for (id, payload) in &checkpoint.blocks {
        if id.sequence != checkpoint.meta.sequence {
            return Err(StoreError::Corrupt(format!("block {id:?} is of another checkpoint")));
        }
        if let Some(old) = store.block_from(id.first)?.filter(|old| !buried.hold(*old)) {
            plan.freed.push(vec![old]);
        }
        if plan.records.insert(keys::block(*id), payload.clone()).is_some() {
            return Err(StoreError::Corrupt(format!("block {id:?} is there twice")));
        }
    }
    Ok(blocks_in(&plan.freed) as u64)
}

fn blocks_in(runs: &[Vec<BlockId>]) -> usize {
    runs.iter().map(Vec::len).sum()
}

/// Plans table rows, and the rows that they replace or delete. Counts the dead rows.
fn plan_rows(
    store: &SledStore,
    checkpoint: &Checkpoint,
    plan: &mut Plan,
) -> Result<u64, StoreError> {
    // If an id was changed several times, the last change counts.
    let changes: BTreeMap<(Table, &Bytes), &Option<Bytes>> =
        checkpoint.rows.iter().map(|(table, id, row)| ((*table, id), row)).collect();
    let mut throttle = Throttle::new(store);
    for ((table, id), row) in changes {
        let stored = stored_id(id);
        plan.dead.extend(store.live_rows(&keys::rows_of(table, &stored))?);
        if let Some(row) = row {
            plan.records.insert(
                keys::row(table, &stored, checkpoint.meta.sequence),
                stored_row(id, row).into(),
            );
        }
        throttle.step();
    }
    Ok(plan.dead.len() as u64)
}

impl SledStore {
    /// Whether a block is part of the last checkpoint.
    fn holds_block(&self, id: BlockId) -> Result<bool, StoreError> {
        let is_dead = id.sequence > self.sequence() || self.dead_ranges().hold(id);
        Ok(!is_dead && self.tree.contains_key(keys::item(&keys::block(id), 0)).map_err(failed)?)
    }

    /// The block of the last checkpoint that begins with this change.
    fn block_from(&self, first: ChangeId) -> Result<Option<BlockId>, StoreError> {
        for (name, _) in self.names(&keys::blocks_from(first))? {
            if let Name::Block(id) = name
                && id.sequence <= self.sequence()
                && !self.dead_ranges().hold(id)
            {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// The names of all rows of the last checkpoint with this prefix.
    fn live_rows(&self, prefix: &[u8]) -> Result<Vec<Vec<u8>>, StoreError> {
        let (sequence, mut live) = (self.sequence(), Vec::new());
        for (name, bytes) in self.names(prefix)? {
            if name.sequence() <= sequence && !self.is_old_row(&bytes, sequence)? {
                live.push(bytes);
            }
        }
        Ok(live)
    }

    /// The names of all records with this prefix, parsed and as bytes.
    fn names(&self, prefix: &[u8]) -> Result<Vec<(Name, Vec<u8>)>, StoreError> {
        let mut names = Vec::new();
        for key in self.tree.scan_prefix(prefix).keys() {
            let key = key.map_err(failed)?;
            let Some((name, chunk)) = Name::parse(&key) else {
                return Err(StoreError::Corrupt(format!("unknown key {}", items::hex(&key))));
            };
            if chunk == 0 {
                names.push((name, key[..key.len() - 4].to_vec()));
            }
        }
        Ok(names)
    }
}
