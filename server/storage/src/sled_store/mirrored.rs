//! A store on sled whose file can be replaced: by a copy without its garbage, or from its mirror if it is damaged.
//!
//! ```text
//!   state-<n>/db        sled's file
//!   state-<n>/mirror    the second copy of its content
//!   state-<n>/copy/     the database without its garbage, until it takes the place of `db`
//!   state-<n>/rebuilt/  the same for one that is made from the mirror, or recovered without one
//! ```
//! sled cannot be read past damage, and its recovery erases what follows. So it recovers its own file only if the mirror
//! is whole, and otherwise a copy of that file.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use parking_lot::{Mutex, RwLock};

use super::device::{self, COMMITTED, DATA};
use super::mirror::{MIRROR, Mirror};
use super::opening::{self, io_error, refused};
use super::pace::Pace;
use super::{Copied, OpenError, Rewrite, SledStore, StoreOptions, failed};
use crate::fs::is_full;

const COPY: &str = "copy";
const REBUILT: &str = "rebuilt";

/// See the module.
pub struct MirroredStore {
    /// Never held during a call of the device.
    sled: RwLock<Arc<SledStore>>,
    /// Held during a commit, and while sled's file is replaced.
    writer: Mutex<Writer>,
    /// Files that have no name any more, until their last reader has ended.
    replaced: Mutex<Vec<(fs::File, Weak<SledStore>)>>,
    /// Declared last, because sled writes while it closes.
    folder: Folder,
}

struct Writer {
    /// `None` if it lacks the last checkpoint.
    mirror: Option<Mirror>,
    /// With more blocks, sled is probably still too large for a mirror.
    blocks_max: u64,
}

/// The state's directory, which is deleted at the end if another store has become the live one.
struct Folder {
    dir: PathBuf,
    pace: Arc<Pace>,
    is_left: AtomicBool,
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.is_left.load(Ordering::Relaxed) {
            // The next start deletes every state that is not the live one.
            let _deleted_later = device::remove(&self.dir, &self.pace);
        }
    }
}

impl MirroredStore {
    /// Opens or creates the store in a directory, and calls `read` as a part of that attempt. If `read` panics, the
    /// content counts as broken.
    pub fn open_and_read<T>(
        dir: &Path,
        options: StoreOptions,
        read: impl FnOnce(Self) -> Result<T, StoreError>,
    ) -> Result<T, OpenError> {
        // The counter of attempts needs room too.
        if !(options.room)((options.plan)().spare_bytes()) {
            return Err(OpenError::NoSpace);
        }
        opening::attempt(dir, || {
            [COPY, REBUILT].iter().for_each(|name| drop(device::remove_at_once(&dir.join(name))));
            let mirror = Mirror::find(dir).map_err(|error| io_error(dir, error))?;
            let sled = recover(dir, options, mirror.as_ref())?;
            Self::with(sled, mirror).and_then(read).map_err(|error| refused(dir, error))
        })
    }

    /// Takes a store that was just filled.
    pub(crate) fn new(sled: SledStore) -> Result<Self, StoreError> {
        Self::with(sled, None)
    }

    fn with(sled: SledStore, mirror: Option<Mirror>) -> Result<Self, StoreError> {
        let meta = sled.meta()?;
        let mirror = mirror.filter(|it| Some(&it.meta) == meta.as_ref() && !it.is_damaged);
        let mut writer = Writer { mirror, blocks_max: u64::MAX };
        if writer.mirror.is_none() {
            writer.renew(&sled)?;
        }
        let (dir, pace) = (sled.dir.clone(), Arc::clone(&sled.pace));
        Ok(Self {
            sled: RwLock::new(Arc::new(sled)),
            writer: Mutex::new(writer),
            replaced: Mutex::default(),
            folder: Folder { dir, pace, is_left: AtomicBool::new(false) },
        })
    }

    /// The state's directory.
    pub fn dir(&self) -> &Path {
        &self.folder.dir
    }

    /// Notes that another store is live, so this one is to be deleted once nothing reads from it any more.
    pub fn leave(&self) {
        self.folder.is_left.store(true, Ordering::Relaxed);
    }

    /// Notes whether sled's file was deleted, and returns that. An operator who deletes the whole directory means it.
    pub fn note_deleted_file(&self) -> bool {
        let sled = self.sled();
        sled.is_deleted.store(sled.device.is_deleted() && self.dir().exists(), Ordering::Relaxed);
        self.lacks_file()
    }

    /// Whether that was noted, so that the file must be copied.
    pub fn lacks_file(&self) -> bool {
        self.sled().is_deleted.load(Ordering::Relaxed)
    }

