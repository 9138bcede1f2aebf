//! The operating system's files behind the [`Disk`] interface: positioned reads and writes, `fdatasync`, `flock`.
//!
//! Everything that it creates is readable by its owner only. A sync that returned `Ok` reached the device as far as the
//! kernel can tell. Syncs are never retried: after a failed sync the kernel may have marked the pages clean, so a
//! second attempt could succeed without writing them.

use std::fs::{DirBuilder, File, OpenOptions, remove_dir_all, remove_file, rename};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use rustix::fs::{
    Advice, FallocateFlags, FlockOperation, IFlags, fadvise, fallocate, flock, ioctl_getflags,
    ioctl_setflags,
};
use rustix::process::{Resource, getrlimit};

use super::direct::DirectFile;
use super::{Disk, DiskFile, OpenMode, Shortage, lacks_descriptors, sectors, volume};

/// Permissions of files: a log contains every secret that was ever stored.
const FILE_MODE: u32 = 0o600;
/// Permissions of folders.
const FOLDER_MODE: u32 = 0o700;

/// Immutable files keep one in so many of the process's descriptors. Connections leave twice as many.
const IMMUTABLE_ONE_IN: u64 = 16;

/// The system does not tell when a descriptor becomes free.
const POLL: Duration = Duration::from_millis(20);

/// A folder of the operating system.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: PathBuf,
}

