//! There is one cluster with one history, even if the old members of a forced cluster or old copies of data directories
//! come back.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kvd_client::Options;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::ledger::Ledger;
use kvd_tests::fault::load::{Habits, Load, Shape};

const FORCE: &str = "--force-new-cluster";

/// A writer for each of the two old members.
fn write_to_old_members(cluster: &Cluster) -> anyhow::Result<Vec<Load>> {
    let write = |at: usize| {
        let mut options =
            Options::new([&cluster.endpoints()[at]]).request_timeout(Duration::from_secs(5));
        // The client does not give a frozen member up.
        options.silence_timeout = TIMEOUT;
        options.connect_timeout = TIMEOUT;
        let shape = Shape { prefix: format!("old/{at}/"), writers: 2, value_bytes: 0 };
        Load::of(options, shape, Habits { reconnects: true, ..Habits::PUTS })
    };
    [1, 2].into_iter().map(write).collect()
}

fn three() -> anyhow::Result<(Cluster, Caller)> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    Ok((cluster, caller))
}

/// Member 0 continues alone, and then restarts without the flag.
fn force_first(cluster: &mut Cluster) -> anyhow::Result<Caller> {
    cluster.member(0).arguments_mut().push(FORCE.to_owned());
    cluster.member(0).restart()?;
    cluster.member(0).arguments_mut().pop();
    cluster.member(0).restart()?;
    Caller::new(&cluster.endpoints()[..1])
}

/// The old members end, and the forced cluster has everything that they acknowledged to these writers.
fn ensure_one_cluster(
    cluster: &mut Cluster,
    writers: Vec<Load>,
    forced: &Caller,
) -> anyhow::Result<()> {
    for at in [1, 2] {
        cluster.member(at).wait_end()?;
        ensure!(
            cluster.members()[at].tail().contains("removed"),
            "{}",
            cluster.members()[at].tail()
        );
    }
    let mut ledger = Ledger::default();
    for writer in writers {
        ledger.merge(writer.stop()?);
    }
    let (kvs, _) = forced.all(&cluster.endpoints()[0], "old/")?;
    ledger.ensure_kept(&kvs).context("a second cluster has acknowledged writes")?;
    forced.put("k", "after")?;
    Ok(())
}

#[test]
fn old_members_that_return_together_are_no_second_cluster() -> anyhow::Result<()> {
    let (mut cluster, _all) = three()?;
    for at in 0..3 {
        cluster.member(at).terminate()?;
    }
    let forced = force_first(&mut cluster)?;
    let writers = write_to_old_members(&cluster)?;
    cluster.member(1).spawn()?;
    cluster.member(2).spawn()?;
    ensure_one_cluster(&mut cluster, writers, &forced)
}

#[test]
fn old_members_that_thaw_are_no_second_cluster() -> anyhow::Result<()> {
    let (mut cluster, all) = three()?;
    for at in [1, 2] {
        cluster.members()[at].pause()?;
    }
    cluster.member(0).kill()?;
    // Their requests wait in the sockets of the frozen processes.
    let writers = write_to_old_members(&cluster)?;
    let forced = force_first(&mut cluster)?;
    for at in [1, 2] {
        cluster.members()[at].resume()?;
    }
    drop(all);
    ensure_one_cluster(&mut cluster, writers, &forced)
}

/// Old members cannot know of the forced cluster while its member is down; they stop once it is back.
#[test]
fn old_members_stop_once_they_reach_the_forced_one() -> anyhow::Result<()> {
    let (mut cluster, _all) = three()?;
    for at in 0..3 {
        cluster.member(at).kill()?;
    }
    force_first(&mut cluster)?;
    cluster.member(0).kill()?;
    cluster.member(1).spawn()?;
    cluster.member(2).restart()?;
    cluster.member(0).restart()?;
    let forced = Caller::new(&cluster.endpoints()[..1])?;
    ensure_one_cluster(&mut cluster, Vec::new(), &forced)?;
    ensure!(forced.get("k")?.context("a key")?.value == "after");
    Ok(())
}

/// A copy of a member's data directory, like a disk image.
struct Image(PathBuf);

impl Image {
    /// Stops a member and copies its directory.
    fn take(cluster: &mut Cluster, at: usize) -> anyhow::Result<Self> {
        cluster.member(at).terminate()?;
        let data_dir = cluster.members()[at].data_dir().to_owned();
        let image = data_dir.with_extension("image");
        copy(&data_dir, &image)?;
        cluster.member(at).restart()?;
        Ok(Self(image))
    }

