//! kvctl restores the data directory of an etcd that was killed. Everything that this etcd acknowledged is there, and
//! the state is the one that the same etcd has when it starts again.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::request_op::Request;
use kvd_client::proto::etcdserverpb::{MemberAddRequest, RequestOp, TxnRequest};
use kvd_client::{Compare, Op, Options, Txn};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_tests::fault::caller::Caller;
use kvd_tests::snapshot::{restore, run};

use super::moves::{ROOT, Release, Stop};

/// With such a long interval, etcd leaves most writes in its log.
const LONG_INTERVAL: &str = "--backend-batch-interval=1h";

/// Number of writes right before the end.
const LAST_WRITES: usize = 100;

/// Copies the files that etcd needs for its next start. `database` replaces the one in the directory.
fn copy(from: &Path, to: &Path, database: &Path) -> anyhow::Result<()> {
    let (log, snapshots) = (to.join("member/wal"), to.join("member/snap"));
    fs::create_dir_all(&log)?;
    fs::create_dir_all(&snapshots)?;
    for segment in fs::read_dir(from.join("member/wal"))? {
        let segment = segment?;
        if segment.path().extension().is_some_and(|extension| extension == "wal") {
            fs::copy(segment.path(), log.join(segment.file_name()))?;
        }
    }
    fs::copy(database, snapshots.join("db"))?;
    Ok(())
}

/// Writes with users' rights, of which some are refused.
fn write_as_users(stop: &Stop, release: &Release) -> anyhow::Result<()> {
    let of = |user: &str, words: &[&str]| {
        let first = ["--endpoints", &stop.endpoint, "--user", user];
        run(&release.etcdctl, &[&first[..], words].concat())
    };
    let ctl = |words: &[&str]| stop.etcdctl(release, words).map(|_printed| ());
    of("alice:pw", &["put", "xa", "alice"])?;
    ensure!(of("alice:pw", &["put", "a", "alice"]).is_err(), "alice may only read this key");
    stop.caller.run(|client| async move { client.lease_grant(600, 78).await })?;
    ctl(&["put", "short", "v", "--lease=4e"])?;
    ctl(&["put", "short", "--ignore-value", "--lease=4d"])?;
    ctl(&["put", "ended", "v", "--lease=4e"])?;
    ctl(&["lease", "revoke", "4e"])?;
    ensure!(ctl(&["put", "ended", "v", "--lease=4e"]).is_err(), "the lease has ended");
    ctl(&["user", "add", "bob:pw"])?;
    ctl(&["role", "add", "writer"])?;
    ctl(&["role", "grant-permission", "writer", "write", "b"])?;
    ctl(&["user", "grant-role", "bob", "writer"])?;
    of("bob:pw", &["put", "b", "bob"])?;
    ctl(&["role", "revoke-permission", "writer", "b"])?;
    ensure!(of("bob:pw", &["put", "b", "again"]).is_err(), "bob has lost the right");
    ctl(&["user", "revoke-role", "bob", "writer"])?;
    ctl(&["role", "delete", "writer"])?;
    ctl(&["user", "delete", "bob"])?;
    ctl(&["role", "grant-permission", "reader", "read", "later"])?;
    // Only later patch releases of etcd 3.5 and 3.6 check the rights that a nested transaction needs.
    let alice = Caller::with(Options::new([stop.endpoint.clone()]).user("alice", "pw"))?;
    let create = Txn::new().when(Compare::absent("alices")).then(Op::put("alices", "v"));
    let inner = Request::RequestTxn(create.into());
    let txn =
        TxnRequest { success: vec![RequestOp { request: Some(inner) }], ..Default::default() };
    let _either = alice.run(|client| async move { client.txn(txn).await });
    Ok(())
}

