//! Usual mistakes of operators: one line names the cause and the remedy, and the right command then works without
//! deleting anything. Also, files that may be moved are found again.

use std::fs;

use anyhow::ensure;
use kvd_client::proto::etcdserverpb::MemberAddRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::refusal::Refusal;

use crate::faults::one_history::copy;
use crate::faults::start::set;

fn cluster(count: usize) -> anyhow::Result<(Cluster, Caller)> {
    let cluster = Cluster::start(&Program::kvd()?, count, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "v")?;
    Ok((cluster, caller))
}

fn refused(arguments: &[String], texts: &[&str]) -> anyhow::Result<()> {
    Refusal::of(Program::kvd()?.path(), arguments, None)?.ensure_says(texts)
}

#[test]
fn a_forgotten_state_flag_is_named_until_the_member_is_added() -> anyhow::Result<()> {
    let (mut cluster, caller) = cluster(1)?;
    let place = cluster.place()?;
    // The member was not added yet, so even the right command fails, with the reason.
    let at = cluster.join(&place, &[0], &[])?;
    cluster.member(at).wait_end()?;
    ensure!(
        cluster.members()[at].tail().contains("member add"),
        "{}",
        cluster.members()[at].tail()
    );
    let mut wrong = cluster.members()[at].arguments().to_vec();
    set(&mut wrong, "initial-cluster-state", "new");
    refused(
        &wrong,
        &["belong to cluster", "kvctl member add", "--initial-cluster-state=existing"],
    )?;

    let new = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: false };
    caller.run(|client| async move { client.member_add(new).await })?;
    *cluster.member(at).arguments_mut() = wrong;
    cluster.member(at).restart()?;
    let there = cluster.endpoints()[at].clone();
    ensure!(Caller::new(&[there])?.get("k")?.is_some(), "it has not joined");
    Ok(())
}

/// The wrong start comes before the other members run, so they cannot refuse it: its data directory belongs to a
/// cluster that never forms.
#[test]
fn a_founder_with_another_token_says_so_and_leaves_no_trace() -> anyhow::Result<()> {
    let (mut cluster, caller) = cluster(3)?;
    for at in 0..3 {
        cluster.member(at).kill()?;
    }
    let data_dir = cluster.members()[2].data_dir().to_owned();
    fs::rename(&data_dir, data_dir.with_extension("kept"))?;
    cluster.member(2).arguments_mut().push("--initial-cluster-token=mistyped".to_owned());
    cluster.member(2).spawn()?;
    cluster.members()[2].wait_log("waits for a quorum of its founding members")?;
    for at in [0, 1] {
        cluster.member(at).spawn()?;
    }
    cluster.members()[2].wait_log("some run with another --initial-cluster-token")?;
    ensure!(cluster.member(2).terminate()?.success(), "{}", cluster.members()[2].tail());

    // The old member comes back, and so does the wrong directory, as a new member of another cluster.
    let wrong = data_dir.with_extension("wrong");
    fs::rename(&data_dir, &wrong)?;
    fs::rename(data_dir.with_extension("kept"), &data_dir)?;
    cluster.member(2).arguments_mut().pop();
    cluster.member(2).restart()?;
    caller.ensure_same_hashes()?;

    let mut alone = cluster.members()[2].arguments().to_vec();
    let place = cluster.place()?;
    let (client, peer) = (place.peer_url().replace(":2380", ":2379"), place.peer_url());
    for flag in ["listen-client-urls", "advertise-client-urls"] {
        set(&mut alone, flag, &client);
    }
    for flag in ["listen-peer-urls", "initial-advertise-peer-urls"] {
        set(&mut alone, flag, &peer);
    }
    set(&mut alone, "initial-cluster", &format!("m2={peer}"));
    set(&mut alone, "data-dir", &wrong.display().to_string());
    let right = cluster.member(2).arguments_mut();
    let before = std::mem::replace(right, alone);
    cluster.member(2).restart()?;
    *cluster.member(2).arguments_mut() = before;
    cluster.member(2).restart()?;
    caller.ensure_same_hashes()
}

#[test]
fn a_copy_of_a_running_member_does_not_start_beside_it() -> anyhow::Result<()> {
    let (mut cluster, caller) = cluster(3)?;
    cluster.member(2).terminate()?;
    let data_dir = cluster.members()[2].data_dir().to_owned();
    let copied = data_dir.with_extension("copy");
    copy(&data_dir, &copied)?;
    cluster.member(2).restart()?;
    let mut second = cluster.members()[2].arguments().to_vec();
    let place = cluster.place()?;
    set(&mut second, "data-dir", &copied.display().to_string());
    set(&mut second, "listen-peer-urls", &place.peer_url());
    set(&mut second, "listen-client-urls", &place.peer_url().replace(":2380", ":2379"));
    refused(&second, &["already runs at", "stop that process first", "kvctl member add"])?;
    caller.put("k", "both")?;
    caller.ensure_same_hashes()
}

#[test]
fn the_log_may_move() -> anyhow::Result<()> {
    let (mut cluster, caller) = cluster(1)?;
    let data_dir = cluster.members()[0].data_dir().to_owned();
    let (inside, outside) = (data_dir.join("member/wal"), data_dir.with_extension("wal"));
    let flag = format!("--wal-dir={}", outside.display());
    cluster.member(0).terminate()?;

    // The flag names the folder before the move; then the folder is moved without the flag.
    let right = cluster.members()[0].arguments().to_vec();
    let moved = [right.clone(), vec![flag.clone()]].concat();
    refused(&moved, &["the log is in", "move its files there"])?;
    fs::rename(&inside, &outside)?;
    refused(&right, &["is missing", "--wal-dir"])?;

    cluster.member(0).arguments_mut().push(flag);
    cluster.member(0).restart()?;
    caller.put("k", "outside")?;
    cluster.member(0).terminate()?;
    if inside.exists() {
        fs::remove_dir(&inside)?;
    }
    fs::rename(&outside, &inside)?;
    cluster.member(0).arguments_mut().pop();
    cluster.member(0).restart()?;
    ensure!(caller.get("k")?.is_some_and(|kv| kv.value == "outside"), "the log was begun anew");
    Ok(())
}
