//! Members are told to stop while clients write: the leader first, then each in turn. No request may fail.
//!
//! Each scenario returns the longest time without an acknowledged write, which only the lab judges.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kvd_client::Options;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait::{self, TIMEOUT};

use crate::fault::caller::Caller;
use crate::fault::load::{Habits, Load, Shape};
use crate::fault::many_threads;

/// Starts patient clients; returns them once they are served, with that time.
fn write(cluster: &Cluster, prefix: String) -> Result<(Load, Instant)> {
    let options = Options::new(cluster.endpoints()).request_timeout(TIMEOUT);
    let load = Load::of(options, Shape { prefix, writers: 8, value_bytes: 256 }, Habits::PUTS)?;
    load.wait_acknowledged(100)?;
    Ok((load, Instant::now()))
}

/// Stops the clients, and checks that no write failed; returns the longest gap.
fn judge(load: Load, since: Instant) -> Result<Duration> {
    let gap = load.gap(since);
    let written = load.stop_without_failures()?.acknowledged();
    eprintln!("{written} writes, longest gap {gap:?}");
    Ok(gap)
}

/// Stops three leaders, one after the other.
pub fn stop_leaders() -> Result<Duration> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &many_threads())?;
    let caller = Caller::new(&cluster.endpoints())?;
    let mut gap = Duration::ZERO;
    for round in 1..=3 {
        let leader = caller.leader()?;
        let (writers, since) = write(&cluster, format!("{round}/"))?;
        let end = cluster.member(leader).terminate()?;
        ensure!(end.success(), "it ended with {end:?}");
        writers.wait_acknowledged(100)?;
        gap = gap.max(judge(writers, since).with_context(|| cluster.members()[leader].tail())?);
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()?;
    Ok(gap)
}

/// Restarts each member.
pub fn restart_in_turn() -> Result<Duration> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.leader()?;
    let (writers, since) = write(&cluster, "k/".to_owned())?;
    for member in 0..3 {
        let end = cluster.member(member).terminate()?;
        ensure!(end.success(), "member {member} ended with {end:?}");
        cluster.member(member).restart()?;
        writers.wait_acknowledged(100)?;
    }
    let gap = judge(writers, since)?;
    caller.ensure_same_hashes()?;
    Ok(gap)
}

/// kvctl restarts each member, the leader last. The command that it runs for a member asks this function to restart it.
pub fn restart_by_kvctl() -> Result<Duration> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let leader = format!("m{}", caller.leader()?);
    let (writers, since) = write(&cluster, "k/".to_owned())?;
    let folder = tempfile::tempdir()?;
    let ask =
        "touch asked-$KVD_MEMBER_NAME; until [ -e done-$KVD_MEMBER_NAME ]; do sleep 0.05; done";
    let kvctl = programs::command(programs::kvctl()?)
        .args(["--endpoints", &cluster.endpoints().join(","), "cluster", "rolling-restart"])
        .args(["--", "sh", "-c", ask])
        .current_dir(folder.path())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut order = Vec::new();
    while order.len() < 3 {
        let asked = |name: &String| folder.path().join(format!("asked-{name}")).exists();
        let next = wait::some(&format!("kvctl restarts a member after {order:?}"), || {
            let mut names = (0..3).map(|member| format!("m{member}"));
            Ok(names.find(|name| !order.contains(name) && asked(name)))
        })?;
        let member = cluster.member(next[1..].parse()?);
        ensure!(member.terminate()?.success(), "{next} did not end well");
        member.restart()?;
        std::fs::write(folder.path().join(format!("done-{next}")), "")?;
        order.push(next);
    }
    let output = kvctl.wait_with_output()?;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "3 members were restarted\n");
    assert_eq!(order.last(), Some(&leader), "{order:?}");
    judge(writers, since)
}
