//! Runs the tools for snapshots: kvctl, etcdctl and etcdutl.

use std::path::Path;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::Place;
use kvd_kit::programs;

/// Runs a tool, which must succeed; returns its output.
pub fn run(tool: &Path, words: &[&str]) -> anyhow::Result<String> {
    // etcd syncs its log for each login, for which etcdctl by default waits only 2 s.
    let timeouts = [("ETCDCTL_DIAL_TIMEOUT", "30s"), ("ETCDCTL_COMMAND_TIMEOUT", "60s")];
    let output = programs::command(tool).args(words).envs(timeouts).output()?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{} {words:?}: {said}", tool.display());
    Ok(String::from_utf8(output.stdout)?)
}

/// Restores a snapshot with this tool for a member at a new place.
pub fn restore(tool: &Path, file: &Path, folder: &Path, more: &[&str]) -> anyhow::Result<Place> {
    let place = Place::new(folder.to_owned());
    let (url, data_dir) = (place.peer_url(), folder.join("m0"));
    let (members, data_dir) = (format!("m0={url}"), data_dir.to_str().context("text")?);
    let file = file.to_str().context("text")?;
    let words = ["snapshot", "restore", file, "--name=m0", "--data-dir", data_dir];
    let urls = ["--initial-cluster", &members, "--initial-advertise-peer-urls", &url];
    run(tool, &[&words[..], &urls, more].concat())?;
    Ok(place)
}
