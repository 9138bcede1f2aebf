//! Quotas of prefixes and users, as an operator sets them with kvctl.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::{programs, wait};
use kvd_tests::auth::{guarded, kvctl, run_all};
use kvd_tests::backups::Backups;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, metric};
use kvd_tests::snapshot::restore;
use serde_json::Value;
use tonic::Code;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn works(endpoints: &[String], arguments: &str) -> Result<String> {
    let (succeeded, text) = kvctl(endpoints, arguments)?;
    ensure!(succeeded, "{arguments}: {text}");
    Ok(text)
}

fn ensure_refused(endpoints: &[String], arguments: &str, error: &str) -> Result<()> {
    let (succeeded, text) = kvctl(endpoints, arguments)?;
    ensure!(!succeeded && text.contains(error), "{arguments}: {text}");
    Ok(())
}

/// The limits and the exact usage.
fn quotas(endpoints: &[String], login: &str) -> Result<Value> {
    let listed = works(endpoints, &format!("{login}quota list -o json"))?;
    Ok(serde_json::from_str::<Value>(&listed)?["quotas"].take())
}

#[test]
fn a_full_prefix_refuses_only_its_own_puts_and_frees_itself() -> Result<()> {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"].map(str::to_owned);
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &flags)?;
    let (all, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    caller.put("/events/old", vec![0; 1000])?;
    works(&all, "quota set /events/ --bytes 10kB")?;
    cluster.member(2).kill()?;
    for _ in 0..8 {
        caller.put("/events/new", vec![0; 1000])?;
    }
    let refused = wait::some("the member answers", || {
        let refused = caller.raw_put(&all[0], "/events/new", vec![0; 1000]).err();
        Ok(Some(refused.context("ten values went in")?).filter(|it| it.message() == NO_SPACE))
    })?;
    ensure!(refused.code() == Code::ResourceExhausted, "{refused}");

    let before = caller.status(&all[0])?.raft_index;
    for _ in 0..30 {
        ensure!(caller.raw_put(&all[0], "/events/new", vec![0; 1000]).is_err());
    }
    let status = caller.status(&all[0])?;
    ensure!(status.raft_index < before + 10, "refused writes reached the log");
    ensure!(status.errors.is_empty(), "{:?}", status.errors);
    let series = r#"kvd_quota_refused_total{scope="prefix",name="/events/",reason="full"}"#;
    ensure!(metric(&all[0], series)? > Some(1));
    let series = r#"kvd_quota_used{scope="prefix",name="/events/",resource="keys"}"#;
    ensure!(metric(&all[0], series)? == Some(2));
    let (_, findings) = kvctl(&all[..2], "doctor")?;
    ensure!(
        findings.contains("quota for prefix /events/ has used 91 % of its bytes"),
        "{findings}"
    );

    // One member comes from its checkpoint, and one from a snapshot.
    let full = quotas(&all[..1], "")?;
    all[..2].iter().try_for_each(|endpoint| forget_log(endpoint))?;
    cluster.member(2).restart()?;
    cluster.member(2).wait_log("snapshot installed")?;
    cluster.member(1).kill()?;
    cluster.member(1).restart()?;
    for member in all.chunks(1) {
        ensure!(quotas(member, "")? == full);
    }

    works(&all, "del /events/new")?;
    let revision = caller.put("/pods/p", "v")?;
    works(&all, &format!("compaction {revision}"))?;
    let listed = works(&all, "quota list")?;
    ensure!(listed == "prefix /events/, 1.0 kB of 10 kB, 1 key, any rate\n", "{listed}");
    caller.put("/events/new", vec![0; 8000])?;
    works(&all, "quota remove /events/")?;
    caller.put("/events/new", vec![0; 8000])?;
    ensure_refused(&all, "quota remove /events/", "there is no such quota")?;
    caller.ensure_same_hashes()
}

#[test]
fn snapshots_and_backups_have_the_quota_of_a_user() -> Result<()> {
    const ROOT: &str = "--user root:r ";
    let (backups, folder) = (Backups::new()?, memory_folder()?);
    let (audit, file) = (folder.path().join("audit"), folder.path().join("snapshot.db"));
    let flags = backups.member_flags(&[&format!("--audit-log={}", audit.display())]);
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
    let all = cluster.endpoints();
    // The quota is then only in the journal.
    backups.wait_for(1)?;
    guarded(&cluster)?;
    ensure_refused(
        &all,
        "--user alice:a quota set --for-user alice --keys 9",
        "permission denied",
    )?;
    ensure_refused(&all, "--user root:r quota set --for-user alicia", "user name not found")?;
    let commands = [
        "--user root:r role grant-permission reader write --prefix x",
        "--user root:r quota set --for-user alice --keys 1",
        "--user alice:a put x1 v",
        "--user alice:a put x1 again",
        "--user root:r put x2 v",
        &format!("{ROOT}snapshot save {}", file.display()),
    ];
    run_all(&cluster, &commands)?;
    ensure_refused(&all, "--user alice:a put x2 v", NO_SPACE)?;
    let audited = fs::read_to_string(&audit)?;
    ensure!(audited.contains(r#"Set(user \"alice\""#), "{audited}");
    let expected = quotas(&all, ROOT)?;
    ensure!(expected[0]["user"] == "alice" && expected[0]["used"]["keys"] == 1, "{expected}");
    cluster.member(0).terminate()?;

    let place = restore(&programs::kvctl()?, &file, folder.path(), &["--bump-revision=0"])?;
    for restored in
        [Cluster::start_at(&Program::kvd()?, vec![place], &[])?, backups.restore(&[])?.cluster]
    {
        let all = restored.endpoints();
        ensure!(wait::ok("root logs in", || quotas(&all, ROOT))? == expected);
        ensure_refused(&all, "--user alice:a put x3 v", NO_SPACE)?;
        run_all(&restored, &["--user alice:a del x1", "--user alice:a put x3 v"])?;
    }
    Ok(())
}
