//! How much of a real file system this process may use, and how much it uses.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::statfs;

use super::{Shortage, lacks_descriptors};

/// Inodes for a checkpoint, a merge and a copy of sled's files.
const SPARE_INODES: u64 = 16;

/// The type that ext2, ext3 and ext4 report.
const EXT: u64 = 0xef53;
const BTRFS: u64 = 0x9123_683e;

/// The free bytes of a file system without a size, such as ramfs. Sums with it do not overflow.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// The figures of a file system, in blocks.
#[derive(Clone, Copy)]
struct Blocks {
    all: u64,
    free: u64,
    /// Those of the free ones that every user may take.
    available: u64,
}

impl Blocks {
    /// `None` if there is no limit. ext4 keeps 2 % of its blocks, or 4,096, even from root. `all` lacks up to a
    /// seventh of its blocks, which hold metadata.
    fn usable(self, has_reserve_of_root: bool) -> Option<u64> {
        let for_root = self.free.saturating_sub((self.all / 43).min(4096));
        (self.all > 0).then_some(self.available.max(if has_reserve_of_root { for_root } else { 0 }))
    }
}

/// See [`Disk::free_bytes`](super::Disk::free_bytes).
pub(super) fn free_bytes(folder: &Path) -> io::Result<u64> {
    /// The root of a user namespace is an ordinary user to the file system.
    static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
        let users = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        rustix::process::geteuid().is_root() && users.split_whitespace().take(2).eq(["0", "0"])
    });
    let figures = statfs(folder)?;
    let blocks =
        Blocks { all: figures.f_blocks, free: figures.f_bfree, available: figures.f_bavail };
    let usable = blocks.usable(u64::try_from(figures.f_type) == Ok(EXT) && *IS_ROOT);
    let block_bytes = u64::try_from(figures.f_frsize).unwrap_or(0);
    Ok(usable.map_or(UNLIMITED_BYTES, |it| it.saturating_mul(block_bytes).min(UNLIMITED_BYTES)))
}

/// See [`Disk::shortage`](super::Disk::shortage).
pub(super) fn shortage(folder: &Path) -> Option<Shortage> {
    if std::fs::File::open(folder).is_err_and(|error| lacks_descriptors(&error)) {
        return Some(Shortage::Descriptors);
    }
    // A file system without a limit reports no inodes. XFS reports as many as its free bytes hold.
    let figures = statfs(folder).ok().filter(|it| it.f_files > 0 && it.f_bavail > SPARE_INODES)?;
    (figures.f_ffree < SPARE_INODES).then_some(Shortage::Inodes)
}

/// See [`Disk::settle`](super::Disk::settle). btrfs counts them until it commits, by default every 30 s.
pub(super) fn settle(folder: &Path) {
    if statfs(folder).is_ok_and(|it| u64::try_from(it.f_type) == Ok(BTRFS)) {
        let _counted_for_longer = std::fs::File::open(folder).map(rustix::fs::syncfs);
    }
}

/// See [`Disk::used_bytes`](super::Disk::used_bytes).
pub(super) fn used_bytes(folder: &Path) -> io::Result<u64> {
    Ok(entries(folder, folder.metadata()?.dev()).map(|(_, found)| found.blocks() * 512).sum())
}

/// Everything below a folder that is on this device. Files may vanish meanwhile, and a volume's own folders, such as
/// `lost+found`, may be closed to this user. A filer shows old copies in hidden folders.
pub(crate) fn entries(folder: &Path, device: u64) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let mut folders = vec![folder.to_owned()];
    let lists = std::iter::from_fn(move || {
        let entries = folders.pop()?.read_dir().into_iter().flatten().flatten();
        let visible = entries.filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
        let found = visible.filter_map(|it| Some((it.path(), it.metadata().ok()?)));
        let found = Vec::from_iter(found.filter(|(_, it)| it.dev() == device));
        folders.extend(found.iter().filter(|(_, it)| it.is_dir()).map(|(path, _)| path.clone()));
        Some(found)
    });
    lists.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_counts_its_reserve_and_no_size_is_no_limit() {
        let full_for_users = Blocks { all: 1_000_000, free: 50_000, available: 0 };
        assert_eq!(full_for_users.usable(false), Some(0));
        assert_eq!(full_for_users.usable(true), Some(45_904));
        assert_eq!(Blocks { all: 0, free: 0, available: 0 }.usable(false), None);
    }
}
