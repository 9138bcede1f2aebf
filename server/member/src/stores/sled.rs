//! Stores in production: folders under the data directory, one of them live.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, CheckpointStore, Meta, StoreError, Table};
use kvd_core::codec::Format;
use kvd_core::state::{Options as StateOptions, State};
use kvd_storage::datadir::{DataDir, DataDirError};
use kvd_storage::fs::{RealDisk, is_full};
use kvd_storage::receive::Receiver;
use kvd_storage::sled_store::{MirroredStore, OpenError, Rewrite, SledStore, StoreOptions};
use kvd_storage::space::SpaceWatch;
use kvd_storage::split_store::SplitStore;
use kvd_telemetry::metrics::Meters;
use parking_lot::{Mutex, MutexGuard};

use crate::memory::{Memory, Use};
use crate::stores::turns::Turn;
use crate::stores::{FinishedStore, LiveState, NewStore, Renewal, Renewed, Stores};
use crate::threads::{Threads, drop_aside};

/// The folders of one data directory.
pub struct SledStores {
    shared: Arc<Shared>,
    live: Arc<Mutex<Stored>>,
}

/// What every store of the directory needs.
struct Shared {
    /// Held while another state becomes the live one, on the device and in this process.
    data_dir: Mutex<DataDir>,
    options: StoreOptions,
    volume: Arc<SpaceWatch>,
    may_raise: AtomicBool,
}

/// The store of one state, and its part in sled.
#[derive(Clone)]
struct Stored {
    store: Arc<SplitStore>,
    sled: Arc<MirroredStore>,
}

impl Stored {
    fn open(sled: MirroredStore, options: &StoreOptions) -> Result<Self, StoreError> {
        let (disk, sled) = (Arc::new(RealDisk::new(sled.dir())), Arc::new(sled));
        Ok(Self {
            store: Arc::new(SplitStore::open(Arc::clone(&sled) as _, disk, options.clone())?),
            sled,
        })
    }
}

impl SledStores {
    /// Opens the live store and the state in it, reading it once; creates the first store if there is none. A store
    /// that fails a check is set aside, and an empty one takes its place.
    pub fn open(
        data_dir: DataDir,
        volume: Arc<SpaceWatch>,
        memory: &Memory,
        meters: &Meters,
    ) -> Result<(Self, LiveState), OpenError> {
        let (syncs, room, plan) =
            (meters.store_syncs.clone(), Arc::clone(&volume), Arc::clone(&volume));
        let shared = Arc::new_cyclic(|shared: &Weak<Shared>| {
            let shared = Weak::clone(shared);
            let options = StoreOptions {
                flushed: Arc::new(move |took| syncs.observe(took.as_secs_f64())),
                rest: Arc::new(rest),
                room: Arc::new(move |bytes| room.make_room(bytes)),
                plan: Arc::new(move || plan.plan()),
                raise: Arc::new(move |format| {
                    shared.upgrade().ok_or_else(|| failed("the member stops"))?.raise(format)
                }),
                cache_bytes: memory.bytes(Use::StoreCache),
            };
            Shared { data_dir: Mutex::new(data_dir), options, volume, may_raise: false.into() }
        });
        let mut data_dir = shared.data_dir();
        if data_dir.remove_superseded().map_err(|error| unusable(data_dir.root(), error))? {
            tracing::warn!(
                "the state was deleted, to make room for the newer one of the other members"
            );
        }
        let orphan =
            data_dir.set_orphan_aside().map_err(|error| unusable(data_dir.root(), error))?;
        let unnamed = orphan.map(|kept| {
            tracing::warn!(?kept, "CURRENT is lost or damaged, so the state is set aside");
            "CURRENT is lost or damaged".to_owned()
        });
        let ((live, state), broken) = match shared.open_live(&mut data_dir) {
            Err(OpenError::Broken { reason }) => {
                let kept =
                    data_dir.set_aside().map_err(|error| unusable(data_dir.root(), error))?;
                let kept = kept.as_ref().map(|path| tracing::field::display(path.display()));
                tracing::warn!(%reason, kept, "broken checkpoints are set aside");
                (shared.open_live(&mut data_dir)?, Some(reason))
            }
            opened => (opened?, unnamed),
        };
        drop(data_dir);
        Ok((Self { shared, live: Arc::new(Mutex::new(live)) }, LiveState { state, broken }))
    }
}

fn unusable(root: &Path, error: DataDirError) -> OpenError {
    OpenError::Io { dir: root.to_owned(), error: io::Error::other(error) }
}

/// Pauses, to leave device and processors to other work.
#[expect(clippy::disallowed_methods, reason = "stores on a device are never simulated")]
fn rest(length: std::time::Duration) {
    std::thread::sleep(length);
}

fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError::Failed(error.to_string())
}

impl Shared {
    fn data_dir(&self) -> MutexGuard<'_, DataDir> {
        self.data_dir.lock()
    }

    fn open_live(&self, data_dir: &mut DataDir) -> Result<(Stored, State), OpenError> {
        let root = data_dir.root().to_owned();
        let at = |error| unusable(&root, error);
        if let Some(path) = data_dir.state() {
            // What the process had begun to build when it died may take the room that opening needs.
            if path.exists() && !self.volume.make_room_for_file() {
                data_dir.remove_stale().map_err(at)?;
            }
            let live = match self.open_state(&path) {
                // A quota shows only now.
                Err(OpenError::NoSpace) => {
                    self.volume.note_failed_write();
                    let _told_by_the_next_attempt = self.volume.make_room_for_start();
                    self.open_state(&path).map_err(|error| {
                        match (error, self.volume.room().shortage) {
                            (OpenError::NoSpace, Some(shortage)) => OpenError::Io {
                                dir: path.clone(),
                                error: io::Error::other(shortage),
                            },
                            (error, _) => error,
                        }
                    })?
                }
                opened => opened?,
            };
            data_dir.remove_stale().map_err(at)?;
            return Ok(live);
        }
        let (number, path) = data_dir.next_state().map_err(at)?;
        let live = self.open_state(&path)?;
        data_dir.switch(number).map_err(at)?;
        Ok(live)
    }

    /// Opens a live store and the state in it.
    fn open_state(&self, path: &Path) -> Result<(Stored, State), OpenError> {
        MirroredStore::open_and_read(path, self.options.clone(), |sled| {
            let stored = Stored::open(sled, &self.options)?;
            let state = State::open(Arc::clone(&stored.store) as _, StateOptions::DEFAULT);
            Ok((stored, state?))
        })
    }

    fn raise(&self, format: Format) -> Result<Format, StoreError> {
        let mut data_dir = self.data_dir();
        if format > data_dir.format()
            && self.may_raise.load(Ordering::Relaxed)
            && self.volume.make_room_for_file()
        {
            match data_dir.require(format) {
                Err(DataDirError::Io { error, .. }) if is_full(&error) => {
                    return Err(StoreError::NoSpace);
                }
                raised => raised.map_err(failed)?,
            }
            tracing::info!(format = format as u32, "the data directory has a new format");
        }
        Ok(data_dir.format())
    }
}

impl Stores for SledStores {
    fn live(&self) -> Arc<SplitStore> {
        Arc::clone(&self.live.lock().store)
    }

    fn sled(&self) -> Option<Arc<MirroredStore>> {
        Some(Arc::clone(&self.live.lock().sled))
    }

    fn note_running(&self) -> Result<(), StoreError> {
        self.shared.data_dir().note_running().map_err(failed)
    }

    fn aside_bytes(&self) -> Result<u64, StoreError> {
        self.shared.data_dir().aside_bytes().map_err(failed)
    }

    fn remove_aside(&self) -> Result<(), StoreError> {
        self.shared.data_dir().remove_aside().map_err(failed)
    }

    fn restore_deleted(&self) -> Result<(), StoreError> {
        for file in self.shared.data_dir().restore_deleted().map_err(failed)? {
            tracing::warn!(file, "a deleted file was written again");
        }
        Ok(())
    }

    fn allow_newest_format(&self, is_allowed: bool) {
        self.shared.may_raise.store(is_allowed, Ordering::Relaxed);
    }

    fn create(&self) -> Result<Box<dyn NewStore>, StoreError> {
        let data_dir = self.shared.data_dir();
        data_dir.remove_stale().map_err(failed)?;
        let (number, path) = data_dir.next_state().map_err(failed)?;
        drop(data_dir);
        let (shared, live) = (Arc::clone(&self.shared), Arc::clone(&self.live));
        let place = NewFolder { number, path, shared, live };
        let sled = SledStore::open(&place.path, self.shared.options.clone()).map_err(Into::into);
        let receiver = Receiver::new(place.noting(sled)?)?;
        Ok(Box::new(New { receiver, place }))
    }

    fn renew(&self, turn: Turn) -> Result<Box<dyn Renewal>, StoreError> {
        let sled = Arc::clone(&self.live.lock().sled);
        Ok(Box::new(Renewing { copy: Some(sled.begin_copy()?), sled, turn: Some(turn) }))
    }

    fn supersede(&self) -> Result<(), StoreError> {
        self.shared.data_dir().supersede().map_err(failed)
    }

