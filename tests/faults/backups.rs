//! Backups that a cluster writes by itself, on its bad days. The simulator covers the store's faults and the clocks.
//!
//! An orderly stop writes the journal at once, so most tests use one instead of waiting for its interval.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::{programs, wait};
use kvd_tests::backups::Backups;
use kvd_tests::fault::bulk::fill;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, metric, write_until};
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// By how much the date of a write may be late on a busy machine.
const DATING: Duration = Duration::from_secs(3);

/// One member that has stored its first snapshot.
fn start(backups: &Backups, flags: &[&str]) -> Result<(Cluster, Caller)> {
    let before = backups.list()?.len();
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &backups.member_flags(flags))?;
    backups.wait_for(before + 1)?;
    let caller = Caller::new(&cluster.endpoints())?;
    Ok((cluster, caller))
}

/// Stops the only member, starts it again, and waits for its snapshot.
fn restart(cluster: &mut Cluster, backups: &Backups) -> Result<()> {
    cluster.member(0).terminate()?;
    let before = backups.list()?.len();
    cluster.member(0).restart()?;
    backups.wait_for(before + 1)
}

#[expect(clippy::disallowed_methods, reason = "backups are found by the time of day")]
fn at_now() -> String {
    format!("--at={}", humantime::format_rfc3339_millis(SystemTime::now()))
}

/// Puts a file in the place of the location, or the location back. It is one step, because a member may be writing.
fn swap_location(backups: &Backups) -> Result<()> {
    let [location, other] = ["backups", "away"].map(|name| backups.directory.path().join(name));
    if !other.exists() {
        fs::write(&other, "not a directory")?;
    }
    Ok(renameat_with(CWD, location, CWD, other, RenameFlags::EXCHANGE)?)
}

/// A member counts a gap at once, but until its next snapshot is stored, the backup just ends there.
fn wait_for_gap(backups: &Backups) -> Result<()> {
    wait::until("the backup goes on after one gap", || {
        Ok(backups.list()?.iter().filter(|span| span["gap_until"].is_string()).count() == 1)
    })
}

fn doctor(cluster: &Cluster) -> Result<String> {
    let mut kvctl = programs::command(programs::kvctl()?);
    let output = kvctl.args(["doctor", "--endpoints", &cluster.endpoints().join(",")]).output()?;
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn the_last_writes_of_a_killed_leader_come_back() -> Result<()> {
    let mut backups = Backups::new()?;
    let key = backups.directory.path().join("key");
    fs::write(&key, "5e".repeat(32))?;
    backups.flags = vec![format!("--backup-key-file={}", key.display())];
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &backups.member_flags(&[]))?;
    let caller = Caller::new(&cluster.endpoints())?;
    backups.wait_for(1)?;
    caller.run(|client| async move { client.lease_grant(3600, 77).await })?;
    let good = caller.put("key", "good")?;
    wait::let_pass(DATING);
    let then = at_now();
    let mistake = caller.put("key", "mistake")?;
    let leader = caller.leader()?;
    cluster.member(leader).kill()?;

    let restored = wait::ok("the new leader continues the journal", || backups.restore(&[&then]))?;
    ensure!(restored.value("key")?.as_deref() == Some("good"));
    ensure!(restored.said.contains(&format!("Reached revision {good} at ")), "{}", restored.said);
    let restored =
        wait::ok("it has the last write", || backups.restore(&[&format!("--at={mistake}")]))?;
    let (original, copy) =
        (cluster.endpoints().remove((leader + 1) % 3), restored.cluster.endpoints());
    let hash = |endpoint: String| -> Result<u32> {
        let caller = Caller::new(std::slice::from_ref(&endpoint))?;
        ensure!(caller.get("key")?.is_some());
        ensure!(caller.run(|client| async move { client.lease_leases().await })?.leases.len() == 1);
        Ok(caller.run(|client| async move { client.hash_kv(&endpoint, mistake).await })?.hash)
    };
    ensure!(hash(original)? == hash(copy[0].clone())?);

    let refusal = backups.refusal(&["--at=999"])?;
    ensure!(refusal.contains("the backup ends at revision 3"), "{refusal}");
    let refusal = backups.refusal(&["--at=2999-01-01T00:00:00Z"])?;
    ensure!(refusal.contains("has revisions from 1 to 3"), "{refusal}");
    fs::write(&key, "5f".repeat(32))?;
    let refusal = backups.refusal(&[])?;
    ensure!(refusal.contains("encrypted with another key"), "{refusal}");
    Ok(())
}

