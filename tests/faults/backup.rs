//! Snapshots taken by operators, and clusters restored from them.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use futures_util::FutureExt as _;
use kvd_client::proto::etcdserverpb::{MemberAddRequest, RangeRequest};
use kvd_client::{Error, EtcdError};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs;
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::refusal::{Refusal, picture};
use kvd_tests::fault::steady;

/// Runs kvctl with these arguments.
fn kvctl(words: &[&str]) -> anyhow::Result<Output> {
    Ok(programs::command(programs::kvctl()?).args(words).stdin(Stdio::null()).output()?)
}

/// The same; it must succeed. Returns its output.
fn done(words: &[&str]) -> anyhow::Result<String> {
    let output = kvctl(words)?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "kvctl {words:?}: {said}");
    Ok(String::from_utf8(output.stdout)?)
}

/// The same; it must fail, with one line that has these texts.
fn refused(words: &[&str], texts: &[&str]) -> anyhow::Result<()> {
    let output = kvctl(words)?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(!output.status.success(), "kvctl {words:?} was not refused");
    ensure!(said.lines().count() == 1, "not one line: {said}");
    for text in texts {
        ensure!(said.contains(text), "no {text:?} in {said}");
    }
    Ok(())
}

fn path(of: &Path) -> &str {
    of.to_str().expect("temporary folders are text")
}

/// A snapshot of a cluster of one member with some data.
fn saved(folder: &Path, keys: usize, value_bytes: usize) -> anyhow::Result<PathBuf> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..keys {
        caller.put(&format!("k{number}"), vec![b'v'; value_bytes])?;
    }
    let file = folder.join("snapshot");
    done(&["--endpoints", cluster.members()[0].client_url(), "snapshot", "save", path(&file)])?;
    Ok(file)
}

/// Restores a file for the members at these places, and starts them with the flags that the restore prints.
fn restore_all(file: &Path, places: Vec<Place>) -> anyhow::Result<Cluster> {
    let names = (0..places.len()).map(|at| format!("m{at}"));
    let pairs = names.zip(&places).map(|(name, place)| format!("{name}={}", place.peer_url()));
    let cluster = pairs.collect::<Vec<_>>().join(",");
    for (at, place) in places.iter().enumerate() {
        let name = format!("m{at}");
        let data_dir = place.folder.join(&name);
        let printed = done(&[
            "snapshot",
            "restore",
            path(file),
            "--name",
            &name,
            "--data-dir",
            path(&data_dir),
            "--initial-cluster",
            &cluster,
            "--initial-advertise-peer-urls",
            &place.peer_url(),
        ])?;
        ensure!(printed.starts_with("Restored member "), "{printed}");
    }
    Cluster::start_at(&Program::kvd()?, places, &[])
}

