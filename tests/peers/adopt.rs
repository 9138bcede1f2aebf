//! kvd takes the place of etcd on every node of a cluster, and starts on directories that etcdutl has restored.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::{self, MemberAddRequest};
use kvd_cluster::Plan;
use kvd_kit::cluster::{Cluster, Member, Place, Program, memory_folder};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::http::ask;
use kvd_tests::snapshot::run;
use serde_json::Value;

const ADOPT: &str = "--adopt-etcd-data";
const FORCE: &str = "--force-new-cluster";

/// Starts a program with the flags of `old`, and then these.
fn start(program: &Program, old: &Member, flags: &[&str]) -> Result<Member> {
    let (name, data_dir) = (old.name().to_owned(), old.data_dir().to_owned());
    let (client_url, peer_url) = (old.client_url().to_owned(), old.peer_url().to_owned());
    let mut plan =
        Plan::new(programs::command(program.path()), name, data_dir, client_url, peer_url);
    plan.arguments = old.arguments().to_vec();
    plan.arguments.extend(flags.iter().map(ToString::to_string));
    plan.start()
}

fn kvd(old: &Member, flags: &[&str]) -> Result<Member> {
    start(&Program::kvd()?, old, flags)
}

fn caller(member: &Member) -> Result<Caller> {
    Caller::new(&[member.client_url().to_owned()])
}

/// Waits until the member serves, and checks the value of the key `k`.
fn ensure_serves(member: &Member, value: &str) -> Result<()> {
    member.wait_ready()?;
    let found = caller(member)?.get("k")?.context("the key is missing")?.value;
    ensure!(found == value.as_bytes(), "{} has {found:?} instead of {value}", member.name());
    Ok(())
}

fn ensure_refuses(mut member: Member, reason: &str) -> Result<()> {
    ensure!(!member.wait_end()?.success() && member.tail().contains(reason), "{}", member.tail());
    Ok(())
}

/// The cluster's id and its members.
fn members(member: &Member) -> Result<(u64, Vec<etcdserverpb::Member>)> {
    let mut list = caller(member)?.run(|client| async move { client.member_list().await })?;
    list.members.sort_by_key(|member| member.id);
    Ok((list.header.context("a header")?.cluster_id, list.members))
}

/// Whether a revision continues another one. A write whose outcome was unknown may have been repeated in between.
fn follows(later: i64, revision: i64) -> bool {
    (1..100).contains(&(later - revision))
}

fn go_back(member: &Member) -> Result<()> {
    let data = member.data_dir();
    fs::rename(data.join("member"), data.join("member.kvd"))?;
    Ok(fs::rename(data.join("member.etcd"), data.join("member"))?)
}

