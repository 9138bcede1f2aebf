//! A checkpoint store in memory that simulates crashes: uncommitted data is gone after [`MemStore::crash`], and a
//! commit can be interrupted between its rows and its meta.
//!
//! For tests and the simulator. It keeps the contract of [`CheckpointStore`], but stores nothing on disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use crate::mutants::{Mutant, active};

/// How the next commit fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The disk is full; nothing is written.
    NoSpace,
    /// The power fails after the rows are durable and before the meta is: all calls fail until [`MemStore::crash`].
    BeforeMeta,
    /// The disk fails; every later commit fails too.
    Failed,
}

/// Checkpoints in memory.
#[derive(Debug, Default)]
pub struct MemStore {
    device: Mutex<Device>,
}

#[derive(Debug, Default)]
struct Device {
    committed: CommittedContent,
    /// Rows of a commit whose meta was never written; only a crash removes them.
    unfinished: Option<Checkpoint>,
    fault: Option<Fault>,
    commits: u64,
    hurried: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct CommittedContent {
    meta: Option<Meta>,
    blocks: BTreeMap<BlockId, Bytes>,
    rows: BTreeMap<(Table, Bytes), Bytes>,
}

impl MemStore {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// A store with the content that this one would have after a power cut now.
    pub fn crash(&self) -> Self {
        let committed = self.device.lock().committed.clone();
        Self { device: Mutex::new(Device { committed, ..Device::default() }) }
    }

    /// The last checkpoint that this store was told to hurry.
    pub fn hurried(&self) -> Option<u64> {
        self.device.lock().hurried
    }

    /// Makes the next commit fail in this way.
    pub fn fail_next(&self, fault: Fault) {
        self.device.lock().fault = Some(fault);
    }

    /// Cancels [`MemStore::fail_next`].
    pub fn heal(&self) {
        self.device.lock().fault = None;
    }

    /// Whether the power failed in the middle of a commit ([`Fault::BeforeMeta`]).
    pub fn is_cut(&self) -> bool {
        self.device.lock().unfinished.is_some()
    }

    /// Number of commits that became durable since the store was created.
    pub fn commits(&self) -> u64 {
        self.device.lock().commits
    }

    fn running(&self) -> Result<MutexGuard<'_, Device>, StoreError> {
        let device = self.device.lock();
        match device.unfinished {
            Some(_) => Err(StoreError::Failed("the power is off".to_owned())),
            None => Ok(device),
        }
    }
}

impl CheckpointStore for MemStore {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        Ok(self.running()?.committed.meta.clone())
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let blocks = self.running()?.committed.blocks.clone();
        blocks.into_iter().try_for_each(|(id, block)| visit(id, block))
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let rows = self.running()?.committed.rows.clone();
        rows.into_iter().try_for_each(|((table, id), row)| visit(table, id, row))
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let device = self.running()?;
        Ok(ids.iter().map(|id| device.committed.blocks.get(id).cloned()).collect())
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let mut device = self.running()?;
        let next = device.committed.after(checkpoint)?;
        match device.fault {
            Some(Fault::NoSpace) => {
                device.fault = None;
                return Err(StoreError::NoSpace);
            }
            Some(Fault::Failed) => return Err(StoreError::Failed("device error".to_owned())),
            Some(Fault::BeforeMeta) => {
                if active(Mutant::RowsBeforeMeta) {
                    device.committed.rows = next.rows;
                }
                device.unfinished = Some(checkpoint.clone());
                return Err(StoreError::Failed("the power is off".to_owned()));
            }
            None => {}
        }
        device.committed = next;
        device.commits += 1;
        Ok(())
    }

    fn hurry(&self, sequence: u64) {
        self.device.lock().hurried = Some(sequence);
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        let device = self.running()?;
        let blocks = device.committed.blocks.values().map(Bytes::len);
        let rows = device.committed.rows.iter().map(|((_, id), row)| id.len() + row.len());
        Ok(blocks.chain(rows).sum::<usize>() as u64)
    }
}

impl CommittedContent {
    /// The content after a checkpoint. Refuses a checkpoint that contradicts itself or the stored data.
    fn after(&self, checkpoint: &Checkpoint) -> Result<Self, StoreError> {
        let meta = &checkpoint.meta;
        let mut next = self.clone();
        if meta.sequence <= self.meta.as_ref().map_or(0, |meta| meta.sequence) {
            return corrupt(format!("checkpoint {} does not follow", meta.sequence));
        }
        for id in checkpoint.freed.iter().flatten() {
            if next.blocks.remove(id).is_none() {
                return corrupt(format!("freed block {id:?} is not there"));
            }
        }
        for run in &checkpoint.freed {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            if !run.is_sorted() || next.blocks.range(first..last).next().is_some() {
                return corrupt(format!("not all from {first:?} to {last:?} is freed"));
            }
        }
        for (id, block) in &checkpoint.blocks {
            if id.sequence != meta.sequence {
                return corrupt(format!("block {id:?} is of another checkpoint"));
            }
            // A block replaces an older one that starts with the same change.
            next.blocks.retain(|old, _| old.first != id.first || old.sequence == id.sequence);
            if next.blocks.insert(*id, block.encode()).is_some() {
                return corrupt(format!("block {id:?} is there twice"));
            }
        }
        for (table, id, row) in &checkpoint.rows {
            match row {
                Some(row) => next.rows.insert((*table, id.clone()), row.clone()),
                None => next.rows.remove(&(*table, id.clone())),
            };
        }
        if (next.blocks.len() as u64, next.rows.len() as u64) != (meta.blocks, meta.rows) {
            return corrupt(format!("checkpoint {} counts wrongly", meta.sequence));
        }
        next.meta = Some(meta.clone());
        Ok(next)
    }
}

fn corrupt<T>(what: String) -> Result<T, StoreError> {
    Err(StoreError::Corrupt(what))
}

#[cfg(test)]
mod tests {
    use super::super::conformance::{self, Subject};
    use super::*;

    impl Subject for MemStore {
        fn store(&self) -> &dyn CheckpointStore {
            self
        }

        fn commit_without_meta(&self, checkpoint: &Checkpoint) {
            self.fail_next(Fault::BeforeMeta);
            assert!(!self.is_cut());
            assert!(matches!(self.commit(checkpoint), Err(StoreError::Failed(_))));
            assert!(self.is_cut());
        }

        fn crash(self: Box<Self>) -> Box<dyn Subject> {
            Box::new(Self::crash(&self))
        }
    }

    #[test]
    fn conforms() {
        conformance::run(&|| Box::new(MemStore::new()));
    }

    #[test]
    fn a_full_device_refuses_once_and_changes_nothing() {
        let store = MemStore::new();
        let checkpoint = conformance::checkpoint(1).row(Table::Lease, "7", "a").rows(1).build();
        store.fail_next(Fault::NoSpace);
        assert!(matches!(store.commit(&checkpoint), Err(StoreError::NoSpace)));
        assert_eq!(store.meta().unwrap(), None);
        store.commit(&checkpoint).unwrap();
        assert_eq!((store.meta().unwrap(), store.commits()), (Some(checkpoint.meta), 1));
    }
}