/// The restored cluster has everything up to the snapshot and nothing later. A client that continues from a later
/// revision is told that it is compacted.
#[test]
fn a_whole_cluster_comes_back_from_one_file() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot");
    let mut old = Cluster::start(&Program::kvd()?, 3, &steady())?;
    let caller = Caller::new(&old.endpoints())?;
    for number in 0..50 {
        caller.put(&format!("k{number:03}"), format!("{number}"))?;
    }
    caller.run(|client| async move { client.lease_grant(3600, 77).await })?;
    let follower = (caller.leader()? + 1) % 3;
    let endpoint = old.members()[follower].client_url().to_owned();
    let printed = done(&["--endpoints", &endpoint, "snapshot", "save", path(&file)])?;
    ensure!(printed.starts_with(&format!("Snapshot saved at {}\n", path(&file))), "{printed}");
    let status = done(&["snapshot", "status", path(&file), "-w", "json"])?;
    ensure!(status.contains("\"revision\":51,\"totalKey\":50,"), "{status}");
    let lost = caller.put("k000", "after the snapshot")?;
    let places: Vec<Place> = (0..3)
        .map(|_| Ok(Place { folder: folder.path().to_owned(), ..old.place()? }))
        .collect::<anyhow::Result<_>>()?;
    for at in 0..3 {
        old.member(at).kill()?;
    }

    let mut new = restore_all(&file, places)?;
    let caller = Caller::new(&new.endpoints())?;
    let kept = caller.get("k000")?.context("a key")?;
    ensure!(kept.value == "0", "{kept:?}");
    let (keys, revision) = caller.all(&new.endpoints()[0], "k")?;
    ensure!(keys.len() == 50 && revision > lost, "{} keys at {revision}", keys.len());
    let left = caller.run(|client| async move { client.lease_time_to_live(77, false).await })?;
    ensure!(left.granted_ttl == 3600 && left.ttl > 0, "{left:?}");
    let past = RangeRequest { key: "k000".into(), revision: lost, ..RangeRequest::default() };
    let past = caller.run(|client| async move { client.range(past).await });
    ensure!(matches!(past, Err(Error::Etcd(EtcdError::Compacted))), "{past:?}");
    caller.put("k000", "goes on")?;
    caller.ensure_same_hashes()?;
    for at in 0..3 {
        new.member(at).kill()?;
    }
    for at in 0..3 {
        new.member(at).spawn()?;
    }
    new.members()[0].wait_ready()?;
    ensure!(caller.get("k000")?.context("a key")?.value == "goes on", "lost by a restart");
    caller.ensure_same_hashes()?;
    let alarming = new.unexpected_log_lines(&[]);
    ensure!(alarming.is_empty(), "{alarming:?}");
    Ok(())
}

/// Each is refused with its own reason, before anything is written.
#[test]
fn bad_snapshots_are_refused_by_name() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let good = fs::read(saved(folder.path(), 40, 3_000)?)?;
    let target = folder.path().join("target");
    let bad = folder.path().join("bad");
    let mut flipped = good.clone();
    let value = good.windows(9).position(|bytes| bytes == [b'v'; 9]).context("a value")?;
    flipped[value] ^= 4;
    let cases: [(&[u8], &str); 7] = [
        (&[], "it is empty"),
        (&good[..good.len() - 600], "truncated"),
        (&good[..good.len() - 32], "SHA-256 is missing"),
        (&good[..100], "truncated"),
        (&good[..30], "damaged"),
        (&flipped, "SHA-256 does not match its content"),
        (&[7; 5000], "not a snapshot of kvd"),
    ];
    for (bytes, text) in cases {
        fs::write(&bad, bytes)?;
        let restore = ["snapshot", "restore", path(&bad), "--data-dir", path(&target)];
        refused(&restore, &[path(&bad), text])?;
        ensure!(!target.exists(), "{text}: something was written");
    }
    // With `--skip-hash-check`, the hash is ignored, but the content is still checked.
    fs::write(&bad, &flipped)?;
    let skip = "--skip-hash-check";
    refused(&["snapshot", "restore", path(&bad), skip, "--data-dir", path(&target)], &["damaged"])?;
    fs::write(&bad, &good[..good.len() - 32])?;
    done(&["snapshot", "restore", path(&bad), skip, "--data-dir", path(&target)])?;
    let before = picture(&target)?;
    let again = ["snapshot", "restore", path(&bad), skip, "--data-dir", path(&target)];
    refused(&again, &["already holds a member"])?;
    ensure!(picture(&target)? == before, "a refused restore changed the member that was there");
    Ok(())
}

