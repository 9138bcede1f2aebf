//! The parts of durability that sled does not provide: syncs of its file and folder, a check that there are no blob
//! files, and a witness of the last committed sequence.
//!
//! The witness (`COMMITTED`) is written after a meta is durable and before the commit returns. Without it, if a flipped
//! bit destroyed the newest meta, the previous checkpoint would silently come back.
//!
//! Space is allocated before sled writes, because sled cannot go on after a failed write.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use crc32c::crc32c;
use kvd_core::checkpoint::StoreError;
use rustix::fs::{FallocateFlags, fallocate};

use super::flips::{self, SEGMENT_BYTES};
use super::pace::Pace;
use super::{failed, refused};
use crate::fs::{Disk as _, DiskFile, OpenMode, RealDisk, entries, is_full, patiently};

pub(super) const COMMITTED: &str = "COMMITTED";
const NEXT_COMMITTED: &str = "COMMITTED.tmp";

/// sled's file of segments.
pub(super) const DATA: &str = "db";

/// Bytes of a file that are freed at once. A sync of the log may have to wait for it; twice as many bytes took ten
/// milliseconds when measured.
const LET_GO_BYTES: u64 = 2 << 20;

/// The files of one store.
pub(crate) struct Device {
    dir: PathBuf,
    folder: File,
    data: File,
    last_bytes: AtomicU64,
    /// The offset up to which room is allocated for the data.
    reserved: AtomicU64,
}

