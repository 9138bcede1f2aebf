//! The parts of durability that sled does not provide: syncs of its file and folder, a check that there are no blob
//! files, and a witness of the last committed sequence.
//!
//! The witness (`COMMITTED`) is written after a meta is durable and before the commit returns. Without it, if a flipped
//! bit destroyed the newest meta, the previous checkpoint would silently come back.
//!
//! Space is allocated before sled writes, because sled cannot go on after a failed write.

use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use crc32c::crc32c;
use kvd_core::checkpoint::StoreError;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

use super::flips::{self, SEGMENT_BYTES};
use super::pace::Pace;
use super::{failed, refused};

const COMMITTED: &str = "COMMITTED";
const NEXT_COMMITTED: &str = "COMMITTED.tmp";

/// sled's file of segments.
const DATA: &str = "db";

/// Bytes of a file that are freed at once. A sync of the log may have to wait for it; twice as many bytes took ten
/// milliseconds when measured.
const LET_GO_BYTES: u64 = 2 << 20;

/// The files of one store.
pub(crate) struct Device {
    dir: PathBuf,
    folder: File,
    data: File,
    /// Number of bytes, from the beginning of the data, that were already dropped from the system's cache.
    uncached: AtomicU64,
    /// The offset up to which room is allocated for the data.
    reserved: AtomicU64,
}

