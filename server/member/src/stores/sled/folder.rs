//! Folders of states, and the home of one state, whose folder may be exchanged while it is in use.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use kvd_storage::fs::{Disk as _, RealDisk};
use kvd_storage::sled_store::SledStore;
use kvd_storage::split_store::FOLDER;

use crate::threads::{Threads, drop_aside};

/// Bytes of a file that are freed at once. A sync of the log may have to wait for it; twice as many bytes took ten
/// milliseconds when measured.
const LET_GO_BYTES: u64 = 2 << 20;

/// Pause after that, in multiples of the time it took. Longer pauses would disturb the log for longer: a device that is
/// told of free blocks may stall for a tenth of a second every other second, for as long as it is told.
const LET_GO_PAUSE: u32 = 1;

/// The shortest pause.
const LET_GO_PAUSE_MIN: Duration = Duration::from_millis(1);

/// A store whose folder is deleted once the store was replaced and nothing reads from it any more.
pub(super) struct Folder {
    store: Arc<SledStore>,
    is_left: AtomicBool,
}

impl Folder {
    pub(super) fn new(store: Arc<SledStore>) -> Arc<Self> {
        Arc::new(Self { store, is_left: AtomicBool::new(false) })
    }

    pub(super) fn store(&self) -> Arc<SledStore> {
        Arc::clone(&self.store)
    }

    /// Gives these files of values a second name in another state's folder. [`sync_links`] must follow.
    pub(super) fn link(&self, files: &[PathBuf], to: &Path) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        RealDisk::new(to).create_dir_all(FOLDER.as_ref())?;
        files.iter().try_for_each(|file| {
            std::fs::hard_link(self.store.dir().join(file), to.join(file)).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", file.display()))
            })
        })
    }

    /// Notes that another store is live, so this folder is to be deleted.
    pub(super) fn leave(&self) {
        self.is_left.store(true, Ordering::Relaxed);
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.is_left.load(Ordering::Relaxed) {
            remove(self.store.dir());
        }
    }
}

/// Makes the links to these files durable.
pub(super) fn sync_links(files: &[PathBuf], folder: &Path) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let disk = RealDisk::new(folder);
    [FOLDER, ""].iter().try_for_each(|name| disk.sync_dir(name.as_ref()))
}

/// Deletes the folder of a store that is not live, little by little: a file system that frees gigabytes at once delays
/// the log's syncs, most of all if it tells the device of free blocks (mounted with `discard`).
pub(super) fn remove(folder: &Path) {
    if let Err(error) = shorten_files(folder).and_then(|()| std::fs::remove_dir_all(folder)) {
        // The next start deletes every state that CURRENT does not name.
        tracing::debug!(%error, "a replaced state was not deleted");
    }
}

#[expect(clippy::disallowed_methods, reason = "stores on a device are never simulated")]
fn shorten_files(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        // Files of values stay whole, because the live state may have links to them.
        if !path.is_file() {
            continue;
        }
        let file = File::options().write(true).open(path)?;
        let mut bytes = file.metadata()?.len();
        while bytes > LET_GO_BYTES {
            bytes -= LET_GO_BYTES;
            let began = Instant::now();
            file.set_len(bytes)?;
            // Otherwise the next sync of the log would wait for everything that was freed since the last one.
            file.sync_all()?;
            std::thread::sleep((LET_GO_PAUSE * began.elapsed()).max(LET_GO_PAUSE_MIN));
        }
    }
    Ok(())
}

/// Where one state is kept for as long as it is in use.
pub(super) struct Home {
    folder: RwLock<Arc<Folder>>,
    /// Held during each commit and while the folder is exchanged, so that no commit misses the new folder.
    commits: Mutex<()>,
}

impl Home {
    pub(super) fn new(folder: Arc<Folder>) -> Arc<Self> {
        Arc::new(Self { folder: RwLock::new(folder), commits: Mutex::new(()) })
    }

    pub(super) fn folder(&self) -> Arc<Folder> {
        Arc::clone(&self.folder.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Exchanges the folder for one with the same content; no commit runs meanwhile.
    pub(super) fn exchange(
        &self,
        make: impl FnOnce() -> Result<Arc<Folder>, StoreError>,
    ) -> Result<(), StoreError> {
        let _nobody_commits = self.commits.lock().unwrap_or_else(PoisonError::into_inner);
        let new = make()?;
        let mut folder = self.folder.write().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *folder, new);
        drop(folder);
        old.leave();
        // Takes seconds if it is large.
        drop_aside(Threads::Os, old);
        Ok(())
    }
}

impl CheckpointStore for Home {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        self.folder().store.meta()
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.folder().store.blocks(visit)
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.folder().store.rows(visit)
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.folder().store.some_blocks(ids)
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let _one_by_one = self.commits.lock().unwrap_or_else(PoisonError::into_inner);
        self.folder().store.commit(checkpoint)
    }

    fn hurry(&self, sequence: u64) {
        // A clone could be the last one, and its end would delete the folder on this thread.
        self.folder.read().unwrap_or_else(PoisonError::into_inner).store.hurry(sequence);
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        self.folder().store.size_bytes()
    }

    fn expect_no_reads(&self) {
        self.folder().store.expect_no_reads();
    }
}