/// A restore that is killed at any moment leaves a complete member or none: starting it is refused, and restoring again
/// works.
#[test]
fn a_restore_that_was_killed_does_not_start() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = saved(folder.path(), 400, 50_000)?;
    let target = folder.path().join("m0");
    let words = ["snapshot", "restore", path(&file), "--name=m0", "--data-dir", path(&target)];
    let flags = [
        "--name=m0".to_owned(),
        format!("--data-dir={}", path(&target)),
        "--listen-client-urls=http://127.0.0.1:0".to_owned(),
        "--advertise-client-urls=http://127.0.0.1:0".to_owned(),
        "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
    ];
    for reached in ["restoring/member/FORMAT", "restoring/member/state-1/db"] {
        let mut restoring = Killed(programs::command(programs::kvctl()?).args(words).spawn()?);
        let begun = Instant::now();
        while !target.join(reached).exists() {
            ensure!(begun.elapsed() < TIMEOUT, "the restore never came to {reached}");
            std::thread::yield_now();
        }
        restoring.0.kill()?;
        restoring.0.wait()?;
        ensure!(!target.join("member/FORMAT").exists(), "it was over before it was killed");
        let refusal = Refusal::of(Program::kvd()?.path(), &flags, None)?;
        refusal.ensure_says(&["was interrupted", "restore again"])?;
    }
    done(&words)?;
    ensure!(!target.join("restoring").exists(), "something was left behind");
    ensure!(target.join("member/FORMAT").exists(), "nothing was restored");
    Ok(())
}

/// Killed at the end of the test.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // It may be dead already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A learner sends its state too. A member sends at most two snapshots at a time, because each keeps old data from
/// being removed. Further clients wait in an open stream, up to a limit.
#[test]
fn a_member_sends_two_snapshots_at_a_time() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let first = Caller::new(&cluster.endpoints())?;
    for number in 0..300 {
        first.put(&format!("k{number}"), vec![b'v'; 100_000])?;
    }
    let place = cluster.place()?;
    let learner = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: true };
    first.run(|client| async move { client.member_add(learner).await })?;
    let at = cluster.join(&place, &[0], &[])?;
    cluster.members()[at].wait_ready()?;

    let endpoint = cluster.members()[at].client_url().to_owned();
    let caller = Caller::new(std::slice::from_ref(&endpoint))?;
    caller.run(|client| async move {
        let has_all = async || Ok(client.status(&endpoint).await?.db_size_in_use >= 30_000_000);
        wait::until_async("the learner has caught up", has_all).await?;
        // They are not read to their end.
        let mut open = Vec::new();
        for _ in 0..2 {
            let mut snapshot = client.snapshot(&endpoint).await?;
            snapshot.next().await?.context("a first piece")?;
            open.push(snapshot);
        }
        let mut third = client.snapshot(&endpoint).await?;
        for _ in 1..64 {
            open.push(client.snapshot(&endpoint).await?);
        }
        let excess = client.snapshot(&endpoint).await;
        let refused = excess.err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refused.contains("too many clients wait for a snapshot"), "{refused:?}");
        ensure!(third.next().now_or_never().is_none(), "three are sent at a time");
        drop(open);
        let mut last_bytes = 0;
        while let Some(piece) = third.next().await? {
            last_bytes = piece.blob.len();
        }
        ensure!(last_bytes == 32, "the snapshot lacks its hash");
        Ok(())
    })
}

/// If a snapshot is not saved completely, no file gets its name.
#[test]
fn a_save_that_fails_leaves_nothing() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot");
    let nobody =
        ["--endpoints=127.0.0.1:1", "--command-timeout=1s", "snapshot", "save", path(&file)];
    let output = kvctl(&nobody)?;
    ensure!(output.status.code() == Some(5), "{output:?}");
    ensure!(fs::read_dir(folder.path())?.next().is_none(), "something was left behind");
    Ok(())
}

