//! A separate file system on a loop device, which can be frozen and filled, and whose power can be cut. It needs root.
//!
//! Its process must have [private mounts](PRIVATE_MOUNTS), so that no mount outlives it. A power cut is a shutdown of
//! the file system without flushing its journal: all unsynced data is gone, as after pulling the plug. Only torn sectors
//! cannot be produced this way.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use tempfile::TempDir;

/// The words before a command that give its process private mounts.
pub const PRIVATE_MOUNTS: [&str; 3] = ["unshare", "--mount", "--propagation=private"];

/// Freezes the file system of its working directory until its standard input closes. So the file system is thawed even
/// if the process that asked is killed; until then, no process that writes to it can end.
const FREEZE: &str = "trap '' HUP INT PIPE TERM
fsfreeze --freeze . || exit
echo; read -r _; fsfreeze --unfreeze .";

/// `EXT4_IOC_SHUTDOWN` and `XFS_IOC_GOINGDOWN` with "no log flush". Uses Python, because safe Rust cannot pass a
/// request number to ioctl.
const CUT: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// The name of the file that takes the space.
const FILLER: &str = "somebody else's";

/// The kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
    /// btrfs, which copies overwritten blocks.
    Btrfs,
}

impl Kind {
    /// The program that creates it.
    #[must_use]
    pub fn maker(self) -> &'static str {
        match self {
            Self::Ext4 => "mkfs.ext4",
            Self::Xfs => "mkfs.xfs",
            Self::Btrfs => "mkfs.btrfs",
        }
    }
}

/// Holds the process id and the mount namespace from before an exec. A child that inherits it has another id.
const ORIGIN: &str = "MOUNTS_BEFORE_UNSHARE";

fn mounts(process: u32) -> std::io::Result<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/mnt"))
}

/// Tells a command that will replace this process which mounts it had before.
pub fn note_origin(command: &mut Command) -> std::io::Result<()> {
    let process = std::process::id();
    command.env(ORIGIN, format!("{process} {}", mounts(process)?.display()));
    Ok(())
}

/// The mount namespace that [`note_origin`] has noted for this process.
#[must_use]
pub fn origin() -> Option<PathBuf> {
    let noted = std::env::var(ORIGIN).ok()?;
    noted.strip_prefix(&format!("{} ", std::process::id())).map(PathBuf::from)
}

/// Whether this process has left its [`origin`], or else has other mounts than its parent or the system's first
/// process. In a container, an orphan may be unable to read either.
#[must_use]
pub fn has_private_mounts() -> bool {
    let Ok(own) = mounts(std::process::id()) else { return false };
    match origin() {
        Some(origin) => origin != own,
        None => [parent_id(), 1].into_iter().flat_map(mounts).any(|other| other != own),
    }
}

/// A mounted file system.
#[derive(Debug)]
pub struct LoopDisk {
    image: PathBuf,
    mount: PathBuf,
    _folder: TempDir,
}

impl LoopDisk {
    /// Creates and mounts one of this size; the image only takes the space that is written.
    pub fn new(kind: Kind, bytes: u64) -> anyhow::Result<Self> {
        Self::new_in(&std::env::temp_dir(), kind, bytes)
    }

    /// The same with the image below this directory.
    pub fn new_in(directory: &Path, kind: Kind, bytes: u64) -> anyhow::Result<Self> {
        ensure!(has_private_mounts(), "run this under `{}`", PRIVATE_MOUNTS.join(" "));
        let folder = tempfile::Builder::new().prefix("kvd-disk-").tempdir_in(directory)?;
        let (image, mount) = (folder.path().join("image"), folder.path().join("mount"));
        File::create(&image)?.set_len(bytes)?;
        fs::create_dir(&mount)?;
        run(Command::new(kind.maker()).arg("-q").arg(&image))?;
        let disk = Self { image, mount, _folder: folder };
        disk.attach()?;
        Ok(disk)
    }

