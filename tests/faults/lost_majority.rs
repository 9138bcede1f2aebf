//! Clusters that lost their majority for good, and members that must find out who the other members are now.

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use kvd_client::{Error, EtcdError};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::forget_log;
use kvd_tests::fault::refusal::Refusal;
use kvd_tests::values::noise;

use crate::faults::start::damage_states;

const FORCE: &str = "--force-new-cluster";

/// Flags with which members purge their logs soon.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];

/// Three members with some data, of which only the first survives. Returns its caller and the last acknowledged
/// revision.
fn survivor(flags: &[&str]) -> anyhow::Result<(Cluster, Caller, i64)> {
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &flags)?;
    let all = Caller::new(&cluster.endpoints())?;
    for number in 0..49 {
        all.put(&format!("k{number}"), noise(5_000))?;
    }
    if flags == SHORT_LOG {
        forget_log(&cluster.endpoints()[0])?;
    }
    // A member applies entries before they are on its own disk. Without the third member, the last write needs the
    // first member's disk, which may still lack the note that the write is committed.
    cluster.member(2).kill()?;
    let first = Caller::new(&cluster.endpoints()[..1])?;
    let last = first.put("k49", noise(5_000))?;
    for at in 0..2 {
        cluster.member(at).kill()?;
    }
    Ok((cluster, first, last))
}

fn forced(cluster: &Cluster) -> Vec<String> {
    let flags = cluster.members()[0].arguments().iter().cloned();
    flags.chain([FORCE.to_owned()]).collect()
}

/// `--force-new-cluster` keeps data and ids and drops the other members for good; then the cluster can grow again.
/// The flag stays in all members' flags, as in a manifest, and acts again only after a start without it.
#[test]
fn a_member_goes_on_alone() -> anyhow::Result<()> {
    let (mut cluster, caller, last) = survivor(&[])?;
    cluster.member(0).arguments_mut().push(FORCE.to_owned());
    cluster.member(0).restart()?;
    let (keys, revision) = caller.all(&cluster.endpoints()[0], "k")?;
    ensure!(keys.len() == 50 && revision == last, "{} keys at {revision}, not {last}", keys.len());
    let members = caller.run(|client| async move { client.member_list().await })?;
    let header = members.header.context("a header")?;
    ensure!(members.members.len() == 1 && members.members[0].id == header.member_id, "{members:?}");
    caller.put("k0", "alone")?;
    cluster.member(0).restart()?;
    ensure!(caller.get("k0")?.context("a key")?.value == "alone", "lost by a restart");

    // A member that was thought to be lost comes back, and is refused.
    cluster.member(1).spawn()?;
    let ended = cluster.member(1).wait_end()?;
    ensure!(ended.code().is_some(), "{ended:?}");
    ensure!(cluster.members()[1].tail().contains("removed"), "{}", cluster.members()[1].tail());

    let place = cluster.place()?;
    let new = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: false };
    caller.run(|client| async move { client.member_add(new).await })?;
    let at = cluster.join(&place, &[0], &[FORCE.to_owned()])?;
    cluster.members()[at].wait_ready()?;
    caller.put("k0", "together")?;

    // All hosts boot, and one is ready before the other.
    for [first, second] in [[0, at], [at, 0]] {
        cluster.member(second).kill()?;
        cluster.member(first).spawn()?;
        cluster.member(first).wait_log("--force-new-cluster is ignored")?;
        cluster.member(second).restart()?;
    }
    let count = || {
        let list = || Ok(caller.run(async |client| client.member_list().await)?.members.len());
        wait::ok("the cluster serves", list)
    };
    ensure!(count()? == 2, "the flag acted again");
    let both = [0, at].map(|at| cluster.members()[at].client_url().to_owned());
    Caller::new(&both)?.ensure_same_hashes()?;

    cluster.member(0).arguments_mut().retain(|argument| argument != FORCE);
    cluster.member(0).restart()?;
    cluster.member(at).kill()?;
    cluster.member(0).arguments_mut().push(FORCE.to_owned());
    cluster.member(0).restart()?;
    ensure!(count()? == 1, "the flag did not act");
    Ok(())
}

/// A member that is killed during the change is either still in its old cluster or alone, and always has all its data.
#[test]
fn a_member_that_is_killed_meanwhile_is_whole() -> anyhow::Result<()> {
    let (mut cluster, caller, last) = survivor(&[])?;
    cluster.member(0).arguments_mut().push(FORCE.to_owned());
    for _ in 0..4 {
        cluster.member(0).spawn()?;
        // The entry for the change is being written to the disk, unless an earlier start has completed it.
        cluster.members()[0].wait_log(FORCE)?;
        cluster.member(0).kill()?;
    }
    cluster.member(0).restart()?;
    let (keys, revision) = caller.all(&cluster.endpoints()[0], "k")?;
    ensure!(keys.len() == 50 && revision == last, "{} keys at {revision}, not {last}", keys.len());
    Ok(())
}