#[test]
fn a_damaged_file_is_avoided_or_refused() -> Result<()> {
    let backups = Backups::new()?;
    let (mut cluster, caller) = start(&backups, &[])?;
    // More than one chunk of an upload, in the journal and in the second snapshot.
    fill(&caller, "large/", 9, 1_000_000)?;
    let first = format!("--at={}", caller.put("key", "value-one")?);
    caller.put("key", "value-two")?;
    restart(&mut cluster, &backups)?;
    wait::until("it is checked", || Ok(backups.files("checked")?.len() == 2))?;
    caller.put("key", "value-three")?;
    cluster.member(0).terminate()?;
    let verify = || -> Result<(bool, String)> {
        let verified = backups.kvctl("verify", &[])?;
        Ok((verified.status.success(), String::from_utf8(verified.stdout)?))
    };
    let (is_whole, said) = verify()?;
    ensure!(is_whole && said.matches("recorded hashes match").count() == 2, "{said}");

    let newest = backups.files("snapshot.db")?.pop().context("a snapshot")?;
    let mut content = fs::read(&newest)?;
    content[100_000] ^= 1;
    fs::write(&newest, content)?;
    let restored = backups.restore(&[])?;
    ensure!(restored.value("key")?.as_deref() == Some("value-three"));
    ensure!(restored.said.contains("snapshot.db: its SHA-256"), "{}", restored.said);
    ensure!(!verify()?.0, "verify accepts a damaged snapshot");

    let part = backups.files(".log")?.remove(0);
    let whole = fs::read(&part)?;
    fs::write(&part, &whole[..whole.len() - 1])?;
    let refusal = backups.refusal(&[&first])?;
    ensure!(refusal.contains("has a gap") && refusal.contains("was damaged"), "{refusal}");
    fs::remove_file(part)?;
    let refusal = backups.refusal(&[])?;
    ensure!(refusal.contains("the journal has a gap after revision 1"), "{refusal}");
    ensure!(backups.list()?[0]["gap_until"].is_string());
    Ok(())
}

#[test]
fn an_empty_start_neither_hides_nor_deletes_the_backup() -> Result<()> {
    let backups = Backups::new()?;
    let (mut cluster, caller) = start(&backups, &["--backup-every=10s", "--backup-keep=1s"])?;
    let precious = format!("--at={}", caller.put("key", "precious")?);
    cluster.member(0).terminate()?;
    let (original, listed) = (backups.files("")?, backups.list()?);
    fs::remove_dir_all(cluster.member(0).data_dir())?;
    cluster.member(0).restart()?;
    backups.wait_for(listed.len() + 1)?;
    let mut own = backups.files("snapshot.db")?;
    own.retain(|file| !original.contains(file));
    wait::until("it deletes its own first snapshot", || Ok(!own.iter().any(|file| file.exists())))?;
    ensure!(original.iter().all(|file| file.exists()), "it deleted a file of the lost cluster");

    ensure!(backups.restore(&[&precious])?.value("key")?.as_deref() == Some("precious"));
    let (refusal, history) = (backups.refusal(&[])?, listed[0]["history"].as_str().context("id")?);
    ensure!(
        refusal.contains("2 histories could be meant") && refusal.contains(history),
        "{refusal}"
    );
    ensure!(backups.restore(&["--history", history])?.value("key")?.is_some());
    Ok(())
}