    /// Replaces the stopped member's directory with the copy.
    fn put_back(self, cluster: &Cluster, at: usize) -> anyhow::Result<()> {
        let data_dir = cluster.members()[at].data_dir();
        fs::remove_dir_all(data_dir)?;
        Ok(fs::rename(self.0, data_dir)?)
    }
}

pub(crate) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(copied.success(), "cp failed");
    Ok(())
}

fn write(caller: &Caller, numbers: std::ops::Range<u32>) -> anyhow::Result<()> {
    for number in numbers {
        caller.put(&format!("k{number}"), "v")?;
    }
    Ok(())
}

/// The leader, the follower to be set back, and the third member.
fn parts(caller: &Caller) -> anyhow::Result<[usize; 3]> {
    let leader = caller.leader()?;
    Ok([leader, (leader + 1) % 3, (leader + 2) % 3])
}

fn endpoint(cluster: &Cluster, at: usize) -> anyhow::Result<Caller> {
    Caller::new(&[cluster.endpoints()[at].clone()])
}

#[test]
fn an_old_copy_catches_up() -> anyhow::Result<()> {
    let (mut cluster, caller) = three()?;
    let [_, follower, _] = parts(&caller)?;
    let image = Image::take(&mut cluster, follower)?;
    write(&caller, 0..50)?;
    // The follower has acknowledged them all.
    endpoint(&cluster, follower)?.get("k")?;
    cluster.member(follower).terminate()?;
    image.put_back(&cluster, follower)?;
    cluster.member(follower).restart()?;
    ensure!(endpoint(&cluster, follower)?.get("k49")?.is_some(), "it lacks what it acknowledged");
    caller.ensure_same_hashes()
}

/// An old copy and a member that was away all the time are a majority, but lack acknowledged writes. The old copy was
/// told of these writes, and elects no leader that lacks them, even after a restart.
#[test]
fn an_old_copy_elects_nobody_who_lacks_what_it_acknowledged() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    let [leader, follower, away] = parts(&caller)?;
    let image = Image::take(&mut cluster, follower)?;
    cluster.member(away).kill()?;
    write(&caller, 0..50)?;
    cluster.member(follower).kill()?;
    image.put_back(&cluster, follower)?;
    cluster.member(follower).spawn()?;
    cluster.members()[follower].wait_log("older than this member")?;
    cluster.member(leader).kill()?;
    cluster.member(follower).spawn()?;
    cluster.member(away).spawn()?;
    for at in [follower, away] {
        cluster.members()[at].wait_log("serving client traffic")?;
    }
    let both = Caller::new(&[follower, away].map(|at| cluster.endpoints()[at].clone()))?;
    // The member may have caught up before the leader was killed; then it has everything.
    match both.raw_put(&cluster.endpoints()[away], "after", Vec::new()) {
        Ok(_) => ensure!(both.get("k49")?.is_some(), "a leader without acknowledged writes"),
        Err(status) => eprintln!("no leader, as it should be: {status}"),
    }
    cluster.member(leader).restart()?;
    caller.put("after", "all")?;
    ensure!(caller.get("k49")?.is_some(), "acknowledged writes are gone");
    caller.ensure_same_hashes()
}

/// If no member could tell the old copy, acknowledged writes are lost from the cluster. The member that still has them
/// reports that at once, and keeps them.
#[test]
fn a_longer_history_is_noticed_at_once() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    let [leader, follower, away] = parts(&caller)?;
    let image = Image::take(&mut cluster, follower)?;
    cluster.member(away).kill()?;
    write(&caller, 0..20)?;
    // With a normal stop, the leader would hand leadership to the member that is set back next.
    cluster.member(leader).kill()?;
    cluster.member(follower).kill()?;
    image.put_back(&cluster, follower)?;
    cluster.member(follower).spawn()?;
    cluster.member(away).spawn()?;
    let both = Caller::new(&[follower, away].map(|at| cluster.endpoints()[at].clone()))?;
    write(&both, 100..150)?;
    ensure!(both.get("k19")?.is_none(), "nothing was lost: this test shows nothing");

    cluster.member(leader).spawn()?;
    let ended = cluster.member(leader).wait_end()?;
    let said = cluster.members()[leader].tail();
    ensure!(!ended.success() && said.contains("lost acknowledged writes"), "{said}");
    ensure!(said.contains(FORCE) && said.contains("kvctl member replace"), "{said}");

    // Its history can be kept, as its message says.
    for at in [follower, away] {
        cluster.member(at).kill()?;
    }
    cluster.member(leader).arguments_mut().push(FORCE.to_owned());
    cluster.member(leader).restart()?;
    let kept = endpoint(&cluster, leader)?;
    if kept.get("k19")?.is_none() {
        bail!("the longer history is gone");
    }
    Ok(())
}
