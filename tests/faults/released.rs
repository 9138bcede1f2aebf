//! Checks that kvd opens the data directories and snapshots of earlier releases completely.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_cluster::{Member, Plan, start_cluster};
use kvd_tests::fault::caller::Caller;
use kvd_tests::tools;
use serde_json::Value;

/// The hash of the archive's history, which the release that wrote it gave at this revision.
const HISTORY: (i64, u32) = (48, 3_042_415_808);

fn kvctl(endpoint: &str, words: &[&str]) -> anyhow::Result<Value> {
    let output = Command::new(tools::kvctl()?)
        .args(["--endpoints", endpoint, "-w", "json"])
        .args(words)
        .output()?;
    ensure!(output.status.success(), "kvctl {words:?}: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Checks that a member has the whole history of the archive.
fn check_history(endpoint: &str) -> anyhow::Result<()> {
    let caller = Caller::new(&[endpoint.to_owned()])?;
    caller.get("whether it has applied all")?;
    let (revision, hash) = HISTORY;
    let to = endpoint.to_owned();
    let reply = caller.run(|client| async move { client.hash_kv(&to, revision).await })?;
    ensure!(reply.hash == hash, "{endpoint}: the hash at revision {revision} is {}", reply.hash);
    Ok(())
}

/// Checks that a member has all keys of the archive, each with its revisions.
fn check_keys(endpoint: &str, folder: &Path) -> anyhow::Result<()> {
    let wanted: Value = serde_json::from_slice(&std::fs::read(folder.join("content.json"))?)?;
    let found = kvctl(endpoint, &["get", "", "--prefix"])?;
    ensure!(found["kvs"] == wanted["kvs"], "{endpoint} has other keys than were stored");
    Ok(())
}

fn plan(folder: &Path, name: &str, port: u16) -> anyhow::Result<Plan> {
    let url = |port| format!("http://127.0.0.1:{port}");
    let program = Command::new(tools::kvd()?);
    Ok(Plan::new(program, name.to_owned(), folder.join(name), url(port), url(port + 1)))
}

#[test]
fn data_of_format_1_opens_whole() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/released/df77319.tar.gz");
    let unpacked = Command::new("tar").args(["-xzf", archive, "-C"]).arg(folder.path()).status()?;
    ensure!(unpacked.success(), "{archive} was not unpacked");

    // The members know each other by these ports.
    let ports = [("m0", 28_790), ("m1", 28_792), ("m2", 28_794)];
    let plans = ports.map(|(name, port)| {
        let mut plan = plan(&folder.path().join("d"), name, port)?;
        plan.arguments.push("--initial-cluster-token=t28790".to_owned());
        anyhow::Ok(plan)
    });
    let members = start_cluster(plans.into_iter().collect::<anyhow::Result<_>>()?)?;
    members.iter().try_for_each(Member::wait_ready)?;
    for member in &members {
        check_history(member.client_url())?;
        check_keys(member.client_url(), folder.path())?;
    }
    let endpoint = members[0].client_url();
    let leases = kvctl(endpoint, &["lease", "list"])?;
    let lease = leases["leases"][0]["id"].as_i64().context("a lease")?;
    let keys = kvctl(endpoint, &["lease", "timetolive", &format!("{lease:x}"), "--keys"])?;
    ensure!(keys["keys"].as_array().is_some_and(|keys| keys.len() == 1), "{keys}");
    drop(members);

    let restored = Command::new(tools::kvctl()?)
        .args(["snapshot", "restore"])
        .arg(folder.path().join("snap.db"))
        .args(["--name=s0", "--initial-cluster=s0=http://127.0.0.1:28797"])
        .args(["--initial-advertise-peer-urls=http://127.0.0.1:28797", "--data-dir"])
        .arg(folder.path().join("s0"))
        .output()?;
    ensure!(restored.status.success(), "{restored:?}");
    let members = start_cluster(vec![plan(folder.path(), "s0", 28_796)?])?;
    members[0].wait_ready()?;
    // A restored cluster begins at a later revision, so its history has another hash.
    check_keys(members[0].client_url(), folder.path())
}
