//! The released programs on data directories that this kvd has used: each either reads a directory whole, or refuses it
//! by its format and changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::{CompactionRequest, MemberAddRequest};
use kvd_client::{Op, Txn};
use kvd_kit::cluster::{Cluster, Member, Program, memory_folder};
use kvd_kit::programs::Etcd;
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::forget_log;
use kvd_tests::fault::refusal::Refusal;
use kvd_tests::snapshot::{restore, run};
use kvd_tests::values::{noise, object, state_dir, value_files};

use super::upgrade::install;

/// The releases that know only the first format.
const RELEASES: [&str; 2] = ["df77319", "a91b04f"];

/// Flags with which members purge their logs soon.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];

fn released(commit: &str) -> Result<PathBuf> {
    programs::installed(&format!("released/{commit}/kvd"))
}

fn kvctl(member: &Member, words: &[&str]) -> Result<String> {
    let first = ["--endpoints", member.client_url(), "--command-timeout=60s"];
    run(&programs::kvctl()?, &[&first, words].concat())
}

fn format(data_dir: &Path) -> Result<String> {
    let text = fs::read_to_string(data_dir.join("member/FORMAT"))?;
    Ok(text.lines().nth(1).context("FORMAT has a second line")?.to_owned())
}

fn ensure_refused(member: &mut Member) -> Result<()> {
    member.kill()?;
    for commit in RELEASES {
        Refusal::of(&released(commit)?, member.arguments(), None)?.ensure_says(&["format 2"])?;
    }
    Ok(())
}

#[test]
fn the_way_back_is_open_until_the_log_has_a_new_kind_of_entry() -> Result<()> {
    let folder = memory_folder()?;
    let installed = folder.path().join("kvd");
    install(&programs::kvd()?, &installed)?;
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 1, &[])?;
    let member = cluster.member(0);
    kvctl(member, &["put", "k", "v"])?;
    kvctl(member, &["lease", "grant", "600"])?;
    let [first, second] = RELEASES.map(released);
    for program in [released("e0150d2")?, released("f25e249")?, first?, second?, programs::kvd()?] {
        member.terminate()?;
        install(&program, &installed)?;
        member.restart()?;
        ensure!(kvctl(member, &["get", "k"])? == "k\nv\n");
    }
    // Such a transaction carries a limit on its work.
    let long = (0..20).fold(Txn::new(), |txn, key| txn.then(Op::put(format!("k{key}"), "v")));
    let caller = Caller::new(&[member.client_url().to_owned()])?;
    caller.run(async |client| client.commit(long).await)?;
    ensure_refused(member)
}

#[test]
fn users_change_the_format_however_they_arrive() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &SHORT_LOG.map(str::to_owned))?;
    let folder = memory_folder()?;
    let restored = |member: &Member, name: &str| {
        let (file, to) = (folder.path().join(format!("{name}.db")), folder.path().join(name));
        kvctl(member, &["snapshot", "save", &file.display().to_string()])?;
        restore(&programs::kvctl()?, &file, &to, &[])?;
        format(&to.join("m0"))
    };
    ensure!(restored(cluster.member(0), "before")? == "format 1");
    kvctl(cluster.member(0), &["role", "add", "reader"])?;
    ensure!(format(cluster.member(0).data_dir())? == "format 2");
    ensure!(restored(cluster.member(0), "after")? == "format 2");

    // The new member gets the role only with a snapshot.
    forget_log(cluster.member(0).client_url())?;
    let place = cluster.place()?;
    let new = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: true };
    Caller::new(&cluster.endpoints())?.run(async |client| client.member_add(new).await)?;
    let at = cluster.join(&place, &[0], &[])?;
    cluster.member(at).wait_log("snapshot installed")?;
    (0..=at).try_for_each(|at| ensure_refused(cluster.member(at)))
}

/// a91b04f stores users under the first format, in its log or in its checkpoint. df77319 sets such a checkpoint aside.
#[test]
fn users_of_a91b04f_change_the_format_even_after_df77319_ran() -> Result<()> {
    for (count, has_checkpoint) in [(1, false), (1, true), (3, true)] {
        let folder = memory_folder()?;
        let installed = folder.path().join("kvd");
        install(&released("a91b04f")?, &installed)?;
        let flags = if has_checkpoint { SHORT_LOG.map(str::to_owned).to_vec() } else { Vec::new() };
        let mut cluster =
            Cluster::start_in_memory(&Program::Kvd(installed.clone()), count, &flags)?;
        wait::ok("there is a role", || {
            let _may_exist = kvctl(cluster.member(0), &["role", "add", "reader"]);
            kvctl(cluster.member(0), &["role", "get", "reader"])
        })?;
        if has_checkpoint {
            cluster.endpoints().iter().try_for_each(|endpoint| forget_log(endpoint))?;
        }
        Caller::new(&cluster.endpoints())?.put("last", "write")?;
        (0..count).try_for_each(|at| cluster.member(at).kill())?;
        install(&released("df77319")?, &installed)?;
        for at in (0..count).filter(|_| has_checkpoint) {
            cluster.member(at).spawn()?;
            cluster.member(at).wait_log("no usable checkpoint")?;
            cluster.member(at).kill()?;
        }
        install(&programs::kvd()?, &installed)?;
        (0..count).try_for_each(|at| cluster.member(at).spawn())?;
        for member in cluster.members() {
            member.wait_ready()?;
            ensure!(kvctl(member, &["role", "list"])? == "reader\n");
            ensure!(kvctl(member, &["get", "last"])? == "last\nwrite\n");
        }
        (0..count).try_for_each(|at| ensure_refused(cluster.member(at)))?;
    }
    Ok(())
}