/// A member that is killed while it sends a snapshot loses nothing, and the incomplete file is not accepted as a
/// snapshot.
#[test]
fn a_member_that_dies_ends_its_snapshot() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..200 {
        caller.put(&format!("k{number}"), vec![b'v'; 300_000])?;
    }
    let endpoint = cluster.endpoints().remove(0);
    let words = ["--endpoints", &endpoint, "snapshot", "save", "-"];
    let mut saving =
        Killed(programs::command(programs::kvctl()?).args(words).stdout(Stdio::piped()).spawn()?);
    let mut stdout = saving.0.stdout.take().context("its stdout")?;
    // Most of the snapshot is still at the member, because the test reads on only after its death.
    let mut bytes = vec![0; 1_000];
    stdout.read_exact(&mut bytes)?;
    cluster.member(0).kill()?;
    stdout.read_to_end(&mut bytes)?;
    ensure!(saving.0.wait()?.code() == Some(5), "half a snapshot was taken for a whole one");
    let file = folder.path().join("half");
    fs::write(&file, &bytes)?;
    refused(&["snapshot", "status", path(&file)], &["it was truncated"])?;

    cluster.member(0).spawn()?;
    cluster.members()[0].wait_ready()?;
    let file = folder.path().join("whole");
    done(&["--endpoints", &endpoint, "snapshot", "save", path(&file)])?;
    let status = done(&["snapshot", "status", path(&file)])?;
    ensure!(status.contains(", 201, 200, "), "{status}");
    Ok(())
}

/// On stdout, kvctl writes the same bytes as to a file.
#[test]
fn a_snapshot_goes_down_a_pipe() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    Caller::new(&cluster.endpoints())?.put("k", "v")?;
    let output = kvctl(&["--endpoints", &cluster.endpoints()[0], "snapshot", "save", "-"])?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    let file = folder.path().join("piped");
    fs::write(&file, &output.stdout)?;
    let status = done(&["snapshot", "status", path(&file)])?;
    ensure!(status.contains(", 2, 1, "), "{status}");
    Ok(())
}

/// If the log has its own folder, the restored log starts there.
#[test]
fn a_log_is_restored_to_its_own_folder() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = saved(folder.path(), 3, 10)?;
    let place = Cluster::start(&Program::kvd()?, 1, &[])?.place()?;
    let place = Place { folder: folder.path().to_owned(), ..place };
    let (data_dir, wal_dir) = (folder.path().join("m0"), folder.path().join("log"));
    let (url, wal) = (place.peer_url(), format!("--wal-dir={}", wal_dir.display()));
    let (members, name) = (format!("--initial-cluster=m0={url}"), "--name=m0");
    let advertised = format!("--initial-advertise-peer-urls={url}");
    let data = format!("--data-dir={}", data_dir.display());
    let words = ["snapshot", "restore", path(&file), name, &members, &advertised, &wal, &data];
    done(&words)?;
    refused(&words, &["log is not empty: nothing was restored"])?;
    let cluster = Cluster::start_at(&Program::kvd()?, vec![place], std::slice::from_ref(&wal))?;
    let kept = Caller::new(&cluster.endpoints())?.get("k2")?;
    ensure!(kept.is_some_and(|kv| kv.value.len() == 10));
    Ok(())
}

/// This folder may be a mount point, so it must stay. Here, files may not be as long as the log's first one, so the
/// restore fails.
#[test]
fn a_restore_that_fails_leaves_what_it_found() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = saved(folder.path(), 3, 10)?;
    let (data_dir, wal_dir) = (folder.path().join("m0"), folder.path().join("log"));
    fs::create_dir(&wal_dir)?;
    let output = Command::new("sh")
        .args(["-c", "trap '' XFSZ; ulimit -f 48; exec \"$0\" \"$@\""])
        .arg(programs::kvctl()?)
        .args(["snapshot", "restore", path(&file)])
        .arg(format!("--data-dir={}", data_dir.display()))
        .arg(format!("--wal-dir={}", wal_dir.display()))
        .output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(said.lines().count() == 1 && said.contains("File too large"), "{said}");
    ensure!(fs::read_dir(&wal_dir)?.next().is_none(), "something is left");
    ensure!(!data_dir.exists(), "a folder that was not there before is left");
    Ok(())
}
