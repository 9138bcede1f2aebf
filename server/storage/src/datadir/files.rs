//! Short text files. They are read as a whole, and replaced atomically and durably. Errors name the folder they belong
//! to.

use std::io;
use std::path::Path;

use super::DataDirError;
use super::error::io_error;
use super::texts::Flaw;
use crate::fs::{Disk, DiskFile, OpenMode};

/// Limit on the length of kvd's text files; a longer file is not kvd's. Only ADOPTION grows, with the members.
const TEXT_BYTES_MAX: u64 = 1 << 20;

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
    let temporary = path.with_extension("tmp");
    remove_file(disk, folder, &temporary)?;
    let replace = || -> io::Result<()> {
        let file = disk.open(&temporary, OpenMode::Create)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_data()?;
        disk.rename(&temporary, path)?;
        disk.sync_dir(path.parent().unwrap_or(Path::new("")))
    };
    replace().map_err(|error| io_error(folder, error))
}

/// Removes a file if it exists; not durably.
pub(super) fn remove_file(disk: &dyn Disk, folder: &Path, path: &Path) -> Result<(), DataDirError> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(folder, error)),
        _ => Ok(()),
    }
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