/// The leader stops first, so its log lacks the last write. It is also the first to get kvd, while the others still run.
#[test]
fn members_are_replaced_one_by_one_and_lose_no_write() -> Result<()> {
    let (folder, etcd) = (memory_folder()?, Program::etcd_of(Etcd::V3_7)?);
    let places = (0..3).map(|_| Place::new(folder.path().to_owned())).collect();
    let wal_dir = |name: &str| vec![format!("--wal-dir={}/{name}/wal", folder.path().display())];
    let mut old = Cluster::start_each(&etcd, places, wal_dir)?;
    let all = Caller::new(&old.endpoints())?;
    all.put("k", "before")?;
    let (first, listed) = (all.leader()?, members(&old.members()[0])?);
    let [second, third] = [1, 2].map(|next| (first + next) % 3);
    old.member(first).terminate()?;

    // Like kubeadm's first node, it lists only itself.
    let member = &old.members()[first];
    let itself = format!("--initial-cluster={}={}", member.name(), member.peer_url());
    let mut stale = kvd(member, &[ADOPT, &itself])?;
    stale.wait_log("etcd still runs at")?;
    let probe = |path| ask(stale.client_url(), "GET", path, "");
    let (alive, health) = (probe("/livez")?, probe("/health")?);
    ensure!(alive.status == 200 && health.status == 503, "{alive:?} {health:?}");
    ensure!(health.body.contains("etcd still runs at"), "{health:?}");
    let writer = caller(&old.members()[second])?;
    let revision = wait::ok("the others take a write", || writer.put("k", "acknowledged"))?;
    for at in [second, third] {
        old.member(at).kill()?;
    }
    stale.wait_log("no quorum of the old cluster")?;
    ensure!(stale.terminate()?.success() && !stale.data_dir().join("member.etcd").exists());
    stale.spawn()?;

    let mut newer = kvd(&old.members()[second], &[ADOPT])?;
    [&stale, &newer].into_iter().try_for_each(|member| ensure_serves(member, "acknowledged"))?;
    ensure!(members(&stale)? == listed, "{:?} instead of {listed:?}", members(&stale));
    let later = caller(&stale)?.put("k", "later")?;
    ensure!(follows(later, revision), "revision {later} after {revision}");

    // The flag stays, and a latecomer finds members that have restarted.
    stale.spawn()?;
    newer.spawn()?;
    let mut late = kvd(&old.members()[third], &[ADOPT])?;
    [&stale, &newer, &late].into_iter().try_for_each(|member| ensure_serves(member, "later"))?;
    Caller::new(&old.endpoints())?.ensure_same_hashes()?;

    // An etcd that is started by mistake changes nothing.
    late.kill()?;
    ensure_refuses(start(&etcd, &old.members()[third], &[])?, "snap")?;
    late.spawn()?;
    ensure_serves(&late, "later")
}

/// All get the same flags at the same moment. Then one goes back and tries again, and finally all go back.
#[test]
fn all_members_are_replaced_at_once_and_can_go_back() -> Result<()> {
    let folder = memory_folder()?;
    let mut old = Cluster::start_in(&Program::etcd()?, &vec![folder.path().to_owned(); 3], &[])?;
    let all = Caller::new(&old.endpoints())?;
    all.put("k", "etcd")?;
    (0..3).try_for_each(|at| old.member(at).kill())?;
    let mut new: Vec<Member> =
        old.members().iter().map(|old| kvd(old, &[ADOPT])).collect::<Result<_>>()?;
    new.iter().try_for_each(|member| ensure_serves(member, "etcd"))?;
    caller(&new[0])?.put("k", "kvd")?;
    new.iter().try_for_each(|member| ensure_serves(member, "kvd"))?;

    new[0].kill()?;
    go_back(&new[0])?;
    new[0].spawn()?;
    new[0].wait_log("knows this member by another data directory")?;

    new.iter_mut().try_for_each(Member::kill)?;
    new[1..].iter().try_for_each(go_back)?;
    (0..3).try_for_each(|at| old.member(at).spawn())?;
    old.members().iter().try_for_each(|member| ensure_serves(member, "etcd"))
}

