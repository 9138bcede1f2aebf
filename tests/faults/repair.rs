//! A member whose log is damaged repairs itself from the others, or waits and says why. `start` and `opening` have the
//! members without peers.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::MemberAddRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::write_until;
use kvd_tests::fault::refusal::Refusal;
use kvd_tests::values::noise;

use crate::faults::start::{Undo, damage_states, flip, log_end, segments};

/// Three members, each with a checkpoint and with the key `k`.
fn three() -> anyhow::Result<(Cluster, Caller)> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &["--snapshot-count=10".to_owned()])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "v")?;
    for endpoint in cluster.endpoints() {
        write_until(&endpoint, "kvd_checkpoint_index")?;
    }
    Ok((cluster, caller))
}

/// Flips a bit in the last frame of the log, which may have been acknowledged.
fn rot(data_dir: &Path) -> anyhow::Result<Undo> {
    let (segment, end) = log_end(data_dir)?;
    flip(segment, end, 3)?.context("a flip can be undone")
}

/// Waits until a member is repaired and serves, with the same history as the others.
fn ensure_repaired(cluster: &Cluster, member: usize) -> anyhow::Result<()> {
    let repaired = &cluster.members()[member];
    for step in ["no usable log", "gone on without this one", "the log is repaired"] {
        repaired.wait_log(step)?;
    }
    let own = Caller::new(&[repaired.client_url().to_owned()])?;
    wait::ok("it accepts a write", || own.put("after", "the repair"))?;
    ensure!(own.get("k")?.is_some(), "a write was lost");
    Caller::new(&cluster.endpoints())?.ensure_same_hashes()
}

/// The whole response to a probe.
fn probe(endpoint: &str, path: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(endpoint.trim_start_matches("http://"))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: m\r\nconnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
fn a_damaged_log_is_set_aside_and_repaired_in_a_newer_term() -> anyhow::Result<()> {
    let (mut cluster, caller) = three()?;
    let leader = caller.leader()?;
    let (member, endpoints) = ((leader + 1) % 3, cluster.endpoints());
    let term = caller.status(&endpoints[leader])?.raft_term;
    cluster.member(member).kill()?;
    let data_dir = cluster.members()[member].data_dir().to_owned();
    let segment = log_end(&data_dir)?.0;
    let _undo = rot(&data_dir)?;
    let damaged = fs::read(&segment)?;
    cluster.member(member).spawn()?;
    ensure_repaired(&cluster, member)?;
    ensure!(caller.status(&endpoints[member])?.raft_term > term, "the term is the same");
    let mut files = fs::read_dir(data_dir.join("member/wal"))?.flatten();
    let aside = files.find(|file| file.file_name().to_string_lossy().starts_with("broken-"));
    let aside = aside.context("nothing was set aside")?.path();
    let kept = fs::read(aside.join(segment.file_name().context("a segment has a name")?))?;
    ensure!(kept == damaged, "the damaged segment was changed");
    // The new log and the repaired member are enough for a quorum.
    cluster.member(leader).kill()?;
    cluster.member(member).restart()?;
    let own = Caller::new(&endpoints[member..=member])?;
    wait::ok("two members accept a write", || own.put("k", "two")).map(drop)
}

#[test]
fn every_kind_of_loss_is_repaired() -> anyhow::Result<()> {
    let (mut cluster, _caller) = three()?;
    let data_dir =
        |cluster: &Cluster, member: usize| cluster.members()[member].data_dir().to_owned();

    eprintln!("the log has lost its end");
    let (wal, older) =
        (data_dir(&cluster, 0).join("member/wal"), data_dir(&cluster, 0).join("older"));
    cluster.member(0).kill()?;
    ensure!(Command::new("cp").arg("-r").args([&wal, &older]).status()?.success(), "no copy");
    cluster.member(0).restart()?;
    write_until(cluster.members()[0].client_url(), "kvd_checkpoint_index")?;
    cluster.member(0).kill()?;
    fs::remove_dir_all(&wal)?;
    fs::rename(&older, &wal)?;
    cluster.member(0).spawn()?;
    ensure_repaired(&cluster, 0)?;

    eprintln!("the directory of the log is gone");
    cluster.member(1).kill()?;
    fs::remove_dir_all(data_dir(&cluster, 1).join("member/wal"))?;
    cluster.member(1).spawn()?;
    ensure_repaired(&cluster, 1)?;

    eprintln!("the checkpoint is damaged too");
    cluster.member(2).kill()?;
    let _undo = rot(&data_dir(&cluster, 2))?;
    damage_states(&data_dir(&cluster, 2))?;
    cluster.member(2).spawn()?;
    ensure_repaired(&cluster, 2)
}

/// The only voter has no member to hand leadership to.
#[test]
fn a_learner_is_repaired_without_an_election() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let (caller, place) = (Caller::new(&cluster.endpoints())?, cluster.place()?);
    let request = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: true };
    caller.run(|client| async move { client.member_add(request).await })?;
    let learner = cluster.join(&place, &[0], &[])?;
    cluster.members()[learner].wait_ready()?;
    cluster.member(learner).kill()?;
    let _undo = rot(cluster.members()[learner].data_dir())?;
    cluster.member(learner).restart()?;
    cluster.members()[learner].wait_log("the log is repaired")
}

