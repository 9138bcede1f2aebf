//! The interface to files. Everything that must survive a power cut goes through [`Disk`], so that a simulated disk can
//! lose unsynced data, tear writes, corrupt bits, fill up, fail and stall.
//!
//! Names are paths relative to the data directory. Durability is explicit: file content is durable after `sync_data` of
//! the file, a name (create, rename, remove) after `sync_dir` of its folder.

mod direct;
mod real;
mod sectors;
#[cfg(feature = "testing")]
mod sim;
mod volume;

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

pub use real::RealDisk;
pub(crate) use real::patiently;
pub use sectors::SECTOR_BYTES;
pub(crate) use sectors::is_unreadable;
#[cfg(feature = "testing")]
pub use sim::{BadSector, Lie, Operation, SimDisk};
pub(crate) use volume::entries;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// It must exist; only reads.
    Read,
    /// It must exist; reads and writes.
    Write,
    /// It must not exist; reads and writes.
    Create,
}

/// A folder of files, real or simulated.
pub trait Disk: Send + Sync {
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a file that keeps its name and content while it is in use. Any number of these may be open.
    fn open_immutable(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path, OpenMode::Read)
    }
    /// Creates a folder and its missing parents, readable by the owner only.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes files that are created in a folder from now on be overwritten in place, on file systems that would
    /// otherwise copy them. Then a full disk cannot refuse an overwrite.
    fn overwrite_in_place(&self, _folder: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Whether a folder is a link, or on another device than the root, so that it can be absent while the root is there.
    fn is_elsewhere(&self, _folder: &Path) -> bool {
        false
    }
    /// Names of the entries of a folder, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Renames a file or folder, replacing a file of that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a folder and everything in it, except for hidden files that cannot be removed.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a folder durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Takes the exclusive lock of a file, and creates the file if needed. The lock is held until the guard is dropped.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Bytes that this process may still write; a huge number if the file system states no size.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Whether inodes or descriptors are used up at the moment.
    fn shortage(&self) -> Option<Shortage> {
        None
    }
    /// Waits until a quota no longer counts the files that were deleted.
    fn settle(&self) {}
    /// Bytes that the files below a folder occupy on its device.
    fn used_bytes(&self, folder: &Path) -> io::Result<u64>;
}

/// An open file. Reads and writes carry their offset, so that no two users share a cursor.
pub trait DiskFile: Send + Sync {
    /// Reads at most `buffer.len()` bytes; fewer only at the end of the file.
    fn read_strictly(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// The same, but a bad sector reads as wrong bytes, so that checksums find all kinds of damage alike.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match self.read_strictly(buffer, offset) {
            Err(error) if is_unreadable(&error) => sectors::read_around(self, buffer, offset),
            read => read,
        }
    }
    /// Whether its device returns any data at the moment, without the help of the system's cache.
    fn device_responds(&self) -> bool;
    /// Lets the system drop the file from its cache.
    fn uncache(&self) {}
    /// Lets the device begin to read these bytes, and does not wait for it.
    fn read_soon(&self, _offset: u64, _len: u64) {}
    /// Writes all bytes.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Current length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes the file occupy these bytes. Writes them if the device has no faster way.
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        write_noise(self, offset, len)
    }
    /// Makes the content, and the length needed to read it, durable, including data in the device's cache.
    fn sync_data(&self) -> io::Result<()>;
    /// Writes whole sectors, which are durable when this returns. Earlier ordinary writes may still not be durable.
    fn write_durably(&self, sectors: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(sectors, offset)?;
        self.sync_data()
    }
}

/// A resource that the system lacks, although its volume has free bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    /// Writes fail before the volume is full.
    #[error("a quota of the file system is used up")]
    Quota,
    /// Files cannot be created.
    #[error("the file system has no free inodes")]
    Inodes,
    /// Files cannot be opened.
    #[error("no file descriptors are left")]
    Descriptors,
}

fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Whether an error means that the device, or this user's share of it, is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Number of bytes of noise written at once.
const NOISE_BYTES: u64 = 256 * 1024;

/// Zeros would occupy nothing on a file system that compresses, nor would equal blocks on one that deduplicates.
fn write_noise<F: DiskFile + ?Sized>(file: &F, offset: u64, len: u64) -> io::Result<()> {
    let (end, mut at) = (offset + len, offset);
    while at < end {
        let length = (end - at).min(NOISE_BYTES);
        let words = (at..at + length).step_by(4).map(|it| crc32c::crc32c(&it.to_le_bytes()));
        let noise = words.flat_map(|word| word.wrapping_mul(0x9e37_79b9).to_le_bytes());
        file.write_all_at(&noise.zip(0..length).map(|it| it.0).collect::<Vec<_>>(), at)?;
        at += length;
    }
    Ok(())
}
