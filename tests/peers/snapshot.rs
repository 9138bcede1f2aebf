//! The real etcdctl's `snapshot save` works with kvd, and kvctl with a real etcd. [`moves`](super::moves) restores such
//! files.

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_tests::fault::caller::Caller;
use kvd_tests::snapshot::run;

/// The tool saves a snapshot of kvd, and kvctl finds everything in it.
fn saves(release: Etcd, scheme: &str) -> anyhow::Result<()> {
    let tool = release.program("etcdctl")?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot.db");
    let file = file.to_str().context("temporary folders are text")?;
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..100 {
        caller.put(&format!("k{number}"), vec![b'v'; 2_000])?;
    }
    let endpoint = cluster.members()[0].client_url().replace("http://", scheme);
    let printed = run(&tool, &["--endpoints", &endpoint, "snapshot", "save", file])?;
    ensure!(printed.contains(&format!("Snapshot saved at {file}")), "{printed}");
    let status = run(&programs::kvctl()?, &["snapshot", "status", file, "-w", "json"])?;
    ensure!(status.contains("\"revision\":101,\"totalKey\":100,"), "{status}");
    Ok(())
}

#[test]
fn etcdctl_3_5_saves_kvd() -> anyhow::Result<()> {
    saves(Etcd::V3_5, "http://")
}

#[test]
fn etcdctl_3_4_saves_kvd() -> anyhow::Result<()> {
    saves(Etcd::V3_4, "")
}

#[test]
fn kvctl_saves_etcd() -> anyhow::Result<()> {
    let etcd = Program::etcd()?;
    let tool = Etcd::V3_5.program("etcdutl")?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot.db");
    let file = file.to_str().context("temporary folders are text")?;
    let cluster = Cluster::start(&etcd, 1, &[])?;
    Caller::new(&cluster.endpoints())?.put("k", "v")?;
    let kvctl = programs::kvctl()?;
    run(&kvctl, &["--endpoints", &cluster.endpoints()[0], "snapshot", "save", file])?;
    let status = run(&tool, &["snapshot", "status", file])?;
    ensure!(status.contains(", 2, "), "{status}");
    let status = run(&kvctl, &["snapshot", "status", file])?;
    ensure!(status.contains(", 2, 1, "), "{status}");
    Ok(())
}

/// The database of a stopped etcd has no SHA-256, and room for more pages at its end.
#[test]
fn kvctl_restores_a_data_directory() -> anyhow::Result<()> {
    let etcd = Program::etcd()?;
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start_in(&etcd, &[folder.path().to_owned()], &[])?;
    Caller::new(&cluster.endpoints())?.put("k", "v")?;
    cluster.member(0).terminate()?;
    let (data, new) = (folder.path().join("m0"), folder.path().join("new"));
    let database = data.join("member/snap/db");
    let [data, new, database] = [&data, &new, &database].map(|path| path.display().to_string());
    let kvctl = programs::kvctl()?;
    let restore = |from: &str, more: &[&str]| {
        let words = ["snapshot", "restore", from, "--bump-revision=0", "--data-dir", &new];
        run(&kvctl, &[&words[..], more].concat())
    };
    let said = restore(&database, &[]).err().map(|error| error.to_string()).unwrap_or_default();
    ensure!(said.contains("use --skip-hash-check"), "{said}");
    for (from, more) in [(&data, &[][..]), (&database, &["--skip-hash-check"])] {
        let restored = restore(from, more)?;
        ensure!(restored.contains(" at revision 2 "), "{restored}");
        std::fs::remove_dir_all(&new)?;
    }
    Ok(())
}
