//! Stores in production: folders of sled under the data directory, one of them live.

mod folder;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, CheckpointStore, Meta, StoreError, Table};
use kvd_core::codec::Format;
use kvd_core::mvcc::LargeBlock;
use kvd_core::outcome::Fatal;
use kvd_core::state::{Options as StateOptions, State};
use kvd_storage::datadir::{DataDir, DataDirError};
use kvd_storage::fs::{Disk, RealDisk};
use kvd_storage::receive::Receiver;
use kvd_storage::sled_store::{Copied, OpenError, Rewrite, SledStore, StoreOptions};
use kvd_storage::split_store::SplitStore;
use kvd_telemetry::metrics::Meters;
use prometheus_client::metrics::histogram::Histogram;

use self::folder::{Folder, Home};
use crate::stores::turns::Turn;
use crate::stores::{FinishedStore, LiveState, NewStore, Renewal, Renewed, Stores};
use crate::threads::{Threads, drop_aside};

/// The folders of one data directory.
pub struct SledStores {
    shared: Arc<Shared>,
}

struct Shared {
    /// Held while another state becomes the live one, on the device and in this process.
    data_dir: Mutex<DataDir>,
    disk: Arc<dyn Disk>,
    live: Mutex<Stored>,
    /// Duration of syncs, in seconds.
    syncs: Histogram,
}

/// The store of one state, and its part in sled.
#[derive(Clone)]
struct Stored {
    store: Arc<SplitStore>,
    home: Arc<Home>,
}

impl Stored {
    fn open(sled: Arc<SledStore>) -> Result<Self, StoreError> {
        let disk = Arc::new(RealDisk::new(sled.dir()));
        let home = Home::new(Folder::new(sled));
        Ok(Self { store: Arc::new(SplitStore::open(Arc::clone(&home) as _, disk)?), home })
    }
}

/// Whether a store is the live one.
type IsLive = Arc<AtomicBool>;

impl SledStores {
    /// Opens the live store and the state in it, reading it once; creates the first store if there is none. A store
    /// that fails a check is set aside, and an empty one takes its place.
    pub fn open(mut data_dir: DataDir, meters: &Meters) -> Result<(Self, LiveState), OpenError> {
        let disk = Arc::clone(data_dir.disk());
        let syncs = meters.store_syncs.clone();
        let ((live, state), broken) = match open_live(&mut data_dir, &disk, &syncs) {
            Err(OpenError::Broken { reason }) => {
                let kept =
                    data_dir.set_aside().map_err(|error| unusable(data_dir.root(), error))?;
                tracing::warn!(%reason, ?kept, "broken checkpoints are set aside");
                (open_live(&mut data_dir, &disk, &syncs)?, Some(reason))
            }
            opened => (opened?, None),
        };
        let shared = Shared { data_dir: Mutex::new(data_dir), disk, live: Mutex::new(live), syncs };
        Ok((Self { shared: Arc::new(shared) }, LiveState { state, broken }))
    }
}

fn unusable(root: &Path, error: DataDirError) -> OpenError {
    OpenError::Io { dir: root.to_owned(), error: io::Error::other(error) }
}

fn open_live(
    data_dir: &mut DataDir,
    disk: &Arc<dyn Disk>,
    syncs: &Histogram,
) -> Result<(Stored, State), OpenError> {
    let root = data_dir.root().to_owned();
    let at = |error| unusable(&root, error);
    if let Some(path) = data_dir.state() {
        let live = open_state(&path, disk, syncs)?;
        // Removes what the process had begun to build when it died.
        data_dir.remove_stale().map_err(at)?;
        return Ok(live);
    }
    let (number, path) = data_dir.next_state().map_err(at)?;
    let live = open_state(&path, disk, syncs)?;
    data_dir.switch(number).map_err(at)?;
    Ok(live)
}

/// Opens a live store and the state in it.
fn open_state(
    path: &Path,
    disk: &Arc<dyn Disk>,
    syncs: &Histogram,
) -> Result<(Stored, State), OpenError> {
    let options = store_options(disk, IsLive::new(AtomicBool::new(true)), syncs);
    SledStore::open_and_read(path, options, |store| {
        let stored = Stored::open(store)?;
        let state = State::open(Arc::clone(&stored.store) as _, StateOptions::DEFAULT);
        let state = state.map_err(|error| match error {
            Fatal::Device(reason) => StoreError::Failed(reason),
            Fatal::Store(reason) => StoreError::Corrupt(reason),
            broken => StoreError::Corrupt(broken.to_string()),
        })?;
        Ok((stored, state))
    })
}

