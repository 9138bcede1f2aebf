//! A separate file system on a loop device, whose power can be cut and which can be filled.
//!
//! [`in_private_mounts`] runs a test again under `unshare`, so that its mounts are private and do not outlive it. A
//! power cut is a shutdown of the file system without flushing its journal: all unsynced data is gone, as after pulling
//! the plug. Only torn sectors cannot be produced this way.

use std::fs;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use kvd_kit::{isolate, programs};
use tempfile::TempDir;

/// `EXT4_IOC_SHUTDOWN` and `XFS_IOC_GOINGDOWN` with "no log flush". Uses Python, because safe Rust cannot pass a
/// request number to ioctl.
const CUT: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// The kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
    /// btrfs, which copies overwritten blocks.
    Btrfs,
}

impl Kind {
    /// The program that creates it.
    pub(crate) fn maker(self) -> &'static str {
        match self {
            Self::Ext4 => "mkfs.ext4",
            Self::Xfs => "mkfs.xfs",
            Self::Btrfs => "mkfs.btrfs",
        }
    }
}

/// Runs `body` in a process with private mounts, by running the calling test again there. Needs root and these
/// programs.
pub(crate) fn in_private_mounts(
    needed: &[&str],
    body: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    programs::ensure_root()?;
    for name in ["unshare", "mount", "umount", "python3"].iter().chain(needed) {
        programs::find(name)?;
    }
    isolate::in_own_process(&["unshare", "--mount", "--propagation=private"], body)
}

/// A mounted file system.
pub(crate) struct LoopDisk {
    image: PathBuf,
    mount: PathBuf,
    _folder: TempDir,
}

impl LoopDisk {
    /// Creates and mounts one of this size; the image only takes the space that is written.
    pub(crate) fn new(kind: Kind, bytes: u64) -> anyhow::Result<Self> {
        ensure!(isolate::is_inside(), "mounts belong into a namespace");
        let folder = tempfile::Builder::new().prefix("kvd-disk-").tempdir()?;
        let (image, mount) = (folder.path().join("image"), folder.path().join("mount"));
        File::create(&image)?.set_len(bytes)?;
        fs::create_dir(&mount)?;
        run(Command::new(kind.maker()).arg("-q").arg(&image))?;
        let disk = Self { image, mount, _folder: folder };
        disk.attach()?;
        Ok(disk)
    }

    /// Its mount point.
    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    /// Cuts the power. Programs that use it get I/O errors from now on.
    pub(crate) fn cut_power(&self) -> anyhow::Result<()> {
        run(Command::new("python3").args(["-c", CUT]).arg(&self.mount))
    }

    /// Mounts it again after a cut; no program may use it any more.
    pub(crate) fn restore_power(&self) -> anyhow::Result<()> {
        run(Command::new("umount").arg(&self.mount))?;
        self.attach()
    }

    /// Fills it to the last byte with another file.
    pub(crate) fn fill(&self) -> anyhow::Result<Filler> {
        let path = self.mount.join("somebody else's");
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

/// The file that fills a disk.
pub(crate) struct Filler {
    path: PathBuf,
}

impl Filler {
    /// Frees the space.
    pub(crate) fn remove(self) -> anyhow::Result<()> {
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