impl Device {
    /// Opens the files that sled has created.
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let data = patiently(|| File::options().read(true).write(true).open(dir.join(DATA)))?;
        Ok(Self {
            dir: dir.to_owned(),
            folder: patiently(|| File::open(dir))?,
            last_bytes: AtomicU64::new(data.metadata()?.len()),
            data,
            reserved: AtomicU64::new(0),
        })
    }

    /// Bytes of the data.
    pub(crate) fn bytes(&self) -> io::Result<u64> {
        self.data
            .metadata()
            .map(|it| it.len())
            .inspect(|it| self.last_bytes.store(*it, Ordering::Relaxed))
    }

    /// The same as of the last batch.
    pub(super) fn last_bytes(&self) -> u64 {
        self.last_bytes.load(Ordering::Relaxed)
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

    /// Moves the data, which has this checkpoint, into another store's directory, in one step. Open files stay as they are.
    pub(super) fn move_to(&mut self, dir: &Path, sequence: u64) -> io::Result<()> {
        let from = std::mem::replace(&mut self.dir, dir.to_owned());
        self.folder = patiently(|| File::open(dir))?;
        // sled's snapshots of its page table are only a shortcut, but they must belong to the data.
        for entry in patiently(|| fs::read_dir(dir))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("snap.") {
                fs::remove_file(entry.path())?;
            }
        }
        self.witness(sequence)?;
        self.folder.sync_all()?;
        fs::rename(from.join(DATA), dir.join(DATA))?;
        self.folder.sync_all()
    }

    /// The file of the data, for [`let_go`].
    pub(crate) fn data(&self) -> io::Result<File> {
        patiently(|| self.data.try_clone())
    }

    /// Makes everything that sled has written durable, including data in the device's cache.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.data.sync_data()?;
        self.folder.sync_all()
    }

    /// Whether sled has written values into separate files, which it never syncs.
    pub(crate) fn has_blobs(&self) -> io::Result<bool> {
        match RealDisk::new(&self.dir).list(Path::new("blobs")) {
            Ok(names) => Ok(names.iter().any(|name| name.parse::<i64>().is_ok())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Durably records that a checkpoint is committed, unless the witness says so already.
    pub(crate) fn witness(&self, sequence: u64) -> io::Result<()> {
        if witnessed(&self.dir)?.unwrap_or(0) == sequence {
            return Ok(());
        }
        self.prepare_witness(sequence)?.sync_all()?;
        self.confirm_witness()
    }

    /// The part of that which needs room. The caller syncs the file.
    pub(crate) fn prepare_witness(&self, sequence: u64) -> io::Result<File> {
        let mut file = patiently(|| File::create(self.dir.join(NEXT_COMMITTED)))?;
        file.write_all(witness_text(sequence).as_bytes())?;
        Ok(file)
    }

    /// The rest.
    pub(crate) fn confirm_witness(&self) -> io::Result<()> {
        match fs::rename(self.dir.join(NEXT_COMMITTED), self.dir.join(COMMITTED)) {
            // On btrfs, even this needs a part of the quota. The checkpoint counts with an older witness too.
            Err(error) if is_full(&error) && holds_checkpoint(&self.dir)? => Ok(()),
            renamed => renamed.and_then(|()| self.folder.sync_all()),
        }
    }
}

/// The last sequence recorded as committed; `None` if there is none. A damaged witness counts as none, and is written
/// again: it only guards against further damage.
pub(crate) fn witnessed(dir: &Path) -> io::Result<Option<u64>> {
    let text = read(dir, COMMITTED)?.unwrap_or_default();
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

/// Reads a small file of a store; `None` if it does not exist.
fn read(dir: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = existing(dir, name, OpenMode::Read)? else { return Ok(None) };
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_at(&mut bytes, 0).map(|_| Some(bytes))
}

fn existing(dir: &Path, name: &str, mode: OpenMode) -> io::Result<Option<Arc<dyn DiskFile>>> {
    match RealDisk::new(dir).open(Path::new(name), mode) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Reads a file segment by segment, if it exists.
fn each_segment(
    dir: &Path,
    name: &str,
    mode: OpenMode,
    mut each: impl FnMut(&dyn DiskFile, &mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let Some(file) = existing(dir, name, mode)? else { return Ok(()) };
    let mut segment = vec![0; SEGMENT_BYTES];
    (0..file.len()?).step_by(SEGMENT_BYTES).try_for_each(|begin| {
        let length = file.read_at(&mut segment, begin)?;
        each(&*file, &mut segment[..length], begin)
    })
}

/// Copies a file into another directory, if it exists. Bad sectors become wrong bytes.
pub(super) fn copy(from: &Path, to: &Path, name: &str) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut copy = File::create(to.join(name))?;
    each_segment(from, name, OpenMode::Read, |_, segment, _| copy.write_all(segment))
}

/// Whether a sector of the data cannot be read, although the device works.
pub(super) fn has_bad_sector(dir: &Path) -> io::Result<bool> {
    let mut is_bad = false;
    each_segment(dir, DATA, OpenMode::Read, |file, segment, begin| {
        is_bad |= file.read_strictly(segment, begin).is_err();
        Ok(())
    })?;
    Ok(is_bad)
}

/// Corrects flipped bits in the data. Deletes sled's configuration and the snapshots of its page table if their checksums
/// are wrong, because it derives them again.
pub(super) fn correct(dir: &Path) -> io::Result<()> {
    for name in RealDisk::new(dir).list(Path::new(""))? {
        let trailer = match name.as_str() {
            "conf" => 4,
            _ if name.starts_with("snap.") && !name.ends_with(".generating") => 12,
            _ => continue,
        };
        let bytes = read(dir, &name)?.unwrap_or_default();
        let body = bytes.len().checked_sub(trailer).map(|length| &bytes[..length]);
        if body.is_none_or(|body| !bytes.ends_with(&crc32fast::hash(body).to_le_bytes())) {
            fs::remove_file(dir.join(name))?;
        }
    }
    each_segment(dir, DATA, OpenMode::Write, |file, segment, begin| {
        flips::correct(segment).into_iter().try_for_each(|at| {
            let offset = begin + at as u64;
            tracing::warn!(file = %dir.join(DATA).display(), offset, "corrected a flipped bit");
            file.write_all_at(&segment[at..=at], offset)
        })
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
    for (path, _) in entries(folder, folder.metadata()?.dev()).filter(|(_, it)| it.is_file()) {
        let_go(&patiently(|| File::options().write(true).open(&path))?, pace)?;
    }
    remove_at_once(folder)
}

/// Deletes a folder without pauses.
pub(crate) fn remove_at_once(folder: &Path) -> io::Result<()> {
    RealDisk::new("").remove_dir_all(folder)
}
