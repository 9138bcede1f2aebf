//! Stores in memory, which tests and the simulator use in place of sled. A simulated crash keeps exactly what was
//! committed, even in the middle of a commit. All but the newest blocks are in real files, on a simulated disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kvd_core::checkpoint::mem::{Fault, MemStore};
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use kvd_core::codec::Format;
use kvd_core::state::State;
use kvd_storage::fs::SimDisk;
use kvd_storage::sled_store::{MirroredStore, StoreOptions};
use kvd_storage::space::Plan;
use kvd_storage::split_store::{Filling, Rest, SplitStore};
use parking_lot::Mutex;

use super::turns::Turn;
use super::{FinishedStore, NewStore, Renewal, Renewed, Stores};

/// How many steps a renewal takes: enough for other work to come in between.
const RENEWAL_STEPS: u32 = 50;

/// Small sizes, so that the few values of a simulation reach the files.
fn options() -> StoreOptions {
    StoreOptions::for_tests(Plan::new(512, 8 << 20))
}

/// The stores of one simulated member; clones share them.
#[derive(Clone)]
pub struct MemStores {
    live: Arc<Mutex<Stored>>,
    installs: Arc<AtomicU64>,
    is_superseded: Arc<AtomicBool>,
}

/// The store of one state, and its parts.
#[derive(Clone)]
struct Stored {
    store: Arc<SplitStore>,
    inner: Arc<MemStore>,
    disk: SimDisk,
}

impl Stored {
    fn open(inner: MemStore, disk: SimDisk) -> Self {
        let inner = Arc::new(inner);
        let store = SplitStore::open(Arc::clone(&inner) as _, Arc::new(disk.clone()), options());
        Self {
            store: Arc::new(store.expect("a power cut leaves the files of the last commit")),
            inner,
            disk,
        }
    }
}

impl MemStores {
    /// A member that never had a checkpoint.
    #[must_use]
    pub fn new() -> Self {
        Self::of(Stored::open(MemStore::new(), SimDisk::new()))
    }

    /// What is left after the process died.
    #[must_use]
    pub fn crash(&self) -> Self {
        if self.is_superseded.load(Ordering::Relaxed) {
            return Self::new();
        }
        let Stored { inner, disk, .. } = &*self.live.lock();
        Self::of(Stored::open(inner.crash(), disk.crash(inner.commits())))
    }

    /// Decides how the next commit to the live store ends. After [`Fault::BeforeMeta`] the machine has no power
    /// ([`Self::is_cut`]): what it still syncs until the simulated crash counts as synced while the commit was running.
    pub fn fail_next_commit(&self, fault: Fault) {
        self.live.lock().inner.fail_next(fault);
    }

    /// Cancels the fault that was set for the next commit.
    pub fn heal(&self) {
        self.live.lock().inner.heal();
    }

    /// Whether the power failed in the middle of a commit.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.live.lock().inner.is_cut()
    }

    /// The disk with the live store's files of blocks.
    #[must_use]
    pub fn disk(&self) -> SimDisk {
        self.live.lock().disk.clone()
    }

    /// How many received states have replaced the live store since the last crash.
    #[must_use]
    pub fn installs(&self) -> u64 {
        self.installs.load(Ordering::Relaxed)
    }

    fn of(stored: Stored) -> Self {
        Self {
            live: Arc::new(Mutex::new(stored)),
            installs: Arc::default(),
            is_superseded: Arc::default(),
        }
    }
}

impl Default for MemStores {
    fn default() -> Self {
        Self::new()
    }
}

impl Stores for MemStores {
    fn live(&self) -> Arc<SplitStore> {
        Arc::clone(&self.live.lock().store)
    }

    fn create(&self) -> Result<Box<dyn NewStore>, StoreError> {
        let (blocks, rows, disk) = (Vec::new(), Vec::new(), SimDisk::new());
        let files = Filling::new(Arc::new(disk.clone()), options(), Plan::AMPLE.flush_bytes());
        Ok(Box::new(New { blocks, rows, files, disk, stores: self.clone() }))
    }

    fn sled(&self) -> Option<Arc<MirroredStore>> {
        None
    }