    /// Reads the mirror, and writes it anew if it is damaged.
    pub fn verify_mirror(&self) -> Result<(), StoreError> {
        // The caller has a low priority, so commits must not wait for this read.
        let before = self.writer.lock().mirror.clone();
        let found = Mirror::find(self.dir()).map_err(failed)?.filter(|it| !it.is_damaged);
        if found.map(|it| it.meta.sequence) >= before.map(|it| it.meta.sequence) {
            return Ok(());
        }
        tracing::warn!("the mirror of the checkpoints is damaged, and is written anew");
        let mut writer = self.writer.lock();
        writer.mirror = None;
        writer.renew(&self.sled())
    }

    /// Frees a file that was replaced, with pauses. Returns whether there was one.
    pub fn delete_one(&self) -> Result<bool, StoreError> {
        let unused = self.replaced.lock().extract_if(.., |(_, it)| it.strong_count() == 0).next();
        let Some((file, _)) = unused else { return Ok(false) };
        device::let_go(&file, &self.folder.pace).map(|()| true).map_err(super::refused)
    }

    /// Begins to copy sled's file without its garbage. One thread at a time may do that.
    pub fn begin_copy(&self) -> Result<Rewrite, StoreError> {
        while self.delete_one()? {}
        self.remove_copy()?;
        let copy = SledStore::open(&self.dir().join(COPY), self.folder.pace.options.clone())?;
        Rewrite::begin(self.sled(), copy)
    }

    /// Continues a copy for some milliseconds, and returns it unless sled's file is a new one now.
    pub fn copy(&self, mut copy: Rewrite) -> Result<Option<Rewrite>, StoreError> {
        let (source, stepped) = (copy.source(), copy.step());
        match stepped {
            Ok(Copied::Partly) => return Ok(Some(copy)),
            Ok(Copied::Outrun) => return Err(StoreError::NoSpace),
            Ok(Copied::Nearly) | Err(_) => {}
        }
        let mut writer = self.writer.lock();
        if Arc::ptr_eq(&source, &self.sled()) {
            match stepped.and_then(|_| copy.finish()) {
                Ok(new) => self.replace(new)?,
                Err(error) => self.rebuild(&writer, error)?,
            }
        }
        // The old mirror has the garbage too.
        writer.blocks_max = u64::MAX;
        writer.renew(&self.sled())?;
        drop(writer);
        self.remove_copy().map(|()| None)
    }

    /// Deletes what is left of a copy.
    pub fn remove_copy(&self) -> Result<(), StoreError> {
        match device::remove(&self.dir().join(COPY), &self.folder.pace) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
            _ => Ok(()),
        }
    }

    /// Replaces sled's file from the mirror if this error comes from damage, and otherwise returns the error.
    fn rebuild(&self, writer: &Writer, error: StoreError) -> Result<(), StoreError> {
        let is_damage = match error {
            StoreError::Corrupt(_) => true,
            StoreError::Failed(_) => device::has_bad_sector(self.dir()).unwrap_or(false),
            StoreError::NoSpace => false,
        };
        let Some(mirror) = writer.mirror.as_ref().filter(|_| is_damage) else { return Err(error) };
        let options = self.folder.pace.options.clone();
        let rebuilt = rebuild(self.dir(), options, mirror, &error).and_then(|it| self.replace(it));
        let _deleted_later = device::remove_at_once(&self.dir().join(REBUILT));
        rebuilt
    }

    /// Runs a step, and once more if it has met damage that the mirror repairs.
    fn repairing<T>(
        &self,
        writer: &mut Writer,
        step: impl Fn(&mut Writer, &SledStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        step(writer, &self.sled()).or_else(|error| {
            self.rebuild(writer, error)?;
            step(writer, &self.sled())
        })
    }

    fn replace(&self, mut new: SledStore) -> Result<(), StoreError> {
        let old = self.sled();
        let replaced = (old.device.data().map_err(failed)?, Arc::downgrade(&old));
        if let Err(error) = move_to(&mut new, self.dir()) {
            if is_full(&error) && !old.device.is_deleted() {
                return Err(StoreError::NoSpace);
            }
            // It is unknown which of the two files the next start will find, so neither may take a commit.
            old.failed.store(true, Ordering::Release);
            return Err(StoreError::Failed(error.to_string()));
        }
        new.pace = Arc::clone(&old.pace);
        *self.sled.write() = Arc::new(new);
        self.replaced.lock().push(replaced);
        Ok(())
    }

    fn sled(&self) -> Arc<SledStore> {
        Arc::clone(&self.sled.read())
    }
}

