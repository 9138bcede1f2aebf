//! Plays a scene of `tests/browser`, in which headless Chromium uses the console of real members.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Member};
use kvd_kit::programs;
use serde_json::json;

/// Plays a scene, which may kill members. Its kvctl gets the endpoints and these variables.
pub fn play(scene: &str, cluster: &Cluster, variables: &[(&str, PathBuf)]) -> Result<()> {
    let folder = programs::workspace().join("tests/browser");
    let is_installed = folder.join("node_modules").is_dir();
    ensure!(is_installed, "Playwright is missing: run `tests/install peers`");
    let member =
        |it: &Member| json!({ "name": it.name(), "url": it.client_url(), "pid": it.pid() });
    let members: Vec<_> = cluster.members().iter().map(member).collect();
    let output = programs::command(programs::find("node")?)
        .arg(folder.join(format!("scenes/{scene}.js")))
        .arg(json!({ "members": members, "kvctlPath": programs::kvctl()? }).to_string())
        .env("ETCDCTL_ENDPOINTS", cluster.endpoints().join(","))
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
        .env("PATH", programs::path_with([])?)
        .envs(std::env::var_os("KVD_RUNS").map(|runs| ("KVD_RUNS", runs)))
        .envs(variables.iter().cloned())
        .output()?;
    eprint!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    ensure!(output.status.success(), "the scene {scene} failed: {}", output.status);
    Ok(())
}
