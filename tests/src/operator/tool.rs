//! The command-line tools that an operator uses.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use kvd_kit::programs::{self, Etcd};

/// Time limit for a tool, in seconds.
const SECONDS_MAX: &str = "60";

/// Runs kvctl, which must succeed; returns its output.
pub(super) fn kvctl(words: &[&str]) -> anyhow::Result<String> {
    run(&programs::kvctl()?, words)
}

/// The tool for snapshots of this kind of cluster.
pub(super) fn of_snapshots(is_etcd: bool) -> anyhow::Result<PathBuf> {
    if is_etcd { Etcd::V3_5.program("etcdctl") } else { programs::kvctl() }
}

/// Runs a tool, which must succeed; returns its output.
pub(super) fn run(tool: &Path, words: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", SECONDS_MAX]).arg(tool).args(words).stdin(Stdio::null());
    let output = command.output().context("running a tool")?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{} {words:?}: {said}", tool.display());
    Ok(String::from_utf8(output.stdout)?)
}