impl RealDisk {
    /// A disk whose relative paths start at `root`, which must exist before anything else is opened.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    fn file(&self, path: &Path, file: Option<File>) -> RealFile {
        let (root, path) = (self.root.clone(), self.root.join(path));
        RealFile { file, root, path, direct: OnceLock::new(), _counted: None }
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => {}
            OpenMode::Write => {
                options.write(true);
            }
            OpenMode::Create => {
                options.write(true).create_new(true);
            }
        }
        Ok(Arc::new(self.file(path, Some(patiently(|| options.open(self.root.join(path)))?))))
    }

    fn open_immutable(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        static KEPT_OPEN: LazyLock<Arc<()>> = LazyLock::new(Arc::default);
        let share = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / IMMUTABLE_ONE_IN;
        let file = patiently(|| File::open(self.root.join(path)))?;
        let file = (Arc::strong_count(&KEPT_OPEN) as u64 <= share).then_some(file);
        let _counted = file.is_some().then(|| Arc::clone(&KEPT_OPEN));
        Ok(Arc::new(RealFile { _counted, ..self.file(path, file) }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(self.root.join(path))
    }

    fn overwrite_in_place(&self, folder: &Path) -> io::Result<()> {
        let folder = File::open(self.root.join(folder))?;
        let flags = ioctl_getflags(&folder)?;
        // Only btrfs has this flag; some file systems refuse the call.
        Ok(ioctl_setflags(&folder, flags | IFlags::NOCOW)?)
    }

    fn is_elsewhere(&self, folder: &Path) -> bool {
        match (self.root.metadata(), self.root.join(folder).symlink_metadata()) {
            (Ok(root), Ok(folder)) => folder.is_symlink() || folder.dev() != root.dev(),
            _ => false,
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in patiently(|| self.root.join(path).read_dir())? {
            // kvd's file names are UTF-8. Other names become lossy text that matches none of them.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        rename(self.root.join(from), self.root.join(to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        remove_file(self.root.join(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let folder = self.root.join(path);
        remove_dir_all(&folder).or_else(|_| {
            // A filer's `.snapshot` and the `.nfs…` of an open file cannot be deleted, and keep their folder.
            let own = Vec::from_iter(volume::entries(&folder, folder.metadata()?.dev()));
            own.iter().filter(|(_, it)| !it.is_dir()).try_for_each(|(file, _)| remove_file(file))
        })
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        patiently(|| File::open(self.root.join(path)))?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        let file = options.open(self.root.join(path))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(file))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        volume::free_bytes(&self.root)
    }

    fn shortage(&self) -> Option<Shortage> {
        volume::shortage(&self.root)
    }

    fn settle(&self) {
        volume::settle(&self.root);
    }

    fn used_bytes(&self, folder: &Path) -> io::Result<u64> {
        volume::used_bytes(&self.root.join(folder))
    }
}

/// Waits until the system has a descriptor. Most callers could only end the process, whose open files still serve.
pub(crate) fn patiently<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut has_waited = false;
    loop {
        match open() {
            Err(error) if lacks_descriptors(&error) => {
                if !std::mem::replace(&mut has_waited, true) {
                    tracing::warn!(%error, "waiting for a file descriptor");
                }
                std::thread::park_timeout(POLL);
            }
            opened => return opened,
        }
    }
}

/// An open file of the operating system.
struct RealFile {
    /// `None` if it is opened for each read.
    file: Option<File>,
    root: PathBuf,
    path: PathBuf,
    /// Opened at the first durable write; `None` if direct writes are not possible.
    direct: OnceLock<Option<DirectFile>>,
    _counted: Option<Arc<()>>,
}

impl RealFile {
    fn with<T>(&self, call: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        match &self.file {
            Some(file) => call(file),
            None => call(&patiently(|| File::open(&self.path))?),
        }
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) {
        // Without the hint, reads only take more time or memory.
        let _told = self.with(|file| Ok(fadvise(file, offset, NonZeroU64::new(len), advice)?));
    }
}

impl DiskFile for RealFile {
    fn read_strictly(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.with(|file| file.read_at(&mut buffer[filled..], offset + filled as u64)) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn device_responds(&self) -> bool {
        let mut folders = self.path.parent().into_iter().chain([self.root.as_path()]);
        self.with(File::metadata)
            .is_ok_and(|own| folders.any(|it| sectors::responds(it, own.dev())))
    }

    fn uncache(&self) {
        self.advise(0, 0, Advice::DontNeed);
    }

    fn read_soon(&self, offset: u64, len: u64) {
        self.advise(offset, len, Advice::WillNeed);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with(|file| file.write_all_at(bytes, offset))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.with(File::metadata)?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|file| file.set_len(len))
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.with(|file| match fallocate(file, FallocateFlags::empty(), offset, len) {
            Ok(()) if file.metadata()?.blocks() * 512 >= offset + len => Ok(()),
            // ZFS accepts the call, and allocates nothing.
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => super::write_noise(self, offset, len),
            Err(error) => Err(error.into()),
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(File::sync_data)
    }

    fn write_durably(&self, sectors: &[u8], offset: u64) -> io::Result<()> {
        let direct = self.direct.get_or_init(|| self.with(DirectFile::open).ok());
        if let Some(direct) = direct
            && direct.write_all_at(sectors, offset)?
        {
            return Ok(());
        }
        self.write_all_at(sectors, offset)?;
        // A failed sync is final, even if it failed for lack of room.
        self.sync_data().map_err(|error| io::Error::other(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn files_are_private_and_reads_end_at_the_end() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        disk.create_dir_all(Path::new("a/b")).unwrap();
        let file = disk.open(Path::new("a/b/f"), OpenMode::Create).unwrap();
        file.write_all_at(b"hello", 3).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("a/b")).unwrap();
        let mut buffer = [1; 16];
        assert_eq!(file.read_at(&mut buffer, 2).unwrap(), 6);
        assert_eq!(&buffer[..6], b"\0hello");
        let mode =
            |path: &str| folder.path().join(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode("a/b/f"), 0o600);
        assert_eq!(mode("a/b"), 0o700);
        assert_eq!(disk.list(Path::new("a")).unwrap(), ["b"]);
        assert!(disk.open(Path::new("a/b/f"), OpenMode::Create).is_err());
        assert!(disk.free_bytes().unwrap() > 0);
    }

    #[test]
    fn a_durable_write_is_seen_by_readers_and_may_be_of_any_size() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        let file = disk.open(Path::new("f"), OpenMode::Create).unwrap();
        file.write_all_at(&[1; 8192], 0).unwrap();
        file.sync_data().unwrap();
        let read = || {
            let mut bytes = [0; 8192];
            assert_eq!(file.read_at(&mut bytes, 0).unwrap(), 8192);
            bytes
        };
        // From now on its pages are cached.
        assert_eq!(read(), [1; 8192]);
        let sectors = [2; 1025];
        // Wrong alignment for the device.
        file.write_durably(&sectors[1..], 512).unwrap();
        // Not a whole number of sectors.
        file.write_durably(&[3; 100], 4000).unwrap();
        let bytes = read();
        assert_eq!(bytes[..512], [1; 512]);
        assert_eq!(bytes[512..1536], [2; 1024]);
        assert_eq!(bytes[1536..4000], [1; 2464]);
        assert_eq!(bytes[4000..4100], [3; 100]);
        assert_eq!(bytes[4100..], [1; 4092]);
    }

    #[test]
    fn a_lock_is_exclusive_until_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        let guard = disk.lock(Path::new("LOCK")).unwrap();
        let Err(refused) = disk.lock(Path::new("LOCK")) else { panic!("locked twice") };
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        drop(guard);
        disk.lock(Path::new("LOCK")).unwrap();
    }
}
