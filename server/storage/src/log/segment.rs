//! Segment files: their names, the spares that will become segments, and reading by sectors.
//!
//! Every `<seq>.seg` was filled and synced before it got that name. So a file of that name is either a segment, whose
//! head contains the same number, or a spare: zeros, perhaps with the sectors of one earlier life.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::mutants::{Mutant, active};

use super::LogError;
use super::frame::{Life, SECTOR, SECTOR_BYTES};
use crate::fs::{Disk, DiskFile};

/// Number of bytes read or filled at a time.
pub(super) const CHUNK: usize = 512 * 1024;
/// The same number, as a length in a file.
const CHUNK_BYTES: u64 = CHUNK as u64;
/// Number of bytes read at a time for old entries.
const READ_CHUNK: usize = 64 * 1024;
/// Zeros for filling new files.
static ZEROS: [u8; CHUNK] = [0; CHUNK];

/// The folder of the log.
#[derive(Clone)]
pub(super) struct Folder {
    /// The disk with its files.
    pub(super) disk: Arc<dyn Disk>,
    /// Its path on that disk.
    pub(super) path: PathBuf,
}

/// A segment of the log.
pub(super) struct Segment {
    /// Its file, shared with readers.
    pub(super) file: Arc<dyn DiskFile>,
    /// The file's present life.
    pub(super) life: Life,
    /// Length of the file in bytes.
    pub(super) file_bytes: u64,
    /// Offset behind its last frame.
    pub(super) end: u64,
    /// Highest index of an entry in it, including truncated ones; 0 if it has none.
    pub(super) index_max: u64,
}

/// A file ready to become the next segment.
pub(super) struct Spare {
    /// The number in its name.
    pub(super) seq: u64,
    /// The open file.
    pub(super) file: Arc<dyn DiskFile>,
    /// Its length in bytes.
    pub(super) file_bytes: u64,
    /// The life whose sectors it may still contain.
    pub(super) former: Option<Life>,
}

/// A new file that is being filled with zeros under a temporary name.
pub(super) struct Filling {
    /// The number of its temporary name.
    pub(super) seq: u64,
    file: Arc<dyn DiskFile>,
    filled: u64,
    file_bytes: u64,
}

impl Folder {
    /// Path of a segment or spare.
    pub(super) fn segment(&self, seq: u64) -> PathBuf {
        self.path.join(format!("{seq:016x}.seg"))
    }

    /// Path of a file that is being filled.
    pub(super) fn temporary(&self, seq: u64) -> PathBuf {
        self.path.join(format!("{seq:016x}.tmp"))
    }

    /// Makes the names in the folder durable.
    pub(super) fn sync(&self) -> Result<(), LogError> {
        if active(Mutant::FolderUnsynced) {
            return Ok(());
        }
        self.disk.sync_dir(&self.path).map_err(|source| failed("sync folder", &self.path, source))
    }

    /// Removes a file of the log that is no longer needed.
    pub(super) fn remove(&self, path: &Path) -> Result<(), LogError> {
        match self.disk.remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|source| failed("remove", path, source)),
        }
    }

    /// Renames a file to the name of a spare, durably.
    pub(super) fn rename(&self, from: &Path, seq: u64) -> Result<(), LogError> {
        let rename = self.disk.rename(from, &self.segment(seq));
        rename.map_err(|source| failed("rename", from, source))?;
        self.sync()
    }
}

impl Filling {
    /// Wraps a new, empty file.
    pub(super) fn new(seq: u64, file: Arc<dyn DiskFile>, file_bytes: u64) -> Self {
        Self { seq, file, filled: 0, file_bytes }
    }

    /// Fills the next piece and syncs it. The pieces are small, so that no large flush delays a frame. Returns whether
    /// the file is full.
    pub(super) fn fill_piece(&mut self) -> io::Result<bool> {
        let next = (self.filled + CHUNK_BYTES).min(self.file_bytes);
        fill(self.file.as_ref(), self.filled, next)?;
        self.file.sync_data()?;
        self.filled = next;
        Ok(self.filled == self.file_bytes)
    }

