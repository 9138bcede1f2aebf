//! Limits that the free bytes of a volume do not show, and the room of a state that was set aside.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_client::{Op, Txn};
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::{programs, wait};
use kvd_tests::auth::kvctl;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, metric};
use kvd_tests::fault::refusal::Refusal;
use kvd_tests::values::{noise, state_dir};

const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];

fn run(line: &str, folder: &Path) -> Result<()> {
    let output = programs::command("sh").args(["-c", line]).current_dir(folder).output()?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(())
}

/// Writes 150 KB.
fn put_batch(caller: &Caller, batch: usize) -> Result<()> {
    let puts = (0..100).map(|at| Op::put(format!("k/{batch}/{at}"), noise(1500)));
    Ok(caller
        .run(async |client| client.commit(puts.fold(Txn::new(), Txn::then)).await)
        .map(drop)?)
}

fn health_says(cluster: &Cluster, text: &str) -> Result<()> {
    let health = || kvd_tests::http::ask(&cluster.endpoints()[0], "GET", "/health", "");
    wait::until(text, || Ok(health()?.body.contains(text)))
}

fn delete_and_compact(caller: &Caller) -> Result<()> {
    caller.run(async |client| {
        client.delete_prefix("k/").await?;
        let revision = client.commit(Txn::new()).await?.revision;
        let request =
            kvd_client::proto::etcdserverpb::CompactionRequest { revision, physical: false };
        Ok(client.compact(request).await.map(drop)?)
    })
}

#[test]
fn a_quota_of_btrfs_is_no_dead_end() -> Result<()> {
    in_private_mounts(&[Kind::Btrfs.maker()], || {
        let disk = LoopDisk::new(Kind::Btrfs, 6 << 30)?;
        run(
            "btrfs subvolume create own && btrfs quota enable . && btrfs qgroup limit 48M own",
            disk.path(),
        )?;
        let mut cluster = Cluster::start_in(&Program::kvd()?, &[disk.path().join("own")], &[])?;
        let caller = Caller::new(&cluster.endpoints())?;
        let fill = |cluster: &Cluster| {
            let written = (0..1000).take_while(|batch| put_batch(&caller, *batch).is_ok()).count();
            ensure!((50..1000).contains(&written), "{written} batches were written");
            cluster.members()[0].wait_log("a quota of the file system")
        };
        fill(&cluster)?;
        cluster.member(0).restart()?;
        wait::ok("it deletes", || delete_and_compact(&caller))?;
        caller
            .run(async |client| client.defragment(&cluster.endpoints()[0]).await)
            .with_context(|| cluster.members()[0].tail())?;
        wait::ok("it takes writes", || put_batch(&caller, 0))?;
        fill(&cluster)?;
        run("btrfs qgroup limit none own", disk.path())?;
        (1000..1200)
            .try_for_each(|batch| wait::ok("it uses the new room", || put_batch(&caller, batch)))
    })
}

#[test]
fn a_member_without_inodes_says_so_and_deletes() -> Result<()> {
    in_private_mounts(&[], || {
        let folder = tempfile::tempdir()?;
        run("mkdir d && mount -t tmpfs -o nr_inodes=200 none d", folder.path())?;
        let mut cluster = Cluster::start_in(
            &Program::kvd()?,
            &[folder.path().join("d")],
            &SHORT_LOG.map(str::to_owned),
        )?;
        let caller = Caller::new(&cluster.endpoints())?;
        (0..25).try_for_each(|batch| put_batch(&caller, batch))?;
        run("mkdir d/other && cd d/other && ! touch $(seq 200)", folder.path())?;
        health_says(&cluster, "no free inodes")?;
        (0..30).try_for_each(|at| {
            caller.raw_delete(&cluster.endpoints()[0], &format!("k/0/{at}")).map(drop)
        })?;
        delete_and_compact(&caller)?;
        run("rm -r d/other", folder.path())?;
        wait::ok("it takes writes", || put_batch(&caller, 0))?;
        forget_log(&cluster.endpoints()[0])?;
        cluster.member(0).terminate()?;
        run("cd d && ! touch $(seq 200)", folder.path())?;
        Refusal::of(&programs::kvd()?, cluster.member(0).arguments(), None)?
            .ensure_says(&["the file system has no free inodes"])?;
        run("umount --lazy d", folder.path())
    })
}

#[test]
fn a_member_without_descriptors_says_so_and_deletes() -> Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &SHORT_LOG.map(str::to_owned))?;
    let (caller, member) = (Caller::new(&cluster.endpoints())?, &cluster.members()[0]);
    (0..25).try_for_each(|batch| put_batch(&caller, batch))?;
    let limit = |files: u32| {
        run(&format!("prlimit --pid {} --nofile={files}:", member.pid()), Path::new("/"))
    };
    limit(3)?;
    member.wait_log("no file descriptors are left")?;
    delete_and_compact(&caller)?;
    member.wait_log("waiting for a file descriptor")?;
    limit(1024)?;
    wait::ok("it takes writes", || put_batch(&caller, 0))?;
    forget_log(member.client_url())
}

#[test]
fn a_long_log_needs_few_descriptors() -> Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let (caller, member) = (Caller::new(&cluster.endpoints())?, cluster.member(0));
    for _start in 0..2 {
        let mut limited = programs::command("prlimit");
        limited.arg("--nofile=128").arg(programs::kvd()?);
        member.set_program(limited);
        member.restart()?;
        (0..200).try_for_each(|batch| put_batch(&caller, batch))?;
        let open = fs::read_dir(format!("/proc/{}/fd", member.pid()))?.count();
        ensure!(open < 64, "{open} files are open");
    }
    Ok(())
}

#[test]
fn a_replaced_state_stays_until_its_room_is_needed() -> Result<()> {
    in_private_mounts(&[Kind::Ext4.maker()], || {
        let (disk, others) = (LoopDisk::new(Kind::Ext4, 128 << 20)?, memory_folder()?);
        let folders = [disk.path(), others.path(), others.path()].map(Path::to_owned);
        let mut cluster =
            Cluster::start_in(&Program::kvd()?, &folders, &SHORT_LOG.map(str::to_owned))?;
        let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
        (0..100).try_for_each(|batch| put_batch(&caller, batch))?;
        forget_log(&endpoints[0])?;
        cluster.member(0).terminate()?;
        let state = state_dir(cluster.member(0).data_dir())?;
        ["db", "mirror"].iter().try_for_each(|name| fs::remove_file(state.join(name)))?;
        cluster.member(0).restart()?;
        wait::until("doctor names it", || {
            Ok(kvctl(&endpoints, "doctor")?.1.contains("it has replaced"))
        })?;
        let _filler = disk.leave(4 << 20)?;
        wait::until("it goes", || Ok(metric(&endpoints[0], "kvd_damage_aside_bytes")? == Some(0)))?;
        ensure!(!state.with_extension("broken-1").exists());
        health_says(&cluster, "true")
    })
}
