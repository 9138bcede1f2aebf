//! The directory `member/snap`: start scripts find it, etcd stops at it, and kvd's releases are not confused by it.

use std::fs;

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::running;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::refusal::{Refusal, picture};

use super::upgrade::install;

#[test]
fn every_data_directory_gets_it_and_keeps_etcd_out() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let installed = folder.path().join("kvd");
    let released = |commit| programs::installed(&format!("released/{commit}/kvd"));
    install(&released("df77319")?, &installed)?;
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "v")?;
    let member = cluster.member(0);
    let snap = member.data_dir().join("member/snap");
    for program in [programs::kvd()?, released("df77319")?, released("a91b04f")?] {
        member.terminate()?;
        install(&program, &installed)?;
        member.restart()?;
        ensure!(caller.get("k")?.is_some(), "{}", program.display());
        ensure!(snap.is_dir() && picture(&snap)?.is_empty(), "{}", program.display());
    }

    member.terminate()?;
    let before = picture(member.data_dir())?;
    for etcd in [Etcd::V3_4, Etcd::V3_5, Etcd::V3_6, Etcd::V3_7] {
        let ended = Refusal::of(&etcd.program("etcd")?, member.arguments(), None)?;
        ensure!(ended.code == Some(1) && ended.stderr.contains("member/snap"), "{ended:?}");
    }
    ensure!(picture(member.data_dir())? == before, "etcd has changed the directory");

    // This creates an empty database, which is neither a backup nor etcd's data.
    let mut defrag = programs::command(Etcd::V3_6.program("etcdutl")?);
    running::output(defrag.args(["defrag", "--data-dir"]).arg(member.data_dir()), b"")?;
    install(&programs::kvd()?, &installed)?;
    member.arguments_mut().push("--adopt-etcd-data".to_owned());
    member.restart()?;
    member.wait_log("member/snap/db has none of this member's data")?;
    ensure!(caller.get("k")?.is_some() && !snap.join("db").exists());

    // Takeovers once left a file of this name.
    member.terminate()?;
    fs::remove_dir_all(&snap)?;
    fs::write(&snap, "")?;
    member.restart()?;
    ensure!(snap.is_dir());
    Ok(())
}
