//! `kvctl migrate --data-dir` does the same as `etcdutl migrate`: its errors and exit codes are the same, and an etcd
//! of the new version starts with the data directory. The storage version in a snapshot of kvd stops no etcd.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Output;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::programs::Etcd;
use kvd_kit::running::{self, Running};

use crate::kvctl::support::{KVCTL, endpoint, link, patient, start_of};

fn run(program: &Path, arguments: &[&str]) -> Result<Output> {
    running::output(patient(program).args(arguments), b"")
}

fn works(program: &Path, arguments: &[&str]) -> Result<String> {
    let output = run(program, arguments)?;
    ensure!(output.status.success(), "{} {arguments:?}: {output:?}", program.display());
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Restores a snapshot of etcd 3.5, which has the key `a`, into each data directory.
fn restore(data_dirs: &[String]) -> Result<()> {
    let cluster = start_of(&Program::etcd()?, 1)?;
    let (etcdctl, etcdutl) = (Etcd::V3_5.program("etcdctl")?, Etcd::V3_5.program("etcdutl")?);
    let endpoint = format!("--endpoints={}", endpoint(&cluster));
    works(&etcdctl, &[&endpoint, "put", "a", "kept"])?;
    let snapshot = format!("{}.db", data_dirs[0]);
    works(&etcdctl, &[&endpoint, "snapshot", "save", &snapshot])?;
    for data_dir in data_dirs {
        works(&etcdutl, &["snapshot", "restore", &snapshot, "--data-dir", data_dir])?;
    }
    Ok(())
}

/// Starts an etcd of this release with the data directory `m0` in this folder, and expects the key.
fn starts(release: Etcd, folder: &Path) -> Result<()> {
    let mut cluster = Cluster::start_in(&Program::etcd_of(release)?, &[folder.to_owned()], &[])?;
    let read =
        run(&release.program("etcdctl")?, &["--endpoints", &endpoint(&cluster), "get", "a"])?;
    ensure!(read.stdout == b"a\nkept\n", "{read:?}");
    cluster.member(0).terminate()?;
    Ok(())
}

#[test]
fn every_etcd_restores_a_snapshot_that_names_its_version() -> Result<()> {
    let (cluster, files) = (start_of(&Program::kvd()?, 1)?, memory_folder()?);
    let endpoint = format!("--endpoints={}", endpoint(&cluster));
    let snapshot = files.path().join("backup.db").display().to_string();
    works(KVCTL.as_ref(), &[&endpoint, "put", "a", "kept"])?;
    works(KVCTL.as_ref(), &[&endpoint, "snapshot", "save", &snapshot])?;
    for release in [Etcd::V3_5, Etcd::V3_6, Etcd::V3_7] {
        let folder = memory_folder()?;
        let data_dir = folder.path().join("m0").display().to_string();
        let restore = ["snapshot", "restore", &snapshot, "--data-dir", &data_dir];
        works(&release.program("etcdutl")?, &restore)?;
        starts(release, folder.path())?;
    }
    let status = run(&Etcd::V3_7.program("etcdutl")?, &["snapshot", "status", &snapshot])?;
    ensure!(status.stdout.ends_with(b", 3.6.0\n"), "{status:?}");
    Ok(())
}

#[test]
fn a_timeout_waits_for_the_lock_of_the_database() -> Result<()> {
    let folder = memory_folder()?;
    let data_dir = folder.path().join("m0").display().to_string();
    restore(std::slice::from_ref(&data_dir))?;
    let database = File::open(folder.path().join("m0/member/snap/db"))?;
    database.lock()?;
    let etcdutl = link(folder.path(), "etcdutl")?;
    let line = |timeout| [timeout, "migrate", "--target-version=3.6", "--data-dir", &data_dir];
    let mut waiting = Running::start(patient(&etcdutl).args(line("--timeout=0")))?;
    let begun = Instant::now();
    let refused = run(&etcdutl, &line("--timeout=500ms"))?;
    ensure!(!refused.status.success() && begun.elapsed().as_millis() >= 500, "{refused:?}");
    database.unlock()?;
    ensure!(waiting.wait()?.success(), "it has not waited");
    Ok(())
}

/// etcd 3.6 refuses the storage version 3.7. It also refuses a cluster version of 3.7, so the state is that of 3.5, and
/// etcd's own tool gives it the storage version.
#[test]
fn etcd_starts_with_the_other_version() -> Result<()> {
    let folder = memory_folder()?;
    let kvctl = Path::new(*KVCTL);
    let etcdutl = Etcd::V3_7.program("etcdutl")?;
    let data_dir = folder.path().join("m0").display().to_string();
    restore(std::slice::from_ref(&data_dir))?;
    let to = |target| ["migrate", "--data-dir", &data_dir, "--target-version", target];
    for (release, target) in [(Etcd::V3_5, "3.5"), (Etcd::V3_6, "3.6")] {
        works(&etcdutl, &to("3.7"))?;
        let told = works(kvctl, &to(target))?;
        assert_eq!(told, format!("updated storage version: {target}\n"));
        let theirs = works(&etcdutl, &to(target))?;
        ensure!(theirs.contains("storage version up-to-date"), "{target}: {theirs}");
        starts(release, folder.path()).with_context(|| format!("etcd {target}"))?;
    }
    Ok(())
}

#[test]
fn errors_are_those_of_etcdutl() -> Result<()> {
    let folder = memory_folder()?;
    let ours = folder.path().join("etcdutl");
    symlink(*KVCTL, &ours)?;
    let data_dirs = ["ours", "theirs"].map(|name| folder.path().join(name).display().to_string());
    restore(&data_dirs)?;
    // Each of them finds what the one before has left.
    for line in [
        "",
        "ignored",
        "--target-version 3.6",
        "--data-dir $DATA",
        "--data-dir /no/such --target-version 3.6",
        "--data-dir $DATA --target-version 3",
        "--data-dir $DATA --target-version 3.6.0",
        "--data-dir $DATA --target-version 3.x",
        "--data-dir $DATA --target-version 3.4",
        "--data-dir $DATA --target-version 3.5",
        "--data-dir $DATA --target-version 4.0",
        "--data-dir $DATA --target-version 3.9",
        "--data-dir $DATA --target-version 3.6 ignored",
        "--data-dir $DATA --target-version 3.6 --force=false",
        "--data-dir $DATA --target-version 3.9 --force",
        "--data-dir $DATA --target-version 3.10",
        "--data-dir $DATA --target-version 3.8",
        "--data-dir $DATA --target-version 3.5",
        "--data-dir $DATA --target-version 3.5 --force",
        "--data-dir $DATA --target-version 3.7",
    ] {
        let told = |tool: &Path, data_dir: &String| -> Result<(Option<i32>, Vec<u8>, String)> {
            let line = format!("migrate {line}").replace("$DATA", data_dir);
            let output = run(tool, &line.split_whitespace().collect::<Vec<_>>())?;
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            let error = stderr.lines().find(|line| line.starts_with("Error: "));
            Ok((output.status.code(), output.stdout, error.unwrap_or_default().to_owned()))
        };
        let (theirs, ours) =
            (told(&Etcd::V3_7.program("etcdutl")?, &data_dirs[1])?, told(&ours, &data_dirs[0])?);
        assert_eq!(ours, theirs, "migrate {line}");
    }
    Ok(())
}