impl Device {
    /// Opens the files that sled has created.
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let data = File::options().read(true).write(true).open(dir.join(DATA))?;
        Ok(Self {
            dir: dir.to_owned(),
            folder: File::open(dir)?,
            data,
            uncached: AtomicU64::new(0),
            reserved: AtomicU64::new(0),
        })
    }

    /// Bytes of the data.
    pub(crate) fn bytes(&self) -> io::Result<u64> {
        Ok(self.data.metadata()?.len())
    }

    /// Whether another program has deleted the data, which stays readable only as long as it is open.
    pub(crate) fn is_deleted(&self) -> bool {
        self.data.metadata().is_ok_and(|file| file.nlink() == 0)
    }

    /// Allocates room behind the data for writes of so many bytes, so that a full device fails this call and not one of
    /// sled. Where allocating holds nothing, as on ZFS, only the check of the free space is left.
    pub(super) fn reserve(&self, pace: &Pace, bytes: u64) -> Result<(), StoreError> {
        let begin = self.bytes().map_err(failed)?;
        let end = begin + bytes + pace.plan().spare_bytes() / 2;
        let missing = end.saturating_sub(self.reserved.load(Ordering::Relaxed).max(begin));
        if missing > 0 && !(pace.options.room)(missing) {
            return Err(StoreError::NoSpace);
        }
        // Always, because sled may have shortened the file, which gives up the room behind it.
        match fallocate(&self.data, FallocateFlags::KEEP_SIZE, begin, end - begin) {
            Err(rustix::io::Errno::OPNOTSUPP) => {}
            result => {
                result.map_err(|error| refused(error.into()))?;
                self.reserved.fetch_max(end, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Gives up the room behind the data. sled must write nothing meanwhile.
    pub(crate) fn unreserve(&self) -> io::Result<()> {
        self.reserved.store(0, Ordering::Relaxed);
        self.data.set_len(self.bytes()?)
    }

    /// Puts the data in the place of another store's with the same checkpoint, in one step. Open files stay as they are.
    pub(crate) fn replace(&mut self, old: &Self) -> io::Result<()> {
        // sled's snapshots of its page table are only a shortcut, but they must belong to the data.
        for entry in fs::read_dir(&old.dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("snap.") {
                fs::remove_file(entry.path())?;
            }
        }
        old.folder.sync_all()?;
        fs::rename(self.dir.join(DATA), old.dir.join(DATA))?;
        (self.dir, self.folder) = (old.dir.clone(), old.folder.try_clone()?);
        self.folder.sync_all()
    }

    /// The file of the data, for [`let_go`].
    pub(crate) fn data(&self) -> io::Result<File> {
        self.data.try_clone()
    }

    /// Drops newly appended data from the system's cache. Data that is read later is cached again and stays.
    pub(crate) fn uncache(&self) -> io::Result<()> {
        let end = self.data.metadata()?.len();
        let begin = self.uncached.swap(end, Ordering::Relaxed);
        match NonZeroU64::new(end.saturating_sub(begin)) {
            Some(appended) => Ok(fadvise(&self.data, begin, Some(appended), Advice::DontNeed)?),
            None => Ok(()),
        }
    }

    /// Makes everything that sled has written durable, including data in the device's cache.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.data.sync_data()?;
        self.folder.sync_all()
    }

    /// Whether sled has written values into separate files, which it never syncs.
    pub(crate) fn has_blobs(&self) -> io::Result<bool> {
        match fs::read_dir(self.dir.join("blobs")) {
            Ok(mut entries) => Ok(entries.next().is_some()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Durably records that a checkpoint is committed.
    pub(crate) fn witness(&self, sequence: u64) -> io::Result<()> {
        self.prepare_witness(sequence)?.sync_all()?;
        self.confirm_witness()
    }

    /// The part of that which needs room. The caller syncs the file.
    pub(crate) fn prepare_witness(&self, sequence: u64) -> io::Result<File> {
        let mut file = File::create(self.dir.join(NEXT_COMMITTED))?;
        file.write_all(witness_text(sequence).as_bytes())?;
        Ok(file)
    }

    /// The rest.
    pub(crate) fn confirm_witness(&self) -> io::Result<()> {
        fs::rename(self.dir.join(NEXT_COMMITTED), self.dir.join(COMMITTED))?;
        self.folder.sync_all()
    }
}

/// The last sequence recorded as committed; `None` if there is none. A damaged witness counts as none, and is written
/// again: it only guards against further damage.
pub(crate) fn witnessed(dir: &Path) -> io::Result<Option<u64>> {
    let text = match fs::read(dir.join(COMMITTED)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(std::str::from_utf8(&text).ok().and_then(|text| {
        let sequence = text.strip_prefix("kvd checkpoint ")?.split(' ').next()?.parse().ok()?;
        (witness_text(sequence) == text).then_some(sequence)
    }))
}

/// Whether anything was ever committed in a directory, even if it is damaged now.
pub(crate) fn holds_checkpoint(dir: &Path) -> io::Result<bool> {
    dir.join(COMMITTED).try_exists()
}

fn witness_text(sequence: u64) -> String {
    let body = format!("kvd checkpoint {sequence}");
    format!("{body} {:08x}\n", crc32c(body.as_bytes()))
}

/// Reads every file of a store before it is opened. sled treats unreadable data as the end of its log, and overwrites
/// what follows. So the device must first prove that it can return everything. The data is cached afterwards.
///
/// It also corrects flipped bits in the data, and deletes damaged files that sled can do without.
pub(crate) fn read_through(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == DATA {
            correct_data(&path)?;
        } else if path.is_file() && is_damaged_shortcut(&name, &fs::read(&path)?) {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// Whether this is sled's configuration or a snapshot of its page table, with a wrong checksum. It derives both again.
fn is_damaged_shortcut(name: &str, bytes: &[u8]) -> bool {
    let trailer = match name {
        "conf" => 4,
        _ if name.starts_with("snap.") && !name.ends_with(".generating") => 12,
        _ => return false,
    };
    let body = bytes.len().checked_sub(trailer).map(|length| &bytes[..length]);
    body.is_none_or(|body| !bytes.ends_with(&crc32fast::hash(body).to_le_bytes()))
}

fn correct_data(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let length = file.metadata()?.len();
    let correct = |segments: Range<u64>| {
        let mut segment = vec![0; SEGMENT_BYTES];
        for begin in segments.map(|number| number * SEGMENT_BYTES as u64) {
            let left = usize::try_from(length - begin).unwrap_or(usize::MAX);
            segment.truncate(left);
            file.read_exact_at(&mut segment, begin)?;
            for at in flips::correct(&mut segment) {
                let offset = begin + at as u64;
                file.write_all_at(&segment[at..=at], offset)?;
                tracing::warn!(file = %path.display(), offset, "corrected a flipped bit");
            }
        }
        Ok(())
    };
    // If the data is not cached, two threads take little more than half the time.
    let segments = length.div_ceil(SEGMENT_BYTES as u64);
    thread::scope(|scope| {
        let first = thread::Builder::new().spawn_scoped(scope, || correct(0..segments / 2))?;
        correct(segments / 2..segments)?;
        first.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Shortens a file little by little: a file system that frees gigabytes at once delays the log's syncs, most of all if it
/// tells the device of free blocks (mounted with `discard`). A pause as long as each step follows it.
pub(super) fn let_go(file: &File, pace: &Pace) -> io::Result<()> {
    let mut bytes = file.metadata()?.len();
    while bytes > LET_GO_BYTES {
        bytes -= LET_GO_BYTES;
        let began = Instant::now();
        file.set_len(bytes)?;
        // Otherwise the next sync of the log would wait for everything that was freed since the last one.
        file.sync_all()?;
        (pace.options.rest)(began.elapsed());
    }
    Ok(())
}

/// Deletes a folder in the same way.
pub(super) fn remove(folder: &Path, pace: &Pace) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove(&entry.path(), pace)?;
        } else {
            let_go(&File::options().write(true).open(entry.path())?, pace)?;
        }
    }
    fs::remove_dir_all(folder)
}

#[cfg(test)]
mod tests {
    use std::io::IoSliceMut;

    use rustix::io::{Errno, ReadWriteFlags, preadv2};

    use super::*;

    /// Whether the system has this byte cached; an error if the file system cannot tell.
    fn is_cached(file: &File, offset: u64) -> Result<bool, Errno> {
        let mut byte = [0];
        match preadv2(file, &mut [IoSliceMut::new(&mut byte)], offset, ReadWriteFlags::NOWAIT) {
            Err(Errno::AGAIN) => Ok(false),
            read => Ok(read? == 1),
        }
    }

    #[test]
    fn what_was_appended_leaves_the_cache_once() {
        // The system may ignore the advice for a busy page, and the probe itself starts a read that may end in time.
        kvd_kit::wait::until("only appended data leaves the cache", || Ok(leaves_once())).unwrap();
    }

    fn leaves_once() -> bool {
        // Not the default folder for temporary files: it may be in memory, where everything counts as cached.
        let folder = tempfile::tempdir_in("/var/tmp").unwrap();
        let path = folder.path().join("db");
        let append = |bytes: usize| {
            let mut file = File::options().create(true).append(true).open(&path).unwrap();
            file.write_all(&vec![7; bytes]).unwrap();
            file.sync_all().unwrap();
        };
        append(1 << 20);
        let device = Device::new(folder.path()).unwrap();
        if is_cached(&device.data, 0) == Err(Errno::OPNOTSUPP) {
            eprintln!("skipped: the file system under /var/tmp cannot tell what is cached");
            return true;
        }
        let is_cached = |offset| is_cached(&device.data, offset).unwrap();
        let was_cached = is_cached(0);
        device.uncache().unwrap();
        let has_left = was_cached && !is_cached(0);

        // Reading caches the data again, and it stays cached.
        assert_eq!(fs::read(&path).unwrap().len(), 1 << 20);
        append(1 << 20);
        device.uncache().unwrap();
        has_left && is_cached(0) && !is_cached(3 << 19)
    }
}
