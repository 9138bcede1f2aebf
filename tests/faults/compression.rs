//! Large values are compressed in the log, in the store and between members, and plain ones are converted while the
//! member serves, however often it is killed.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::CompactionRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use kvd_tests::values::{OBJECT_BYTES, file_bytes, object, state_dir, value_files};

const OBJECTS: u64 = 600;
const PLAIN_BYTES: u64 = OBJECTS * OBJECT_BYTES as u64;

fn write(caller: &Caller) -> Result<()> {
    (0..OBJECTS)
        .try_for_each(|number| caller.put(&format!("o/{number:04}"), object(number)).map(drop))
}

fn ensure_whole(endpoint: &str) -> Result<()> {
    let (kvs, _) = Caller::new(&[endpoint.to_owned()])?.all(endpoint, "o/")?;
    ensure!(
        kvs.iter().map(|kv| &kv.value[..]).eq((0..OBJECTS).map(object)),
        "{endpoint} has other values"
    );
    Ok(())
}

fn hash(endpoint: &str) -> Result<u32> {
    Ok(Caller::new(&[endpoint.to_owned()])?
        .run(async |client| client.hash_kv(endpoint, 0).await)?
        .hash)
}

fn state_bytes(data_dir: &Path) -> Result<u64> {
    Ok(file_bytes(&[state_dir(data_dir)?.join("db")])? + file_bytes(&value_files(data_dir)?)?)
}

fn has_files(data_dir: &Path) -> Result<bool> {
    Ok(fs::read_to_string(data_dir.join("member/FORMAT"))?.contains("format 6\n"))
}

#[test]
fn a_member_that_was_away_gets_compressed_values_as_they_are() -> Result<()> {
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=5"].map(str::to_owned);
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &flags)?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints[1..])?;
    // The member has compressed values of its own, to which the snapshot is an increment.
    wait::until("values are compressed", || {
        (0..15).try_for_each(|number| {
            caller.put(&format!("early/{number}"), object(number)).map(drop)
        })?;
        has_files(cluster.members()[0].data_dir())
    })?;
    // The leader decides when it purges its log, so one absence may not be enough.
    wait::until("the member has installed a snapshot", || {
        cluster.member(0).terminate()?;
        write(&caller)?;
        cluster.member(0).restart()?;
        Caller::new(&endpoints)?.ensure_same_hashes()?;
        Ok(cluster.member(0).log().iter().any(|line| line.contains("snapshot installed")))
    })?;
    for (at, endpoint) in endpoints.iter().enumerate() {
        cluster.member(at).kill()?;
        cluster.member(at).restart()?;
        ensure_whole(endpoint)?;
        let plain = u64::try_from(caller.status(endpoint)?.db_size_in_use)?;
        ensure!(plain > PLAIN_BYTES, "the quota counts {plain} bytes");
    }
    let (stored, plain) = (
        wait::ok("no file is being deleted", || state_bytes(cluster.members()[0].data_dir()))?,
        caller.status(&endpoints[0])?.db_size_in_use,
    );
    ensure!(stored < u64::try_from(plain)? / 3, "{stored} bytes for {plain}");
    Ok(())
}

#[test]
fn a_restored_store_is_converted_and_a_kill_meanwhile_loses_nothing() -> Result<()> {
    let (directory, kvd) = (tempfile::tempdir()?, Program::kvd()?);
    let file = directory.path().join("snapshot.db");
    let plain = Cluster::start(&kvd, 1, &["--compress-values=false".to_owned()])?;
    write(&Caller::new(&plain.endpoints())?)?;
    kvd_tests::auth::run_all(&plain, &["defrag"])?;
    ensure!(state_bytes(plain.members()[0].data_dir())? > PLAIN_BYTES, "values were compressed");
    let mut save = programs::command(programs::kvctl()?);
    save.args(["--endpoints", &plain.endpoints()[0], "snapshot", "save"]).arg(&file);
    ensure!(save.output()?.status.success());

    let keep = ["--bump-revision=0", "--mark-compacted=false"];
    let place = kvd_tests::snapshot::restore(&programs::kvctl()?, &file, directory.path(), &keep)?;
    let mut cluster = Cluster::start_at(&kvd, vec![place], &["--snapshot-count=2".to_owned()])?;
    let (endpoint, data_dir) =
        (cluster.endpoints().remove(0), cluster.members()[0].data_dir().to_owned());
    let caller = Caller::new(&cluster.endpoints())?;
    // These entries cause checkpoints of a store that is partly converted.
    wait::until("the conversion has begun", || {
        caller.run(async |client| client.lease_grant(3600, 0).await)?;
        Ok(value_files(&data_dir)?.iter().any(|file| !file.ends_with("1")))
    })?;
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    ensure_whole(&endpoint)?;
    wait::ok("the store is small", || {
        caller.run(async |client| client.defragment(&endpoint).await)?;
        let stored = state_bytes(&data_dir)?;
        ensure!(stored < PLAIN_BYTES / 3, "it has {stored} bytes");
        Ok(())
    })?;
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    ensure_whole(&endpoint)?;
    assert_eq!(hash(&endpoint)?, hash(&plain.endpoints()[0])?);
    Ok(())
}