/// The members make their own certificates, one has lost its disk, and a learner was added but never started.
#[test]
fn a_learner_stays_and_a_member_without_data_catches_up() -> Result<()> {
    let folder = memory_folder()?;
    let places: Vec<Place> = (0..3).map(|_| Place::new(folder.path().to_owned())).collect();
    let urls: Vec<String> =
        places.iter().map(|it| it.peer_url().replace("http", "https")).collect();
    let initial = format!("--initial-cluster=m0={},m1={},m2={}", urls[0], urls[1], urls[2]);
    let etcd = Program::etcd_of(Etcd::V3_6)?;
    let start = |(at, place): (usize, &Place)| {
        let (name, program) = (format!("m{at}"), programs::command(etcd.path()));
        let data_dir = place.folder.join(&name);
        let mut plan = Plan::new(program, name, data_dir, place.client_url(), urls[at].clone());
        let flags = [&initial, "--peer-auto-tls", "--strict-reconfig-check=false"];
        plan.arguments.extend(flags.map(str::to_owned));
        plan.start()
    };
    let mut old: Vec<Member> = places.iter().enumerate().map(start).collect::<Result<_>>()?;
    old.iter().try_for_each(Member::wait_ready)?;
    let peer_ur_ls = vec![Place::new(folder.path().to_owned()).peer_url()];
    let (request, all) = (MemberAddRequest { peer_ur_ls, is_learner: true }, caller(&old[0])?);
    all.run(|client| async move { client.member_add(request).await })?;
    all.put("k", "etcd")?;
    let listed = members(&old[0])?;
    old.iter().try_for_each(|member| ensure_serves(member, "etcd"))?;
    old[0].kill()?;

    let first = kvd(&old[0], &[ADOPT])?;
    first.wait_log("etcd still runs at")?;
    old.iter_mut().try_for_each(Member::kill)?;
    fs::remove_dir_all(old[2].data_dir())?;
    let empty = kvd(&old[2], &[ADOPT])?;
    empty.wait_log("this member has no data")?;
    let second = kvd(&old[1], &[ADOPT])?;
    [&first, &second, &empty].into_iter().try_for_each(|member| ensure_serves(member, "etcd"))?;
    ensure!(members(&empty)? == listed, "{:?} instead of {listed:?}", members(&empty));
    Ok(())
}

/// The report that a member shows to the others while it waits alone.
fn report(old: &Member) -> Result<Value> {
    let member = kvd(old, &[ADOPT])?;
    member.wait_log("no quorum of the old cluster")?;
    Ok(serde_json::from_str(&ask(member.peer_url(), "GET", "/kvd/peer/adoption", "")?.body)?)
}

/// The test plays a candidate that asks for votes and then crashes, because a real one wins within milliseconds.
#[test]
fn a_vote_survives_crashes_of_the_voter_and_the_candidate() -> Result<()> {
    let folder = memory_folder()?;
    let mut old = Cluster::start_in(&Program::etcd()?, &vec![folder.path().to_owned(); 2], &[])?;
    caller(&old.members()[0])?.put("k", "etcd")?;
    (0..2).try_for_each(|at| old.member(at).kill())?;
    let mut both: Vec<(&Member, Value)> =
        old.members().iter().map(|old| Ok((old, report(old)?))).collect::<Result<_>>()?;
    both.sort_by_key(|(_, report)| {
        let etcd = &report["Adopts"]["etcd"];
        [&etcd["last"]["term"], &etcd["last"]["index"], &etcd["id"]].map(Value::as_u64)
    });
    let [(voter, _), (candidate, report)] = &mut both[..] else { unreachable!("there are two") };
    report["Adopts"]["stage"] = "Stands".into();

    let port = TcpListener::bind(candidate.peer_url().trim_start_matches("http://"))?;
    port.set_nonblocking(true)?;
    let mut voter = kvd(voter, &[ADOPT])?;
    wait::until("the member has voted", || {
        if let Ok((mut asker, _)) = port.accept() {
            BufReader::new(&asker).lines().map_while(Result::ok).find(String::is_empty);
            // If the member has given up, it asks again.
            let _sent = write!(asker, "HTTP/1.1 200 OK\r\n\r\n{report}");
        }
        Ok(voter.tail().contains("voted for the log of member"))
    })?;
    drop(port);

    // As if it had crashed in the middle of the move. The takeover goes on without the flag.
    voter.kill()?;
    let data = voter.data_dir().to_owned();
    fs::create_dir(data.join("adopting"))?;
    fs::rename(data.join("member"), data.join("adopting/member"))?;
    voter.arguments_mut().retain(|flag| flag != ADOPT);
    voter.spawn()?;
    voter.wait_log("voted for the log of member")?;
    let candidate = kvd(candidate, &[ADOPT])?;
    [&voter, &candidate].into_iter().try_for_each(|member| ensure_serves(member, "etcd"))
}