fn store_options(disk: &Arc<dyn Disk>, live: IsLive, syncs: &Histogram) -> StoreOptions {
    let (free, syncs) = (Arc::clone(disk), syncs.clone());
    StoreOptions {
        flushed: Box::new(move |took| syncs.observe(took.as_secs_f64())),
        // While a new store is filled, its writer sets the pace.
        rest: Box::new(move |length| {
            if live.load(Ordering::Relaxed) {
                rest(length);
            }
        }),
        free_bytes: Box::new(move || free.free_bytes()),
    }
}

/// Pauses, to leave device and processors to other work. Runs on the checkpointer's thread.
#[expect(
    clippy::disallowed_methods,
    reason = "the checkpointer has a thread of its own, never simulated"
)]
fn rest(length: std::time::Duration) {
    std::thread::sleep(length);
}

fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError::Failed(error.to_string())
}

impl Shared {
    fn data_dir(&self) -> MutexGuard<'_, DataDir> {
        self.data_dir.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn live(&self) -> MutexGuard<'_, Stored> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new, empty store beside the live one.
    fn create(self: &Arc<Self>) -> Result<(SledStore, NewFolder), StoreError> {
        let data_dir = self.data_dir();
        data_dir.remove_stale().map_err(failed)?;
        let (number, path) = data_dir.next_state().map_err(failed)?;
        drop(data_dir);
        let is_live = IsLive::default();
        let options = store_options(&self.disk, Arc::clone(&is_live), &self.syncs);
        let store = SledStore::open(&path, options).map_err(|error| match error {
            OpenError::NoSpace => StoreError::NoSpace,
            other => failed(other),
        })?;
        Ok((store, NewFolder { number, path, is_live, shared: Arc::clone(self) }))
    }
}

/// The folder of a new store, which can become the live one.
struct NewFolder {
    number: u64,
    path: PathBuf,
    is_live: IsLive,
    shared: Arc<Shared>,
}

impl NewFolder {
    /// Makes the store the live one, durably; `take` then puts it in place of the old one in this process.
    fn switch(&self, take: impl FnOnce(&mut Stored)) -> Result<(), StoreError> {
        let mut data_dir = self.shared.data_dir();
        data_dir.switch(self.number).map_err(failed)?;
        self.is_live.store(true, Ordering::Relaxed);
        take(&mut self.shared.live());
        Ok(())
    }
}

impl Stores for SledStores {
    fn live(&self) -> Arc<SplitStore> {
        Arc::clone(&self.shared.live().store)
    }

    fn create(&self) -> Result<Box<dyn NewStore>, StoreError> {
        let (store, place) = self.shared.create()?;
        Ok(Box::new(New { receiver: Receiver::new(store)?, place }))
    }

    fn renew(&self, needed_bytes: u64, turn: Turn) -> Result<Box<dyn Renewal>, StoreError> {
        if self.shared.disk.free_bytes().map_err(failed)? < needed_bytes {
            return Err(StoreError::NoSpace);
        }
        let (store, place) = self.shared.create()?;
        let stored = self.shared.live().clone();
        let copy = Some(Rewrite::begin(stored.home.folder().store(), store)?);
        Ok(Box::new(Renewing { copy, stored, place, turn: Some(turn) }))
    }

    fn take_back(&self) -> Result<Option<State>, StoreError> {
        let mut data_dir = self.shared.data_dir();
        let Some(before) = data_dir.state() else { return Ok(None) };
        let Some(path) = data_dir.take_back().map_err(failed)? else { return Ok(None) };
        tracing::warn!(?path, "no member has a state to send: trying the one that was set aside");
        let (stored, state) = match open_state(&path, &self.shared.disk, &self.shared.syncs) {
            Err(OpenError::Broken { reason }) => {
                tracing::warn!(%reason, "the state that was set aside is broken");
                return data_dir.put_back(&before).map(|()| None).map_err(failed);
            }
            opened => opened.map_err(failed)?,
        };
        data_dir.require(state.view().format()).map_err(failed)?;
        let empty = std::mem::replace(&mut *self.shared.live(), stored);
        empty.home.folder().leave();
        Ok(Some(state))
    }

    fn format(&self) -> Format {
        self.shared.data_dir().format()
    }

    fn require(&self, format: Format) -> Result<(), StoreError> {
        self.shared.data_dir().require(format).map_err(failed)
    }
}

struct New {
    receiver: Receiver,
    place: NewFolder,
}