    fn note_running(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn allow_newest_format(&self, _is_allowed: bool) {}

    fn supersede(&self) -> Result<(), StoreError> {
        self.is_superseded.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn renew(&self, turn: Turn) -> Result<Box<dyn Renewal>, StoreError> {
        Ok(Box::new(InPlace { steps_left: RENEWAL_STEPS, _turn: turn }))
    }

    fn take_back(&self) -> Result<Option<State>, StoreError> {
        // A state that cannot be used is lost here.
        Ok(None)
    }

    fn format(&self) -> Format {
        Format::NEWEST
    }

    fn require(&self, _format: Format) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A store in memory has no garbage, so a renewal changes nothing; it only takes several steps.
struct InPlace {
    steps_left: u32,
    _turn: Turn,
}

impl Renewal for InPlace {
    fn step(&mut self) -> Result<Renewed, StoreError> {
        let left = self.steps_left.checked_sub(1);
        self.steps_left = left.unwrap_or_default();
        Ok(left.map_or(Renewed::Entirely, |_| Renewed::Partly))
    }

    fn give_up(self: Box<Self>) {}
}

struct New {
    blocks: Rest,
    rows: Vec<(Table, Bytes, Option<Bytes>)>,
    files: Filling,
    disk: SimDisk,
    stores: MemStores,
}

impl NewStore for New {
    fn put_block(&mut self, id: BlockId, block: Bytes) -> Result<(), StoreError> {
        self.blocks.extend(self.files.put(id, &block)?);
        Ok(())
    }

    fn put_row(&mut self, table: Table, id: Bytes, row: Bytes) -> Result<(), StoreError> {
        self.rows.push((table, id, Some(row)));
        Ok(())
    }

    fn finish(mut self: Box<Self>, meta: &Meta) -> Result<Box<dyn FinishedStore>, StoreError> {
        let (meta, blocks, files) = self.files.finish(meta)?;
        self.blocks.extend(blocks);
        self.rows.extend(files.into_iter().map(|(table, id, row)| (table, id, Some(row))));
        let store = MemStore::new();
        store.commit(&Checkpoint {
            meta,
            blocks: self.blocks,
            rows: self.rows,
            freed: Vec::new(),
        })?;
        Ok(Box::new(Finished { stored: Stored::open(store, self.disk), stores: self.stores }))
    }
}

struct Finished {
    stored: Stored,
    stores: MemStores,
}

impl FinishedStore for Finished {
    fn store(&self) -> Arc<dyn CheckpointStore> {
        Arc::clone(&self.stored.store) as _
    }

    fn make_live(&self) -> Result<(), StoreError> {
        let mut live = self.stores.live.lock();
        if live.inner.is_cut() {
            return Err(StoreError::Failed("the power is off".into()));
        }
        *live = self.stored.clone();
        self.stores.installs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::checkpoint::conformance::{checkpoint, content};

    use super::*;

    #[test]
    fn a_crash_in_the_middle_of_a_commit_leaves_the_checkpoint_before() {
        let stores = MemStores::new();
        let first = checkpoint(1).row(Table::Lease, "7", "a").rows(1).build();
        stores.live().commit(&first).unwrap();
        let before = content(&*stores.live()).unwrap();
        stores.fail_next_commit(Fault::BeforeMeta);
        let second = checkpoint(2).delete(Table::Lease, "7").build();
        assert!(matches!(stores.live().commit(&second), Err(StoreError::Failed(_))));
        assert!(stores.is_cut() && content(&*stores.live()).is_err());
        let survivor = stores.crash();
        assert!(!survivor.is_cut());
        assert_eq!(content(&*survivor.live()).unwrap(), before);
        survivor.live().commit(&second).unwrap();
    }

    #[test]
    fn no_state_becomes_live_without_power() {
        let stores = MemStores::new();
        let first = checkpoint(1).build();
        let received = stores.create().unwrap().finish(&first.meta).unwrap();
        stores.fail_next_commit(Fault::BeforeMeta);
        stores.live().commit(&first).unwrap_err();
        assert!(received.make_live().is_err() && stores.is_cut());
    }
}