    /// Turns the full file into a spare with this number.
    pub(super) fn into_spare(self, seq: u64) -> Spare {
        Spare { seq, file: self.file, file_bytes: self.file_bytes, former: None }
    }
}

/// Writes zeros from one offset to another.
pub(super) fn fill(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let piece = usize::try_from((to - at).min(CHUNK_BYTES)).unwrap_or(CHUNK);
        file.write_all_at(&ZEROS[..piece], at)?;
        at += piece as u64;
    }
    Ok(())
}

/// Copies a file, durably.
pub(super) fn copy_all(from: &Arc<dyn DiskFile>, to: &dyn DiskFile) -> io::Result<()> {
    let mut window = Window::new(Arc::clone(from), CHUNK);
    for at in (0..from.len()?).step_by(CHUNK) {
        to.write_all_at(window.get(at, CHUNK)?, at)?;
    }
    to.sync_data()
}

/// The number in a segment's name; `None` for other files.
pub(super) fn seq_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg")?;
    let seq = u64::from_str_radix(digits, 16).ok()?;
    (digits.len() == 16 && seq > 0).then_some(seq)
}

/// An error with its operation and path.
pub(super) fn failed(operation: &'static str, path: &Path, source: io::Error) -> LogError {
    LogError::Io { operation, path: path.to_owned(), source }
}

/// Whether a sector still contains data from before the file's present life.
pub(super) fn is_old(sector: &[u8], former: Option<Life>) -> bool {
    let of_former = former.is_some_and(|former| sector.starts_with(&former.mark()));
    of_former || sector.iter().all(|byte| *byte == 0)
}

/// Reads a file forward in large pieces and returns whole sectors.
pub(super) struct Window {
    file: Arc<dyn DiskFile>,
    chunk: usize,
    start: u64,
    bytes: Vec<u8>,
}

impl Window {
    /// Reads `chunk` bytes at a time.
    pub(super) fn new(file: Arc<dyn DiskFile>, chunk: usize) -> Self {
        Self { file, chunk, start: 0, bytes: Vec::new() }
    }

    /// The bytes from `offset`, in whole sectors; fewer at the end of the file.
    pub(super) fn get(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let held = offset.checked_sub(self.start).and_then(|at| usize::try_from(at).ok());
        let at = match held {
            Some(at) if at + length <= self.bytes.len() => at,
            _ => {
                // The allocator has zeroed memory, while filling a used buffer takes time.
                self.bytes = vec![0; length.max(self.chunk)];
                let read = self.file.read_at(&mut self.bytes, offset)?;
                self.bytes.truncate(read);
                self.start = offset;
                0
            }
        };
        Ok(&self.bytes[at..self.bytes.len().min(at + length)])
    }
}

/// Reads payload from the middle of a segment and skips the marks.
pub(super) struct Content {
    window: Window,
    offset: u64,
}

impl Content {
    /// Starts at the file's beginning.
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { window: Window::new(file, READ_CHUNK), offset: 0 }
    }

    /// Moves to another offset.
    pub(super) fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// The next `length` bytes of payload; fewer at the end of the file.
    pub(super) fn take(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut content = Vec::with_capacity(length.min(CHUNK));
        while content.len() < length {
            let sector_at = self.offset / SECTOR_BYTES * SECTOR_BYTES;
            let sector = self.window.get(sector_at, SECTOR)?;
            let from =
                usize::try_from(self.offset % SECTOR_BYTES).unwrap_or(0).max(super::frame::MARK);
            let Some(rest) = sector.get(from..) else { break };
            let piece = &rest[..rest.len().min(length - content.len())];
            if piece.is_empty() {
                break;
            }
            content.extend_from_slice(piece);
            self.offset = sector_at + (from + piece.len()) as u64;
        }
        Ok(content)
    }
}