    /// Its mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Blocks every write and sync, like a volume that stands still.
    pub fn freeze(&self) -> anyhow::Result<Frozen> {
        self.ensure_mounted()?;
        let mut command = Command::new("sh");
        command.args(["-c", FREEZE]).current_dir(&self.mount).process_group(0);
        let keeper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut frozen = Frozen { keeper };
        let said = frozen.keeper.stdout.as_mut().context("the output is a pipe")?;
        said.read_exact(&mut [0]).context("fsfreeze failed")?;
        Ok(frozen)
    }

    /// Cuts the power. Programs that use it get I/O errors from now on.
    pub fn cut_power(&self) -> anyhow::Result<()> {
        self.ensure_mounted()?;
        run(Command::new("python3").args(["-c", CUT]).arg(&self.mount))
    }

    /// Mounts it again after a cut; no program may use it any more.
    pub fn restore_power(&self) -> anyhow::Result<()> {
        self.change_device(|_| Ok(()))
    }

    /// Unmounts it while a function changes the file of its device; no program may use it.
    pub fn change_device(
        &self,
        change: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        run(Command::new("umount").arg(&self.mount))?;
        change(&self.image).and(self.attach())
    }

    /// Fills it to the last byte with another file.
    pub fn fill(&self) -> anyhow::Result<Filler> {
        self.ensure_mounted()?;
        let path = self.mount.join(FILLER);
        let mut file = File::create(&path)?;
        let mut piece = vec![b'x'; 1 << 20];
        loop {
            match file.write_all(&piece) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull && piece.len() > 1 => {
                    piece.truncate(piece.len() / 16);
                }
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => bail!("filling the disk: {error}"),
            }
        }
        // Sync, because the disk is only full once the blocks are allocated.
        let _full = file.sync_all();
        Ok(Filler { path })
    }

    /// Fills it with another file, until so many bytes are left for the programs that use it.
    pub fn leave(&self, bytes: u64) -> anyhow::Result<Filler> {
        self.ensure_mounted()?;
        let (path, free) = (self.mount.join(FILLER), rustix::fs::statvfs(&self.mount)?);
        let taken = (free.f_bfree * free.f_frsize).saturating_sub(bytes).max(1);
        rustix::fs::fallocate(File::create(&path)?, rustix::fs::FallocateFlags::empty(), 0, taken)?;
        Ok(Filler { path })
    }

    /// Without the mount, a fault would hit the machine's own disk.
    fn ensure_mounted(&self) -> anyhow::Result<()> {
        let is_mounted = fs::metadata(&self.mount)?.dev() != fs::metadata(&self.image)?.dev();
        ensure!(is_mounted, "{} is not mounted", self.mount.display());
        Ok(())
    }

    fn attach(&self) -> anyhow::Result<()> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount))
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // A failed test may leave processes that use the mount; the namespace ends with this process anyway.
        let _gone = Command::new("umount").arg("--lazy").arg(&self.mount).status();
    }
}

/// A frozen file system. Dropping this thaws it.
#[derive(Debug)]
pub struct Frozen {
    keeper: Child,
}

impl Frozen {
    /// Lets writes and syncs continue.
    pub fn thaw(mut self) -> anyhow::Result<()> {
        // Waiting closes the keeper's input.
        ensure!(self.keeper.wait()?.success(), "the file system is still frozen");
        Ok(())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // fsfreeze reports its failure on stderr.
        let _thawed = self.keeper.wait();
    }
}

/// The file that fills a disk.
#[derive(Debug)]
pub struct Filler {
    path: PathBuf,
}

impl Filler {
    /// Frees the space.
    pub fn remove(self) -> anyhow::Result<()> {
        fs::remove_file(&self.path).context("removing the file that fills the disk")?;
        // btrfs frees the space only with its next commit, up to 30 s later.
        let folder = self.path.parent().context("it is in a folder")?;
        Ok(rustix::fs::syncfs(File::open(folder)?)?)
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