/// The flag must not split a cluster that has its majority.
#[test]
fn a_majority_that_runs_is_not_left() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "v")?;
    cluster.member(0).kill()?;
    let refusal = Refusal::of(Program::kvd()?.path(), &forced(&cluster), None)?;
    refusal.ensure_says(&["lost its quorum", "start without it"])?;
    cluster.member(0).restart()?;
    caller.ensure_same_hashes()
}

/// A supervisor repeats a refused start. Later an operator insists, and the quorum keeps its later writes.
#[test]
fn only_an_operator_overrules_a_refusal() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    Caller::new(&cluster.endpoints()[..1])?.put("k", "v")?;
    cluster.member(0).kill()?;
    Refusal::of(Program::kvd()?.path(), &forced(&cluster), None)?.ensure_says(&["still run"])?;
    Caller::new(&cluster.endpoints()[1..])?.put("order", "paid")?;
    cluster.members()[1].pause()?;
    cluster.member(2).kill()?;
    let refusal = Refusal::of(Program::kvd()?.path(), &forced(&cluster), None)?;
    refusal.ensure_says(&["refused at an earlier start", "member/FORCE_REFUSED"])?;

    std::fs::remove_file(cluster.members()[0].data_dir().join("member/FORCE_REFUSED"))?;
    cluster.member(0).arguments_mut().push(FORCE.to_owned());
    cluster.member(0).restart()?;
    cluster.member(0).restart()?;
    let ensure_kept = |cluster: &mut Cluster, at: usize| {
        let (ended, said) = (cluster.member(at).wait_end()?, cluster.members()[at].log().concat());
        ensure!(!ended.success() && said.contains("which has later entries"), "{ended}: {said}");
        ensure!(!said.contains("permanently removed"), "start scripts delete the data: {said}");
        Ok(())
    };
    cluster.members()[1].resume()?;
    ensure_kept(&mut cluster, 1)?;
    cluster.member(2).spawn()?;
    ensure_kept(&mut cluster, 2)?;
    cluster.member(0).kill()?;
    cluster.member(1).spawn()?;
    ensure_kept(&mut cluster, 1)?;
    cluster.member(1).arguments_mut().push(FORCE.to_owned());
    cluster.member(1).restart()?;
    ensure!(Caller::new(&cluster.endpoints()[1..2])?.get("order")?.is_some(), "the write is lost");
    Ok(())
}

/// A single member cannot fetch a state from others, whichever members its flags name.
#[test]
fn a_broken_state_is_not_gone_on_with() -> anyhow::Result<()> {
    let (cluster, _caller, _last) = survivor(&SHORT_LOG)?;
    damage_states(cluster.members()[0].data_dir())?;
    let refusal = Refusal::of(Program::kvd()?.path(), &forced(&cluster), None)?;
    refusal.ensure_says(&["checkpoint", "no peer", "kvctl snapshot restore"])
}

/// The flags name the founding members. A member whose state is broken fetches another from the current members.
#[test]
fn a_broken_state_is_fetched_from_who_came_later() -> anyhow::Result<()> {
    let flags = SHORT_LOG.map(str::to_owned);
    let mut cluster = Cluster::start(&Program::kvd()?, 2, &flags)?;
    let caller = Caller::new(&cluster.endpoints()[..1])?;
    for number in 0..50 {
        caller.put(&format!("k{number}"), noise(5_000))?;
    }
    let place = cluster.place()?;
    let new = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: false };
    caller.run(|client| async move { client.member_add(new).await })?;
    let at = cluster.join(&place, &[0, 1], &flags)?;
    cluster.members()[at].wait_log("ready to serve")?;
    let second = caller.status(cluster.members()[1].client_url())?.header.context("a header")?;
    let gone = || MemberRemoveRequest { id: second.member_id };
    // Refused until the new member votes.
    wait::ok("m1 is removed", || {
        match caller.run(|client| async move { client.member_remove(gone()).await }) {
            // An earlier attempt of unknown outcome may have removed the member.
            Ok(_) | Err(Error::Etcd(EtcdError::MemberNotFound)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    })?;
    cluster.member(1).wait_end()?;
    caller.put("after", "the change")?;
    cluster.member(0).kill()?;
    damage_states(cluster.members()[0].data_dir())?;
    cluster.member(0).restart()?;
    ensure!(caller.get("after")?.context("a key")?.value == "the change", "not healed");
    let both = [0, at].map(|at| cluster.members()[at].client_url().to_owned());
    Caller::new(&both)?.ensure_same_hashes()
}
