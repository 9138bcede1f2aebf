//! Keeps backups in a folder from the host's other users, whatever the umask and the mode of that folder.
//!
//! `object_store` creates files with the umask's mode. So each chain's folder is private before it has any file.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use anyhow::Context as _;

/// The bits of a mode that are for the group and for all others.
const OTHERS: u32 = 0o077;

/// Creates a private folder durably, unless it exists.
pub(crate) fn create(folder: &Path) -> anyhow::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let create = || {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        File::open(folder.join(".."))?.sync_all()
    };
    create().with_context(|| format!("cannot create {}", folder.display()))
}

/// Takes all permissions of other users from a file or folder.
pub(crate) fn restrict(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let mode = metadata.permissions().mode();
    if mode & OTHERS == 0 || metadata.is_symlink() {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}

/// Does the same with a folder and its files.
pub(crate) fn restrict_all(folder: &Path) -> anyhow::Result<()> {
    let all = || {
        restrict(folder)?;
        fs::read_dir(folder)?.try_for_each(|file| restrict(&file?.path()))
    };
    all().with_context(|| format!("cannot make {} private", folder.display()))
}
