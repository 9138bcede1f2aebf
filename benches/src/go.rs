//! The programs in Go under `benches/go`, which are built when a command needs them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;

/// The directory of their module.
const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/go");

/// A built program. Dropping it removes the file.
pub(crate) struct GoProgram {
    path: PathBuf,
    _folder: TempDir,
}

impl GoProgram {
    /// Builds the package in this subdirectory of the module.
    pub(crate) async fn build(package: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join(package);
        let mut build = Command::new("go");
        build.args(["build", "-o"]).arg(&path).arg(format!("./{package}"));
        let built = build.current_dir(SOURCES).kill_on_drop(true).status().await;
        ensure!(built.context("running go")?.success(), "{SOURCES}/{package} does not build");
        Ok(Self { path, _folder: folder })
    }

    /// The file to start.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}
