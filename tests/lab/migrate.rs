//! The rate at which `kvctl migrate follow` copies a backlog. It needs an idle machine and a release build.

use std::time::{Duration, Instant};

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::Etcd;
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::migration::{Migration, revision, write_backlog};

/// Copies a backlog from `old` into a new cluster. Returns its revisions a second, and the puts a second of one client
/// into the same cluster.
fn rates(old: &Program, new: &Program, members: usize, backlog: usize) -> anyhow::Result<[f64; 2]> {
    let folder = tempfile::tempdir()?;
    let old = Cluster::start_in_memory(old, 1, &[])?;
    let source = Caller::new(&old.endpoints())?;
    source.put("k", "before")?;
    let etcdutl = matches!(new, Program::Etcd(_)).then(|| Etcd::V3_7.program("etcdutl"));
    let etcdutl = etcdutl.transpose()?;
    let (migration, places) =
        Migration::prepare(&old.endpoints(), None, folder.path(), members, etcdutl.as_deref())?;
    let first = revision(&source)?;
    write_backlog(&source, backlog)?;
    let last = revision(&source)?;
    let new = Cluster::start_at(new, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    revision(&target)?;

    let (begun, _follow) = (Instant::now(), migration.follow()?);
    wait::until("the backlog is copied", || Ok(revision(&target)? == last))?;
    let copied = (last - first) as f64 / begun.elapsed().as_secs_f64();
    eprint!("{}", migration.switch()?.lines().next().map_or(String::new(), |it| format!("{it}\n")));

    let (begun, mut puts) = (Instant::now(), 0);
    while begun.elapsed() < Duration::from_secs(2) {
        target.put(&format!("one/{puts}"), vec![b'v'; 500])?;
        puts += 1;
    }
    let one = f64::from(puts) / begun.elapsed().as_secs_f64();
    eprintln!("{members} members: follow {copied:.0} revisions/s, one client {one:.0} puts/s");
    Ok([copied, one])
}

#[test]
fn follow_copies_5000_revisions_a_second_into_kvd() -> anyhow::Result<()> {
    let (etcd, kvd) = (Program::etcd_of(Etcd::V3_7)?, Program::kvd()?);
    let copied = [rates(&etcd, &kvd, 1, 30_000)?[0], rates(&etcd, &kvd, 3, 30_000)?[0]];
    ensure!(copied.iter().all(|rate| *rate >= 5_000.0), "{copied:.0?}");
    Ok(())
}

#[test]
fn follow_copies_into_etcd_what_one_client_can_write() -> anyhow::Result<()> {
    let (kvd, etcd) = (Program::kvd()?, Program::etcd_of(Etcd::V3_7)?);
    let rates = [rates(&kvd, &etcd, 1, 6_000)?, rates(&kvd, &etcd, 3, 6_000)?];
    ensure!(rates.iter().all(|[copied, one]| copied >= one), "{rates:.0?}");
    Ok(())
}