/// Fills an etcd, kills it, and restores its directory: as it is, and with the database of its first second, so that
/// everything has to come from the log.
fn killed(of: Etcd) -> anyhow::Result<()> {
    let release = Release::of(of)?;
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name);
    let etcd = Program::Etcd(release.etcd.clone());
    let place = Place::new(path("first"));
    let mut stop = Stop::start(&etcd, place, &[LONG_INTERVAL.to_owned()])?;
    let (data, early) = (path("first/m0"), path("early.db"));
    let database = data.join("member/snap/db");
    fs::copy(&database, &early)?;
    stop.fill(&release)?;
    write_as_users(&stop, &release)?;
    let acknowledged: Vec<(String, i64)> = (0..LAST_WRITES)
        .map(|number| {
            let key = format!("last{}", number % 60);
            let revision = stop.caller.put(&key, format!("{number}"))?;
            Ok((key, revision))
        })
        .collect::<anyhow::Result<_>>()?;
    stop.cluster.member(0).kill()?;
    for (name, database) in [("late", &database), ("early", &early)] {
        copy(&data, &path(name).join("dir"), database)?;
        copy(&data, &path(name).join("etcd/m0"), database)?;
        let place = Place::new(path(name).join("etcd"));
        let expected = Stop::start(&etcd, place, &[])?.picture(&release)?;
        let kvctl = programs::kvctl()?;
        fs::create_dir(path(name).join("kvd"))?;
        let (from, to) = (path(name).join("dir"), path(name).join("kvd"));
        if name == "early" && of != Etcd::V3_7 {
            let said = restore(&kvctl, &from, &to, &[]).err().context("a guess")?.to_string();
            ensure!(said.contains("disagree") && said.contains("etcd-version"), "{said}");
        }
        fs::write(from.join("etcd-version"), of.version())?;
        let place = restore(&kvctl, &from, &to, &["--bump-revision=0"])?;
        let mut restored = Stop::start(&Program::kvd()?, place, &[])?;
        restored.has(&expected, &release).with_context(|| format!("{name} database"))?;
        let keys = restored.caller.all(&restored.endpoint, "last")?.0;
        for (key, revision) in acknowledged.iter().skip(LAST_WRITES - 60) {
            let found = keys.iter().find(|found| found.key == key.as_bytes());
            let found = found.with_context(|| format!("{key} was acknowledged"))?;
            ensure!(found.mod_revision == *revision, "{key}: {found:?} instead of {revision}");
        }
    }
    Ok(())
}

#[test]
fn a_killed_etcd_3_5_is_restored() -> anyhow::Result<()> {
    killed(Etcd::V3_5)
}

#[test]
fn a_killed_etcd_3_6_is_restored() -> anyhow::Result<()> {
    killed(Etcd::V3_6)
}

#[test]
fn a_killed_etcd_3_7_is_restored() -> anyhow::Result<()> {
    killed(Etcd::V3_7)
}

/// The leader of three members has acknowledged writes before its log says that they are committed.
#[test]
fn a_killed_leader_has_what_it_acknowledged() -> anyhow::Result<()> {
    let etcd = Program::etcd()?;
    let folder = tempfile::tempdir()?;
    let folders = vec![folder.path().to_owned(); 3];
    let mut cluster = Cluster::start_in(&etcd, &folders, &[LONG_INTERVAL.to_owned()])?;
    let endpoints = cluster.endpoints();
    let leader = Caller::new(&endpoints)?.leader()?;
    let caller = Caller::new(&endpoints[leader..=leader])?;
    let mut last = 0;
    for number in 0..LAST_WRITES {
        last = caller.put(&format!("k{number}"), "v")?;
    }
    cluster.member(leader).kill()?;
    let data = cluster.members()[leader].data_dir().display().to_string();
    let status = run(&programs::kvctl()?, &["snapshot", "status", &data, "-w", "json"])?;
    let expected = format!("\"revision\":{last},\"totalKey\":{LAST_WRITES},");
    ensure!(status.contains(&expected), "{status} instead of {expected}");
    Ok(())
}

/// The first byte of `text` in a file.
fn position(file: &Path, text: &str) -> anyhow::Result<usize> {
    let bytes = fs::read(file)?;
    let found = bytes.windows(text.len()).position(|window| window == text.as_bytes());
    found.with_context(|| format!("{} has no {text}", file.display()))
}

