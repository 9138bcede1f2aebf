//! Tells a bad sector from a failing device. A disk answers both with `EIO`, and so does a file system with checksums.
//!
//! A bad sector is damage, which is repaired or declared lost. A failing device may come back with all its data.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;

use super::{DiskFile, volume};

/// The unit in which a device or a file system loses data.
pub const SECTOR_BYTES: usize = 4096;

/// Stands for the bytes of a bad sector. The log would take zeros for a write that never happened.
const UNREADABLE: u8 = 0xa5;

/// Files that are tried before a device counts as failing. Each read of such a device may take seconds.
const PROBES_MAX: usize = 8;

/// Whether a read has failed because of the medium. Linux reports some of these errors as the last two.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::NODATA | Errno::ILSEQ))
}

/// Reads sector by sector. A sector is bad only if it fails between two successful reads of the device.
pub(super) fn read_around<F: DiskFile + ?Sized>(
    file: &F,
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<usize> {
    let left = usize::try_from(file.len()?.saturating_sub(offset)).unwrap_or(usize::MAX);
    let (end, mut at) = (left.min(buffer.len()), 0);
    let mut failure = None;
    let has_responded = file.device_responds();
    while at < end {
        let position = offset + at as u64;
        let length = (position + 1).next_multiple_of(SECTOR_BYTES as u64) - position;
        let next = usize::try_from(length).map_or(end, |length| end.min(at + length));
        match file.read_strictly(&mut buffer[at..next], position) {
            Ok(read) if at + read < next => return Ok(at + read),
            Ok(_) => {}
            Err(error) if has_responded && is_unreadable(&error) => {
                buffer[at..next].fill(UNREADABLE);
                failure = Some(error);
            }
            Err(error) => return Err(error),
        }
        at = next;
    }
    failure.filter(|_| !file.device_responds()).map_or(Ok(end), Err)
}

/// Whether this device returns the first or the last sector of a file below a folder.
pub(super) fn responds(folder: &Path, device: u64) -> bool {
    let probe = |path: &Path, offset| {
        let (file, mut sector) = (File::open(path).ok()?, [0; SECTOR_BYTES]);
        fadvise(&file, 0, None, Advice::DontNeed).ok()?;
        fadvise(&file, 0, None, Advice::Random).ok()?;
        file.read_at(&mut sector, offset).ok()?;
        // A hole is read without the device.
        Some(sector.iter().any(|byte| *byte != 0))
    };
    let sector = SECTOR_BYTES as u64;
    // A smaller file may lie in the cached metadata.
    let files =
        volume::entries(folder, device).filter(|(_, it)| it.is_file() && it.size() > sector);
    files.take(PROBES_MAX).any(|(path, found)| {
        [0, (found.size() - 1) / sector * sector].iter().any(|at| probe(&path, *at) == Some(true))
    })
}
