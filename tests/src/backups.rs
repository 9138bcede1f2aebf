//! A location with backups, as an operator uses it through kvctl.

use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::{programs, wait};
use serde_json::Value;
use tempfile::TempDir;

use crate::fault::caller::Caller;

/// A location, and what kvd and kvctl need to reach it.
#[derive(Debug)]
pub struct Backups {
    /// The value of `--backup-to`.
    pub url: String,
    /// Flags for both programs.
    pub flags: Vec<String>,
    /// Variables for kvctl.
    pub variables: Vec<(&'static str, String)>,
    /// Has the backups, unless they are in an object store, and the restored members.
    pub directory: TempDir,
}

/// A member that was restored from a backup.
#[derive(Debug)]
pub struct Restored {
    /// The messages of `snapshot restore` on stderr.
    pub said: String,
    /// The cluster of this one member.
    pub cluster: Cluster,
}

impl Restored {
    /// The value of a key.
    pub fn value(&self, key: &str) -> Result<Option<String>> {
        let found = Caller::new(&self.cluster.endpoints())?.get(key)?;
        Ok(found.map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }
}

impl Backups {
    /// A location in a new directory.
    pub fn new() -> Result<Self> {
        let directory = memory_folder()?;
        let url = format!("file://{}/backups", directory.path().display());
        Ok(Self { url, flags: Vec::new(), variables: Vec::new(), directory })
    }

    /// The flags of a member that writes here.
    pub fn member_flags(&self, more: &[&str]) -> Vec<String> {
        let flags = [format!("--backup-to={}", self.url)].into_iter().chain(self.flags.clone());
        flags.chain(more.iter().map(|flag| (*flag).to_owned())).collect()
    }

    /// Runs a subcommand of `kvctl snapshot` with this location.
    pub fn kvctl(&self, command: &str, more: &[&str]) -> Result<Output> {
        let mut kvctl = programs::command(programs::kvctl()?);
        kvctl.args(["snapshot", command, &self.url]).args(&self.flags).args(more);
        Ok(kvctl.envs(self.variables.clone()).output()?)
    }

    /// The rows of `snapshot list`.
    pub fn list(&self) -> Result<Vec<Value>> {
        let listed = self.kvctl("list", &["-w", "json"])?;
        ensure!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
        Ok(serde_json::from_slice(&listed.stdout)?)
    }

    /// Waits until the location has this many snapshots.
    pub fn wait_for(&self, snapshots: usize) -> Result<()> {
        wait::until("the snapshot is stored", || Ok(self.list()?.len() >= snapshots))
    }

    /// Restores a member with the same revisions, and starts it. The error is kvctl's.
    pub fn restore(&self, more: &[&str]) -> Result<Restored> {
        let place = Place::new(tempfile::tempdir_in(self.directory.path())?.keep());
        let flags = [
            "--name=m0".to_owned(),
            "--bump-revision=0".to_owned(),
            format!("--data-dir={}/m0", place.folder.display()),
            format!("--initial-cluster=m0={}", place.peer_url()),
            format!("--initial-advertise-peer-urls={}", place.peer_url()),
        ];
        let flags: Vec<&str> =
            flags.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let restored = self.kvctl("restore", &flags)?;
        let said = String::from_utf8_lossy(&restored.stderr).into_owned();
        ensure!(restored.status.success(), "{said}");
        Ok(Restored { said, cluster: Cluster::start_at(&Program::kvd()?, vec![place], &[])? })
    }

    /// The message with which a restore is refused.
    pub fn refusal(&self, more: &[&str]) -> Result<String> {
        Ok(self.restore(more).err().context("the restore succeeded")?.to_string())
    }

    /// The files in the location's directory whose names end so, in the order of their paths.
    pub fn files(&self, end: &str) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        collect(&self.directory.path().join("backups"), &mut files)?;
        files.retain(|file| file.to_string_lossy().ends_with(end));
        files.sort();
        Ok(files)
    }
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    // A leader may delete a directory at any time.
    for entry in std::fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() { collect(&path, files)? } else { files.push(path) }
    }
    Ok(())
}