/// One intact log of three may lack acknowledged writes.
#[test]
fn without_a_quorum_of_intact_logs_members_wait_and_say_why() -> anyhow::Result<()> {
    let (mut cluster, _caller) = three()?;
    let mut undo = Vec::new();
    for member in [0, 1] {
        cluster.member(member).kill()?;
        undo.push(rot(cluster.members()[member].data_dir())?);
    }
    for member in [0, 1] {
        cluster.member(member).spawn()?;
    }
    for member in &cluster.members()[..2] {
        member.wait_log("has lost its log too")?;
        let (live, ready) =
            (probe(member.client_url(), "/livez")?, probe(member.client_url(), "/readyz")?);
        ensure!(live.contains(" 200 "), "{live}");
        ensure!(ready.contains(" 503 ") && ready.contains("--force-new-cluster"), "{ready}");
    }
    // A member that waits has changed nothing, so its operator can put the file right.
    ensure!(cluster.member(1).terminate()?.success(), "a member that waits does not stop in order");
    undo.remove(1)()?;
    cluster.member(1).spawn()?;
    ensure_repaired(&cluster, 0)
}

/// The leader reads entries from its disk only for a member that lacks more than the leader keeps in memory.
#[test]
fn a_running_member_that_reads_a_damaged_entry_repairs_itself() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &kvd_tests::fault::steady())?;
    let leader = Caller::new(&cluster.endpoints())?.leader()?;
    let behind = (leader + 1) % 3;
    cluster.member(behind).kill()?;
    let caller = Caller::new(&cluster.endpoints()[leader..=leader])?;
    for _ in 0..13 {
        caller.put("k", noise(1 << 20))?;
    }
    // The leader may hold the first entries already, for its next attempt to send them.
    let mut segments = segments(cluster.members()[leader].data_dir())?;
    segments.retain(|path| path.metadata().is_ok_and(|file| file.len() > 1 << 20));
    flip(segments.into_iter().nth(3).context("few segments hold a value")?, 500_000, 3)?;
    cluster.member(behind).spawn()?;
    cluster.members()[leader].wait_log("the log is whole again")?;
    wait::ok("it accepts a write", || caller.put("after", "the repair"))?;
    Caller::new(&cluster.endpoints())?.ensure_same_hashes()
}

/// The log is not lost, so a repair would hide the mistake.
#[test]
fn a_forgotten_flag_and_an_unmounted_volume_are_refused() -> anyhow::Result<()> {
    let (mut cluster, _caller) = three()?;
    let data_dir = cluster.members()[0].data_dir().to_owned();
    let volume = data_dir.with_extension("wal");
    let without_flag = cluster.members()[0].arguments().to_vec();
    cluster.member(0).terminate()?;
    fs::rename(data_dir.join("member/wal"), &volume)?;
    cluster.member(0).arguments_mut().push(format!("--wal-dir={}", volume.display()));
    cluster.member(0).restart()?;
    cluster.member(0).terminate()?;
    fs::remove_dir_all(&volume)?;
    fs::create_dir(&volume)?;
    for arguments in [&without_flag[..], cluster.members()[0].arguments()] {
        let refusal = Refusal::of(Program::kvd()?.path(), arguments, None)?;
        refusal.ensure_says(&["is missing", "mount its volume", "--wal-dir", "member/FORMAT"])?;
    }
    // The operator declares the log lost.
    fs::copy(data_dir.join("member/FORMAT"), volume.join("FORMAT"))?;
    cluster.member(0).spawn()?;
    ensure_repaired(&cluster, 0)
}