#[test]
fn members_without_data_found_a_cluster_only_if_none_has_data() -> Result<()> {
    let folder = memory_folder()?;
    let mut old = Cluster::start_in(&Program::etcd()?, &vec![folder.path().to_owned(); 3], &[])?;
    (0..3).try_for_each(|at| old.member(at).kill())?;
    let [first, second, third] = old.members() else { unreachable!("there are three") };
    [first, second].into_iter().try_for_each(|member| fs::remove_dir_all(member.data_dir()))?;
    let mut empty = [kvd(first, &[ADOPT])?, kvd(second, &[ADOPT])?];
    empty.iter().try_for_each(|member| member.wait_log("an absent one may have etcd's"))?;
    let mut full = kvd(third, &[ADOPT])?;
    empty.iter().try_for_each(|member| member.wait_log("have not taken over etcd's yet"))?;

    // Like kubeadm's first node, it lists only itself.
    empty[0].arguments_mut().push(format!("--initial-cluster=m0={}", first.peer_url()));
    empty[0].spawn()?;
    empty[0].wait_log("members of a cluster call it")?;

    empty[0].arguments_mut().pop();
    full.kill()?;
    fs::remove_dir_all(third.data_dir())?;
    [&mut empty[0], &mut full].into_iter().try_for_each(Member::spawn)?;
    empty.iter().chain([&full]).try_for_each(Member::wait_ready)
}

/// Only the leader has the entry that removes the other member, so it needs that member's vote.
#[test]
fn a_removal_that_was_not_committed_is_completed() -> Result<()> {
    let folder = memory_folder()?;
    // The leader must stay one until it has taken the entry.
    let flags = ["--strict-reconfig-check=false", "--election-timeout=3000"].map(str::to_owned);
    let mut old = Cluster::start_in(&Program::etcd()?, &vec![folder.path().to_owned(); 2], &flags)?;
    let all = Caller::new(&old.endpoints())?;
    all.put("k", "etcd")?;
    let leader = all.leader()?;
    let id = all.status(&old.endpoints()[1 - leader])?.header.context("a header")?.member_id;
    old.member(1 - leader).kill()?;
    let words = ["--endpoints", &old.endpoints()[leader], "member", "remove", &format!("{id:x}")];
    let mut etcdctl = programs::command(Etcd::V3_5.program("etcdctl")?);
    ensure!(!etcdctl.args(words).arg("--command-timeout=2s").output()?.status.success());
    old.member(leader).kill()?;
    let _other = kvd(&old.members()[1 - leader], &[ADOPT])?;
    ensure_serves(&kvd(&old.members()[leader], &[ADOPT])?, "etcd")
}

#[test]
fn going_on_alone_takes_a_flag() -> Result<()> {
    let folder = memory_folder()?;
    let mut old = Cluster::start_in(&Program::etcd()?, &vec![folder.path().to_owned(); 3], &[])?;
    caller(&old.members()[0])?.put("k", "etcd")?;
    (0..3).try_for_each(|at| old.member(at).kill())?;
    ensure_refuses(kvd(&old.members()[0], &[])?, "stop etcd on all members")?;

    let mut other = kvd(&old.members()[1], &[ADOPT])?;
    other.wait_log("no quorum of the old cluster")?;
    ensure_refuses(kvd(&old.members()[0], &[ADOPT, FORCE])?, "start without the flag")?;
    other.kill()?;
    let mut alone = kvd(&old.members()[0], &[ADOPT, FORCE])?;
    ensure_serves(&alone, "etcd")?;
    ensure!(members(&alone)?.1.len() == 1, "{:?}", members(&alone));

    other.spawn()?;
    ensure_refuses(other, "not in the cluster any more")?;

    // While it is down, the others cannot know of it. They stop as soon as it is back.
    alone.kill()?;
    let mut others = [kvd(&old.members()[1], &[ADOPT])?, kvd(&old.members()[2], &[ADOPT])?];
    others.iter().try_for_each(Member::wait_ready)?;
    alone.spawn()?;
    others.iter_mut().try_for_each(|other| other.wait_end().map(|_status| ()))?;
    ensure_serves(&alone, "etcd")
}