#[test]
fn an_outage_is_reported_and_leaves_no_gap_while_the_log_reaches() -> Result<()> {
    let backups = Backups::new()?;
    let (mut cluster, caller) =
        start(&backups, &["--snapshot-count=5", "--snapshot-catchup-entries=2"])?;
    let endpoint = cluster.endpoints().remove(0);
    cluster.member(0).terminate()?;
    let unfinished = backups.files("snapshot.db")?.remove(0).with_file_name("snapshot.db#1f");
    fs::write(&unfinished, "the beginning")?;
    swap_location(&backups)?;
    cluster.member(0).restart()?;
    let during = format!("--at={}", caller.put("key", "during the outage")?);
    (0..100).try_for_each(|_| caller.put("later", "a little").map(drop))?;
    wait::until("doctor tells", || {
        Ok(doctor(&cluster)?.contains("the journal of the backup fails"))
    })?;
    cluster.member(0).kill()?;
    swap_location(&backups)?;
    cluster.member(0).restart()?;
    wait::ok("the journal goes on", || backups.restore(&[&during]))?;
    wait::until("the interrupted upload is deleted", || Ok(!unfinished.exists()))?;
    wait::ok("doctor is content", || {
        let findings = doctor(&cluster)?;
        ensure!(!findings.contains("backup"), "{findings}");
        Ok(())
    })?;

    // Without the flag, the member keeps no log for the backup.
    cluster.member(0).terminate()?;
    let flags = cluster.member(0).arguments().to_vec();
    cluster.member(0).arguments_mut().retain(|flag| !flag.starts_with("--backup-to"));
    cluster.member(0).restart()?;
    let lost = format!("--at={}", caller.put("key", "in the gap")?);
    forget_log(&endpoint)?;
    *cluster.member(0).arguments_mut() = flags;
    restart(&mut cluster, &backups)?;
    wait::until("the metrics show the gap", || {
        Ok(metric(&endpoint, "kvd_backup_gaps")? == Some(1))
    })?;
    wait::until("doctor tells", || Ok(doctor(&cluster)?.contains("the backup has gaps (1)")))?;
    wait_for_gap(&backups)?;
    ensure!(backups.refusal(&[&lost])?.contains("the journal has a gap"));
    ensure!(backups.restore(&[])?.value("key")?.as_deref() == Some("in the gap"));
    Ok(())
}

#[test]
fn a_leader_that_has_just_received_a_snapshot_leaves_no_gap() -> Result<()> {
    let backups = Backups::new()?;
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=2", "--election-timeout=5000"];
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &backups.member_flags(&flags))?;
    let (urls, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    backups.wait_for(1)?;
    let old = caller.leader()?;
    let new = (old + 1) % 3;
    let id = caller.status(&urls[new])?.header.context("a header")?.member_id;
    cluster.member(new).kill()?;
    let writer = Caller::new(&urls[old..=old])?;
    let before = format!("--at={}", writer.put("key", "before")?);
    forget_log(&urls[old])?;

    // The journal stands still, as it does between two of its parts.
    swap_location(&backups)?;
    let unstored = format!("--at={}", writer.put("key", "in other logs")?);
    writer.put("key", "after")?;
    write_until(&urls[old], "kvd_checkpoint_index")?;
    cluster.member(new).restart()?;
    wait::until("the restarted member leads", || {
        let mut kvctl = programs::command(programs::kvctl()?);
        kvctl.args(["move-leader", &format!("{id:x}"), "--endpoints", &urls.join(",")]).output()?;
        Ok(caller.leader()? == new)
    })?;
    cluster.member(old).kill()?;
    swap_location(&backups)?;
    let restored = wait::ok("the journal goes on", || backups.restore(&[&unstored]))?;
    ensure!(restored.value("key")?.as_deref() == Some("in other logs"));
    ensure!(backups.restore(&[&before])?.value("key")?.as_deref() == Some("before"));
    ensure!(metric(&urls[new], "kvd_backup_gaps")? == Some(0));
    Ok(())
}

#[test]
fn a_copy_that_goes_on_alone_begins_another_history() -> Result<()> {
    let backups = Backups::new()?;
    let (mut cluster, caller) = start(&backups, &[])?;
    caller.put("key", "production")?;
    cluster.member(0).arguments_mut().push("--force-new-cluster".to_owned());
    restart(&mut cluster, &backups)?;
    // The flag is ignored now, so the second history goes on.
    restart(&mut cluster, &backups)?;
    let refusal = backups.refusal(&[])?;
    ensure!(refusal.contains("2 histories could be meant"), "{refusal}");
    Ok(())
}