#[test]
fn a_damaged_log_is_refused() -> anyhow::Result<()> {
    let etcd = Program::etcd()?;
    let folder = tempfile::tempdir()?;
    let folders = [folder.path().to_owned()];
    let mut cluster = Cluster::start_in(&etcd, &folders, &[LONG_INTERVAL.to_owned()])?;
    let data = folder.path().join("m0");
    let kvctl = programs::kvctl()?;
    let status = |directory: &Path| {
        let directory = directory.display().to_string();
        run(&kvctl, &["snapshot", "status", &directory, "-w", "json"])
    };
    let refused = |directory: &Path, reasons: &[&str]| {
        let said = status(directory).err().map(|error| error.to_string()).unwrap_or_default();
        let has_all = reasons.iter().all(|reason| said.contains(reason));
        ensure!(has_all, "{said:?} instead of {reasons:?}");
        Ok(())
    };
    refused(&data, &["an etcd is using it"])?;
    let caller = Caller::new(&cluster.endpoints())?;
    for key in ["first", "second", "third"] {
        caller.put(key, "x".repeat(2_000))?;
    }
    cluster.member(0).kill()?;
    let segment = PathBuf::from("member/wal/0000000000000000-0000000000000000.wal");
    let (log, database) = (data.join(&segment), data.join("member/snap/db"));
    let whole = fs::read(&log)?;
    let [second, third] = [position(&log, "second")?, position(&log, "third")?];
    let changed = |name: &str, change: &dyn Fn(&mut Vec<u8>)| -> anyhow::Result<PathBuf> {
        let directory = folder.path().join(name);
        copy(&data, &directory, &database)?;
        let mut bytes = whole.clone();
        change(&mut bytes);
        fs::write(directory.join(&segment), bytes)?;
        Ok(directory)
    };
    let name = segment.display().to_string();
    let flipped = changed("flipped", &|bytes| bytes[second] ^= 1)?;
    refused(&flipped, &[&name, "damaged at byte", "checksum"])?;
    let cut = changed("cut", &|bytes| bytes.truncate(second))?;
    // The power failed while the last record was written: the disk has only some of its sectors.
    let sector = (third + 600).next_multiple_of(512);
    let torn = changed("torn", &|bytes| bytes[sector..].fill(0))?;
    let hole = changed("hole", &|bytes| bytes[sector..sector + 512].fill(0))?;
    for (directory, revision) in [(&data, 4), (&torn, 3), (&hole, 3), (&cut, 2)] {
        let state = &format!("\"revision\":{revision},");
        let status = status(directory)?;
        ensure!(status.contains(state), "{status} instead of {state}");
    }
    fs::rename(torn.join("member/wal"), torn.join("elsewhere"))?;
    refused(&torn, &["--wal-dir"])
}

/// kvd takes the place of an etcd on the same node, and etcd can come back.
#[test]
fn kvd_takes_over_the_data_directory_of_a_killed_etcd() -> anyhow::Result<()> {
    let release = Release::of(Etcd::V3_5)?;
    let folder = tempfile::tempdir()?;
    let etcd = Program::Etcd(release.etcd.clone());
    let place = Place::new(folder.path().to_owned());
    let mut stop = Stop::start(&etcd, place, &[LONG_INTERVAL.to_owned()])?;
    stop.fill(&release)?;
    let expected = stop.picture(&release)?;
    stop.cluster.member(0).kill()?;
    let data = folder.path().join("m0");
    drop(stop);

    let adopts = ["--adopt-etcd-data".to_owned()];
    let mut taken = Stop::start(&Program::kvd()?, Place::new(folder.path().to_owned()), &adopts)?;
    // This includes a restart, which finds nothing to take over.
    taken.has(&expected, &release)?;

    // The old cluster's other members join without data.
    let place = taken.cluster.place()?;
    let request = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: false };
    taken.caller.run(|client| async move { client.member_add(request).await })?;
    let at = taken.cluster.join(&place, &[0], &[])?;
    taken.cluster.members()[at].wait_ready()?;
    let both = Options::new(taken.cluster.endpoints()).user(ROOT[0], ROOT[1]);
    Caller::with(both)?.ensure_same_hashes()?;
    taken.cluster.member(0).kill()?;
    drop(taken);

    // The way back.
    fs::rename(data.join("member"), data.join("member.kvd"))?;
    fs::rename(data.join("member.etcd"), data.join("member"))?;
    let back = Stop::start(&etcd, Place::new(folder.path().to_owned()), &[])?;
    ensure!(back.picture(&release)? == expected, "another state than before");
    Ok(())
}