/// Replaces the member's data directory by one that etcdutl restores.
fn restore(release: Etcd, file: &Path, member: &Member) -> Result<()> {
    fs::remove_dir_all(member.data_dir())?;
    let flags = ["--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls="];
    let given = member.arguments().iter().map(String::as_str);
    let mut words = vec!["snapshot", "restore", file.to_str().context("text")?];
    words.extend(given.filter(|given| flags.iter().any(|flag| given.starts_with(flag))));
    words.extend(["--bump-revision=1000", "--mark-compacted"]);
    run(&release.program("etcdutl")?, &words).map(|_printed| ())
}

#[test]
fn three_directories_of_etcdutl_form_one_cluster() -> Result<()> {
    let folder = memory_folder()?;
    let mut cluster = Cluster::start_in(&Program::kvd()?, &vec![folder.path().to_owned(); 3], &[])?;
    let save = |value: &str| -> Result<_> {
        let (member, file) = (&cluster.members()[0], folder.path().join(value));
        let revision = caller(member)?.put("k", value)?;
        let words = ["--endpoints", member.client_url(), "snapshot", "save"];
        run(
            &Etcd::V3_7.program("etcdctl")?,
            &[&words[..], &[file.to_str().context("text")?]].concat(),
        )?;
        Ok((file, revision))
    };
    let ((right, revision), (wrong, _)) = (save("right")?, save("wrong")?);
    for (at, release, file, reason) in [
        (0, Etcd::V3_5, &right, "runs kvd, and knows this member by another data directory"),
        (1, Etcd::V3_6, &wrong, "runs kvd, and knows this member by another data directory"),
        (2, Etcd::V3_7, &right, "took over etcd's data"),
    ] {
        cluster.member(at).kill()?;
        restore(release, file, &cluster.members()[at])?;
        cluster.member(at).spawn()?;
        cluster.members()[at].wait_log(reason)?;
    }
    cluster.members()[1].wait_log("has other data than this one")?;
    ensure_serves(&cluster.members()[0], "right")?;
    let later = caller(&cluster.members()[0])?.put("k", "later")?;
    ensure!(follows(later, revision + 1000), "revision {later} after {revision}");

    cluster.member(1).kill()?;
    restore(Etcd::V3_6, &right, &cluster.members()[1])?;
    cluster.member(1).spawn()?;
    cluster.members().iter().try_for_each(|member| ensure_serves(member, "later"))?;
    Caller::new(&cluster.endpoints())?.ensure_same_hashes()
}

#[test]
fn a_restored_directory_needs_the_flag_only_after_etcd_ran_on_it() -> Result<()> {
    let folder = memory_folder()?;
    let mut old = Cluster::start_in(&Program::etcd()?, &[folder.path().to_owned()], &[])?;
    caller(&old.members()[0])?.put("k", "saved")?;
    let file = folder.path().join("saved.db");
    let words = ["--endpoints", &old.endpoints()[0], "snapshot", "save"];
    run(
        &Etcd::V3_7.program("etcdctl")?,
        &[&words[..], &[file.to_str().context("text")?]].concat(),
    )?;
    old.member(0).kill()?;
    restore(Etcd::V3_5, &file, &old.members()[0])?;
    let mut new = kvd(&old.members()[0], &[])?;
    ensure_serves(&new, "saved")?;

    new.kill()?;
    go_back(&new)?;
    old.member(0).restart()?;
    old.member(0).kill()?;
    new.spawn()?;
    ensure_refuses(new, ADOPT)
}
