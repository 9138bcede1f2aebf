//! Short text files, and empty ones that serve as marks. They are read as a whole, and replaced atomically and durably. Errors name the folder they belong
//! to.

use std::io;
use std::path::Path;

use super::error::io_error;
use super::texts::Flaw;
use super::{DataDirError, MEMBER};
use crate::fs::{Disk, DiskFile, OpenMode};

/// Limit on the length of kvd's text files; a longer file is not kvd's.
const TEXT_BYTES_MAX: u64 = 4096;

/// Reads a file; `None` if it does not exist.
pub(super) fn read_text(
    disk: &dyn Disk,
    folder: &Path,
    path: &Path,
) -> Result<Option<String>, DataDirError> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|error| io_error(folder, error))?,
    };
    let unreadable = || Flaw::Damaged(format!("{} is unreadable", path.display())).found_in(folder);
    let text = read_all(&*file).map_err(|error| io_error(folder, error))?.ok_or_else(unreadable)?;
    String::from_utf8(text).map(Some).map_err(|_| unreadable())
}

/// Replaces a file atomically and durably.
pub(super) fn replace_text(
    disk: &dyn Disk,
    folder: &Path,
    path: &Path,
    text: &str,
) -> Result<(), DataDirError> {
    let replace = || -> io::Result<()> {
        let temporary = path.with_extension("tmp");
        match disk.remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = disk.open(&temporary, OpenMode::Create)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_data()?;
        disk.rename(&temporary, path)?;
        disk.sync_dir(path.parent().unwrap_or(Path::new("")))
    };
    replace().map_err(|error| io_error(folder, error))
}

/// Whether a mark exists.
pub(super) fn has_mark(disk: &dyn Disk, mark: &str) -> io::Result<bool> {
    match disk.open(Path::new(mark), OpenMode::Read) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates a mark in the member's folder, durably.
pub(super) fn set_mark(disk: &dyn Disk, mark: &str) -> io::Result<()> {
    make_member_folder(disk)?;
    match disk.open(Path::new(mark), OpenMode::Create) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    disk.sync_dir(Path::new(MEMBER))
}

/// Removes a mark from the member's folder, durably.
pub(super) fn remove_mark(disk: &dyn Disk, mark: &str) -> io::Result<()> {
    match disk.remove_file(Path::new(mark)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.sync_dir(Path::new(MEMBER))),
    }
}

/// Creates the member's folder durably, if it is missing: a note in a folder that a power cut removes is lost.
pub(super) fn make_member_folder(disk: &dyn Disk) -> io::Result<()> {
    disk.create_dir_all(Path::new(MEMBER))?;
    disk.sync_dir(Path::new(""))
}

/// Reads a file; `None` if it is too long to be kvd's.
fn read_all(file: &dyn DiskFile) -> io::Result<Option<Vec<u8>>> {
    let len = file.len()?;
    let Some(len) = usize::try_from(len).ok().filter(|_| len <= TEXT_BYTES_MAX) else {
        return Ok(None);
    };
    let mut bytes = vec![0; len];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(Some(bytes))
}