impl NewStore for New {
    fn put_block(&mut self, id: BlockId, block: Bytes) -> Result<(), StoreError> {
        let mut data_dir = self.place.shared.data_dir();
        data_dir.require(Format::of_block(&block)).map_err(failed)?;
        let has_files = data_dir.format() >= Format::Fourth;
        drop(data_dir);
        if has_files && LargeBlock::is_one(&block) {
            return self.receiver.put_large(id, &block);
        }
        self.receiver.put_block(id, &block)
    }

    fn put_row(&mut self, table: Table, id: Bytes, row: Bytes) -> Result<(), StoreError> {
        self.place.shared.data_dir().require(Format::of_rows(table)).map_err(failed)?;
        self.receiver.put_row(table, &id, &row)
    }

    fn finish(self: Box<Self>, meta: &Meta) -> Result<Box<dyn FinishedStore>, StoreError> {
        let stored = Stored::open(Arc::new(self.receiver.finish(meta.clone())?))?;
        Ok(Box::new(Finished { stored, place: self.place }))
    }
}

struct Finished {
    stored: Stored,
    place: NewFolder,
}

impl FinishedStore for Finished {
    fn store(&self) -> Arc<dyn CheckpointStore> {
        Arc::clone(&self.stored.store) as _
    }

    fn make_live(&self) -> Result<(), StoreError> {
        self.place.switch(|live| {
            live.home.folder().leave();
            *live = self.stored.clone();
        })
    }
}

/// Copies the live state to another folder.
struct Renewing {
    copy: Option<Rewrite>,
    stored: Stored,
    place: NewFolder,
    /// Held until this is dropped.
    turn: Option<Turn>,
}

/// Why a complete copy did not become the live state.
#[derive(Debug, thiserror::Error)]
enum NotMoved {
    #[error(transparent)]
    Link(io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Renewal for Renewing {
    fn step(&mut self) -> Result<Renewed, StoreError> {
        let copied = match &mut self.copy {
            Some(copy) => copy.step(),
            None => return Ok(Renewed::Entirely),
        };
        match copied {
            Ok(Copied::Partly) => return Ok(Renewed::Partly),
            Ok(Copied::Nearly) => {}
            Ok(Copied::Outrun) | Err(StoreError::NoSpace) => return Ok(Renewed::Vain),
            Err(error) => return Err(error),
        }
        let Some(copy) = self.copy.take() else { return Ok(Renewed::Entirely) };
        let (Stored { store, home }, place) = (&self.stored, &self.place);
        let moved = store.move_to(Arc::new(RealDisk::new(&place.path)), |files| {
            home.folder().link(files, &place.path).map_err(NotMoved::Link)?;
            folder::sync_links(files, &place.path).map_err(failed)?;
            home.exchange(|| {
                let folder = Folder::new(Arc::new(copy.finish()?));
                place.switch(|live| {
                    assert!(Arc::ptr_eq(&live.home, home), "one store is built at a time")
                })?;
                Ok(folder)
            })?;
            Ok(())
        });
        match moved {
            Ok(()) => Ok(Renewed::Entirely),
            Err(NotMoved::Link(error)) => Ok(Renewed::Unlinked(error)),
            Err(NotMoved::Store(StoreError::NoSpace)) => Ok(Renewed::Vain),
            Err(NotMoved::Store(error)) => Err(error),
        }
    }

    fn give_up(mut self: Box<Self>) {
        drop(self.copy.take());
        folder::remove(&self.place.path);
    }
}

impl Drop for Renewing {
    fn drop(&mut self) {
        // The member stops. sled first writes data that is no longer needed before it closes, so this happens on
        // another thread, and the turn ends only after it.
        if let Some(copy) = self.copy.take() {
            drop_aside(Threads::Os, (copy, self.turn.take()));
        }
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{ClusterId, Incarnation, MemberId};
    use kvd_storage::datadir::Identity;
    use kvd_storage::fs::RealDisk;

    use super::*;
    use crate::stores::turns::Turns;

    /// The next store would be begun in the same place.
    #[tokio::test]
    async fn a_copy_keeps_its_turn() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Arc::new(RealDisk::new(folder.path()));
        let (cluster, member) = (ClusterId(1), MemberId(2));
        let identity = Identity { cluster, member, incarnation: Incarnation(3) };
        let data_dir = DataDir::open_or_create(disk, folder.path(), Some(identity)).unwrap();
        let (stores, _state) = SledStores::open(data_dir, &Meters::default()).unwrap();
        let turns = Turns::default();
        let copy = stores.renew(0, turns.take_if_free().unwrap()).unwrap();
        assert!(turns.take_if_free().is_none());
        drop(copy);
        drop(turns.take().await);
        stores.create().unwrap();
    }
}