#[test]
fn quotas_change_the_format() -> Result<()> {
    let folder = memory_folder()?;
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    // Every release that may run beside this one knows quotas, so a member may be down.
    cluster.member(2).terminate()?;
    kvctl(cluster.member(0), &["quota", "set", "k", "--keys=1"])?;
    cluster.member(2).restart()?;
    kvctl(cluster.member(2), &["put", "k", "v"])?;

    // etcd ignores the quota in a snapshot.
    let file = folder.path().join("snapshot.db");
    kvctl(cluster.member(2), &["snapshot", "save", &file.display().to_string()])?;
    let place = restore(&Etcd::V3_5.program("etcdctl")?, &file, &folder.path().join("etcd"), &[])?;
    let etcd = Cluster::start_at(&Program::etcd_of(Etcd::V3_5)?, vec![place], &[])?;
    kvctl(&etcd.members()[0], &["put", "k2", "v"])?;
    ensure!(kvctl(&etcd.members()[0], &["get", "k"])? == "k\nv\n");

    let member = cluster.member(2);
    member.kill()?;
    RELEASES.into_iter().try_for_each(|commit| {
        Refusal::of(&released(commit)?, member.arguments(), None)?.ensure_says(&["format 3"])
    })
}

#[test]
fn shards_are_converted_once_all_members_are_upgraded() -> Result<()> {
    let (old, new) = (released("e0150d2")?, programs::kvd()?);
    let mut cluster =
        Cluster::start_in_memory(&Program::Kvd(old.clone()), 3, &SHORT_LOG.map(str::to_owned))?;
    let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    // Overwrites every so many keys, and compacts.
    let write = |step| {
        let mut revision = caller.put("large", object(step as u64))?;
        for batch in 0..120 {
            let puts =
                (0..120).step_by(step).map(|at| Op::put(format!("{batch}/{at}"), noise(1900)));
            revision =
                caller.run(async |it| it.commit(puts.fold(Txn::new(), Txn::then)).await)?.revision;
        }
        caller.run(async |it| it.compact(CompactionRequest { revision, physical: true }).await)?;
        forget_log(&endpoints[0])?;
        caller.ensure_same_hashes()
    };
    let restart = |member: &mut Member, program: &Path| {
        member.set_program(programs::command(program));
        member.restart()?;
        ensure!(!member.log().iter().any(|it| it.contains("set aside")), "{}", member.tail());
        Ok(())
    };
    let data_dir = cluster.member(0).data_dir().to_owned();
    let has_shards = || anyhow::Ok(fs::read_dir(state_dir(&data_dir)?.join("shards"))?.count() > 0);
    write(1)?;
    for (program, step) in [(&new, 17), (&old, 59), (&new, 61)] {
        restart(cluster.member(0), program)?;
        write(step)?;
        ensure!(has_shards()? && format(&data_dir)? == "format 5");
    }
    (1..3).try_for_each(|member| restart(cluster.member(member), &new))?;
    // Each kill comes just after the conversion has begun another file.
    for _ in 0..3 {
        let before = value_files(&data_dir)?;
        wait::until("it converts", || Ok(value_files(&data_dir)? != before || !has_shards()?))?;
        restart(cluster.member(0), &new)?;
    }
    wait::until("the shards are gone", || Ok(!has_shards()?))?;
    write(60)?;
    cluster.member(0).terminate()?;
    Refusal::of(&old, cluster.member(0).arguments(), None)?.ensure_says(&["format 6"])
}

#[test]
fn a_downgrade_that_has_begun_can_finish() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &SHORT_LOG.map(str::to_owned))?;
    let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    for member in cluster.members() {
        let heard = || member.log().iter().filter(|it| it.contains("established TCP")).count();
        wait::until("it has heard both others", || Ok(heard() >= 2))?;
    }
    for at in 0..3 {
        cluster.member(at).set_program(programs::command(released("e0150d2")?));
        cluster.member(at).restart()?;
        cluster.members()[at + 1..].iter().try_for_each(|it| it.wait_log("has gone back"))?;
        // Among upgraded members, these would begin the newest format.
        for batch in 0..20 {
            let puts = (0..100).map(|key| Op::put(format!("k/{batch}/{key}"), noise(1000)));
            caller.run(async |it| it.commit(puts.fold(Txn::new(), Txn::then)).await)?;
        }
        caller.put("large", object(at as u64))?;
        endpoints.iter().try_for_each(|endpoint| forget_log(endpoint))?;
        ensure!(kvctl(cluster.member(at), &["del", "k/", "--prefix", "--yes"])? == "2000\n");
    }
    caller.ensure_same_hashes()
}
