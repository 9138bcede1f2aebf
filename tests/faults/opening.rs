//! States that cannot be opened for external reasons: too little memory, an impatient operator, a device that does not
//! answer for a moment. These affect all members alike, and no member may discard its state for them. Also, a member
//! does not take part if its log does not match its state.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::forget_log;
use kvd_tests::values::noise;

use crate::faults::start::{one, start_again};

/// A killed cluster of one member with some data, and its data directory.
fn killed() -> anyhow::Result<(Cluster, PathBuf)> {
    let mut cluster = one()?;
    cluster.member(0).kill()?;
    let data_dir = cluster.members()[0].data_dir().to_owned();
    Ok((cluster, data_dir))
}

/// The folder of the live state.
fn live_state(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let current = fs::read_to_string(data_dir.join("member/CURRENT"))?;
    Ok(data_dir.join("member").join(current.lines().next().context("CURRENT is empty")?))
}

fn write_some(cluster: &Cluster, mut keys: std::ops::Range<u32>) -> anyhow::Result<()> {
    let caller = Caller::new(&cluster.endpoints())?;
    keys.try_for_each(|key| caller.put(&format!("k{key}"), noise(5_000)).map(drop))
}

fn ensure_has(cluster: &Cluster, key: &str) -> anyhow::Result<()> {
    let kv = Caller::new(&cluster.endpoints())?.get(key)?;
    ensure!(kv.is_some_and(|kv| kv.value.len() == 5_000), "{key} is lost");
    Ok(())
}

/// Every attempt to open a state was interrupted. The state may be good, and no other member has one, so the member
/// tries again.
#[test]
fn states_that_nobody_could_open_are_tried_again() -> anyhow::Result<()> {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"].map(str::to_owned);
    for members in [1, 3] {
        let mut cluster = Cluster::start(&Program::kvd()?, members, &flags)?;
        write_some(&cluster, 0..50)?;
        for member in 0..members {
            cluster.member(member).kill()?;
            let state = live_state(cluster.members()[member].data_dir())?;
            fs::write(state.join("OPENING"), "5\n")?;
        }
        for member in 0..members {
            cluster.member(member).spawn()?;
        }
        for member in cluster.members() {
            member.wait_ready()?;
        }
        ensure_has(&cluster, "k49")?;
        write_some(&cluster, 50..51)?;
        Caller::new(&cluster.endpoints())?.ensure_same_hashes()?;
    }
    Ok(())
}

#[test]
fn a_start_that_is_called_off_is_no_attempt() -> anyhow::Result<()> {
    let (mut cluster, data_dir) = killed()?;
    let state = live_state(&data_dir)?;
    let (committed, aside) = (state.join("COMMITTED"), data_dir.join("aside"));
    fs::rename(&committed, &aside)?;
    // Opening a pipe without a writer blocks forever.
    ensure!(Command::new("mkfifo").arg(&committed).status()?.success(), "no pipe");
    cluster.member(0).spawn()?;
    let is_opening = || Ok(state.join("OPENING").exists());
    wait::until("the member opens its state", is_opening)
        .with_context(|| cluster.members()[0].tail())?;
    let ended = cluster.member(0).terminate()?;
    ensure!(ended.success(), "{ended}");
    ensure!(!state.join("OPENING").exists(), "it counts");
    fs::rename(&aside, &committed)?;
    cluster.member(0).restart()?;
    ensure_has(&cluster, "k49")
}

#[test]
fn a_state_that_the_device_does_not_give_is_left_alone() -> anyhow::Result<()> {
    let (mut cluster, data_dir) = killed()?;
    let (data, aside) = (live_state(&data_dir)?.join("db"), data_dir.join("aside"));
    fs::rename(&data, &aside)?;
    // This file can be opened, but reading its beginning gives a device error.
    std::os::unix::fs::symlink("/proc/self/mem", &data)?;
    for _ in 0..2 {
        start_again(&cluster, &[])?.ensure_says(&["checkpoint store", "Input/output error"])?;
    }
    fs::rename(&aside, &data)?;
    cluster.member(0).restart()?;
    ensure_has(&cluster, "k49")
}

/// The log's volume was set back to yesterday's content, but the state's was not, and no other member can repair it.
#[test]
fn a_log_that_lost_its_end_is_refused_without_peers() -> anyhow::Result<()> {
    let (mut cluster, data_dir) = killed()?;
    let (wal, yesterday, aside) =
        (data_dir.join("member/wal"), data_dir.join("yesterday"), data_dir.join("aside"));
    let copied = Command::new("cp").arg("-r").args([&wal, &yesterday]).status()?;
    ensure!(copied.success(), "the log was not copied");
    cluster.member(0).restart()?;
    write_some(&cluster, 50..100)?;
    forget_log(cluster.members()[0].client_url())?;
    cluster.member(0).kill()?;
    fs::rename(&wal, &aside)?;
    fs::rename(&yesterday, &wal)?;
    for _ in 0..2 {
        let texts = ["lost its end", "no peer", "--force-new-cluster"];
        start_again(&cluster, &[])?.ensure_says(&texts)?;
    }
    // No other member has its data, so it continues with what is left.
    cluster.member(0).arguments_mut().push("--force-new-cluster".to_owned());
    cluster.member(0).restart()?;
    ensure_has(&cluster, "k60")?;
    write_some(&cluster, 100..101)
}