    fn take_back(&self) -> Result<Option<State>, StoreError> {
        let mut data_dir = self.shared.data_dir();
        let Some(before) = data_dir.state() else { return Ok(None) };
        let Some(path) = data_dir.take_back().map_err(failed)? else { return Ok(None) };
        tracing::warn!(?path, "no member has a state to send: trying the one that was set aside");
        let (stored, state) = match self.shared.open_state(&path) {
            Err(OpenError::Broken { reason }) => {
                tracing::warn!(%reason, "the state that was set aside is broken");
                return data_dir.put_back(&before).map(|()| None).map_err(failed);
            }
            opened => opened.map_err(failed)?,
        };
        data_dir.require(state.view().format()).map_err(failed)?;
        std::mem::replace(&mut *self.live.lock(), stored).sled.leave();
        Ok(Some(state))
    }

    fn format(&self) -> Format {
        self.shared.data_dir().format()
    }

    fn require(&self, format: Format) -> Result<(), StoreError> {
        self.shared.data_dir().require(format).map_err(failed)
    }
}

/// The folder of a new store, which can become the live one.
struct NewFolder {
    number: u64,
    path: PathBuf,
    shared: Arc<Shared>,
    live: Arc<Mutex<Stored>>,
}

impl NewFolder {
    /// Notes if a step had no room.
    fn noting<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        if matches!(result, Err(StoreError::NoSpace)) {
            self.shared.volume.note_shortage();
            self.shared.volume.note_failed_write();
        }
        result
    }

    fn remove(&self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            // It is deleted before the next one is begun.
            tracing::debug!(%error, "a part of a state was not deleted");
        }
    }
}

struct New {
    receiver: Receiver,
    place: NewFolder,
}

impl NewStore for New {
    fn put_block(&mut self, id: BlockId, block: Bytes) -> Result<(), StoreError> {
        self.place.shared.data_dir().require(Format::of_block(&block)).map_err(failed)?;
        self.place.noting(self.receiver.put_block(id, &block))
    }

    fn put_row(&mut self, table: Table, id: Bytes, row: Bytes) -> Result<(), StoreError> {
        self.place.shared.data_dir().require(Format::of_rows(table)).map_err(failed)?;
        self.place.noting(self.receiver.put_row(table, &id, &row))
    }

    fn give_up(self: Box<Self>) {
        drop(self.receiver);
        self.place.remove();
    }

    fn finish(self: Box<Self>, meta: &Meta) -> Result<Box<dyn FinishedStore>, StoreError> {
        let stored = self.receiver.finish(meta.clone());
        let stored = stored.and_then(|sled| Stored::open(sled, &self.place.shared.options));
        let stored = self.place.noting(stored).inspect_err(|_| self.place.remove())?;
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
        let NewFolder { number, shared, live, .. } = &self.place;
        let mut data_dir = shared.data_dir();
        shared.volume.make_room_for_file();
        data_dir.switch(*number).map_err(failed)?;
        let old = std::mem::replace(&mut *live.lock(), self.stored.clone());
        old.sled.leave();
        Ok(())
    }
}

/// Copies the live store's file of sled.
struct Renewing {
    copy: Option<Rewrite>,
    sled: Arc<MirroredStore>,
    /// Held until this is dropped.
    turn: Option<Turn>,
}

impl Renewal for Renewing {
    fn step(&mut self) -> Result<Renewed, StoreError> {
        let Some(copy) = self.copy.take() else { return Ok(Renewed::Entirely) };
        self.copy = match self.sled.copy(copy) {
            Err(StoreError::NoSpace) => return Ok(Renewed::Vain),
            rest => rest?,
        };
        Ok(if self.copy.is_some() { Renewed::Partly } else { Renewed::Entirely })
    }

    fn give_up(mut self: Box<Self>) {
        drop(self.copy.take());
        if let Err(error) = self.sled.remove_copy() {
            tracing::debug!(%error, "an unfinished copy stays until the next one");
        }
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

    use super::*;
    use crate::stores::turns::Turns;

    /// The next copy would be begun in the same place.
    #[tokio::test]
    async fn a_copy_keeps_its_turn() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Arc::new(RealDisk::new(folder.path()));
        let (cluster, member) = (ClusterId(1), MemberId(2));
        let identity = Identity { cluster, member, incarnation: Incarnation(3) };
        let data_dir = DataDir::open_or_create(disk, folder.path(), Some(identity)).unwrap();
        let opened = SledStores::open(
            data_dir,
            SpaceWatch::for_tests(),
            &Memory::ample(),
            &Meters::default(),
        );
        let (stores, turns) = (opened.unwrap().0, Turns::default());
        let copy = stores.renew(turns.take_if_free().unwrap()).unwrap();
        assert!(turns.take_if_free().is_none());
        drop(copy);
        stores.renew(turns.take().await).unwrap();
    }
}