#[test]
fn a_snapshot_has_no_value_that_was_compacted_away() -> Result<()> {
    let (directory, cluster) = (tempfile::tempdir()?, Cluster::start(&Program::kvd()?, 1, &[])?);
    let (caller, file) = (Caller::new(&cluster.endpoints())?, directory.path().join("s.db"));
    let secret = |password: &str| [&object(0)[..], password.as_bytes()].concat();
    // Only a dictionary makes such values as small.
    let logged =
        || metric(&cluster.endpoints()[0], "etcd_disk_wal_write_bytes_total")?.context("a metric");
    wait::until("the value is a dictionary", || {
        let before = logged()?;
        caller.put("secret", secret(&format!("RETIRED-{before}")))?;
        Ok((1..OBJECT_BYTES as u64 / 2).contains(&(logged()? - before)))
    })?;
    let revision = caller.put("secret", secret("present"))?;
    let compaction = CompactionRequest { revision, physical: true };
    caller.run(async |client| client.compact(compaction).await)?;
    let mut save = programs::command(programs::kvctl()?);
    save.args(["--endpoints", &cluster.endpoints()[0], "snapshot", "save"]).arg(&file);
    ensure!(save.output()?.status.success());
    let saved = fs::read(&file)?;
    let has = |password: &[u8]| memchr::memmem::find(&saved, password).is_some();
    ensure!(has(b"present") && !has(b"RETIRED"), "the snapshot has an old password");
    kvd_tests::snapshot::restore(&programs::kvctl()?, &file, directory.path(), &[]).map(drop)
}

/// The journal has the entries as they are, so it needs the dictionaries of the snapshot before it.
#[test]
fn a_backup_with_compressed_entries_restores_whole() -> Result<()> {
    let (directory, kvd, kvctl) = (tempfile::tempdir()?, Program::kvd()?, programs::kvctl()?);
    let location = format!("file://{}/backups", directory.path().display());
    let mut cluster = Cluster::start(&kvd, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..50 {
        caller.put("early", object(number))?;
    }
    cluster.member(0).terminate()?;
    cluster.member(0).arguments_mut().push(format!("--backup-to={location}"));
    cluster.member(0).restart()?;
    wait::until("the backup has a snapshot", || {
        let list = programs::command(&kvctl).args(["snapshot", "list", &location]).output()?;
        Ok(list.status.success() && !list.stdout.is_empty())
    })?;
    write(&caller)?;

    let at = format!("--at={}", caller.put("last", "")?);
    let flags = ["--bump-revision=0", "--mark-compacted=false", &at];
    let place = wait::ok("the journal has all writes", || {
        kvd_tests::snapshot::restore(&kvctl, Path::new(&location), directory.path(), &flags)
    })?;
    let restored = Cluster::start_at(&kvd, vec![place], &[])?;
    ensure!(has_files(restored.members()[0].data_dir())?);
    ensure_whole(&restored.endpoints()[0])?;
    assert_eq!(hash(&restored.endpoints()[0])?, hash(&cluster.endpoints()[0])?);
    Ok(())
}

#[test]
fn the_scrub_finds_damage_that_no_client_reads() -> Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let data_dir = cluster.members()[0].data_dir().to_owned();
    wait::until("values are in files", || write(&caller).map(|()| value_files(&data_dir).is_ok()))?;
    caller.ensure_same_hashes()?;
    let member = cluster.member(0);
    member.terminate()?;
    for file in value_files(&data_dir)? {
        let file = fs::File::options().write(true).open(file)?;
        // Behind the index.
        file.write_all_at(b"damage", file.metadata()?.len() / 8)?;
    }
    member.restart()?;
    member.wait_log("repaired a damaged block")?;
    wait::ok("it has the values again", || ensure_whole(&cluster.endpoints()[0]))?;
    caller.ensure_same_hashes()
}