impl Writer {
    /// Writes the mirror anew. Without room, the old one stays if it is whole.
    fn renew(&mut self, sled: &SledStore) -> Result<(), StoreError> {
        let Some(meta) = sled.meta()?.filter(|it| it.blocks <= self.blocks_max) else {
            return Ok(());
        };
        match Mirror::write(sled) {
            Ok(None) => (self.mirror, self.blocks_max) = (None, meta.blocks / 2),
            Err(StoreError::NoSpace) => {}
            written => (self.mirror, self.blocks_max) = (written?, u64::MAX),
        }
        if self.mirror.is_none() {
            let _of_no_use = fs::remove_file(sled.dir.join(MIRROR));
        }
        Ok(())
    }
}

/// Opens sled's file, a copy of it, or a new one with the mirror's content.
fn recover(
    dir: &Path,
    options: StoreOptions,
    mirror: Option<&Mirror>,
) -> Result<SledStore, OpenError> {
    let (at, scratch) = (|error| io_error(dir, error), dir.join(REBUILT));
    let (witnessed, mirrored) =
        (device::witnessed(dir).map_err(at)?, mirror.map(|it| it.meta.sequence));
    let bytes_of = |name| dir.join(name).metadata().map_or(0, |file| file.len());
    let is_current =
        |it: &&Mirror| witnessed.map_or(it.bytes == bytes_of(MIRROR), |_| mirrored >= witnessed);
    let open = |dir: &Path| opening::open(dir, options.clone(), witnessed.max(mirrored));
    let mirror = mirror.filter(is_current);
    let opened = if mirror.is_some_and(|it| !it.is_damaged) || bytes_of(DATA) == 0 {
        open(dir)
    } else if (options.room)(bytes_of(DATA) + 2 * (options.plan)().spare_bytes()) {
        device::copy(dir, &scratch, DATA).map_err(at).and_then(|()| open(&scratch))
    } else {
        // Only a running member can free space.
        tracing::warn!("the disk has no room for a copy of sled's file, so it is opened in place");
        open(dir)
    };
    let other = match (opened, mirror) {
        (Ok(sled), _) if sled.dir == dir => return Ok(sled),
        (Err(error @ OpenError::Broken { .. }), Some(mirror)) => {
            rebuild(dir, options.clone(), mirror, &error).map_err(|error| refused(dir, error))
        }
        (opened, _) => opened,
    };
    let moved = other.and_then(|mut sled| move_to(&mut sled, dir).map(|()| sled).map_err(at));
    let _deleted_later = device::remove_at_once(&scratch);
    moved
}

fn rebuild(
    dir: &Path,
    options: StoreOptions,
    mirror: &Mirror,
    cause: &dyn std::fmt::Display,
) -> Result<SledStore, StoreError> {
    tracing::warn!(%cause, "sled's file is damaged, and is rebuilt from its mirror");
    let _usually_absent = device::remove_at_once(&dir.join(REBUILT));
    mirror.fill(dir, SledStore::open(&dir.join(REBUILT), options)?)
}

fn move_to(sled: &mut SledStore, dir: &Path) -> io::Result<()> {
    sled.dir = dir.to_owned();
    sled.device.move_to(dir, sled.sequence())
}

/// Copies the files that opening a store changes.
pub(crate) fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    [DATA, MIRROR, COMMITTED].iter().try_for_each(|name| device::copy(from, to, name))
}

impl CheckpointStore for MirroredStore {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        self.sled().meta()
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.sled().blocks(visit)
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.sled().rows(visit)
    }

    fn rows_of(&self, table: Table) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.sled().rows_of(table)
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let again = |_| self.repairing(&mut self.writer.lock(), |_, sled| sled.some_blocks(ids));
        self.sled().some_blocks(ids).or_else(again)
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let (writer, sequence) = (&mut *self.writer.lock(), checkpoint.meta.sequence);
        match self.repairing(writer, |_, sled| sled.commit(checkpoint)) {
            // The damage has shown only after the meta. The caller would undo the commit.
            Err(StoreError::NoSpace) if self.sled().sequence() == sequence => {}
            committed => committed?,
        }
        writer.mirror = match writer.mirror.take().map(|it| it.append(&self.sled(), checkpoint)) {
            Some(Err(StoreError::NoSpace)) => None,
            appended => appended.transpose()?,
        };
        let slack = self.folder.pace.plan().newest_bytes();
        if writer.mirror.as_ref().is_some_and(|it| it.bytes <= 2 * it.base_bytes + slack) {
            return Ok(());
        }
        match self.repairing(writer, Writer::renew) {
            Err(StoreError::NoSpace) => Ok(()),
            renewed => renewed,
        }
    }

    fn hurry(&self, sequence: u64) {
        self.folder.pace.hurry(sequence);
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        let mirror = self.dir().join(MIRROR).metadata().map_or(0, |file| file.len());
        Ok(self.sled().size_bytes()? + mirror)
    }
}
