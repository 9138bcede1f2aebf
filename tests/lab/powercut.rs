//! Power cuts during writes, on real file systems: no acknowledged write is lost.

use std::path::PathBuf;

use anyhow::Context as _;
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::settings::{runs, seed};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::ledger::Ledger;
use kvd_tests::fault::load::{Load, Shape};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Frequent checkpoints, so that cuts happen during checkpoints and while the log is purged.
const FLAGS: [&str; 2] = ["--snapshot-count=300", "--snapshot-catchup-entries=50"];

#[test]
fn one_member_on_ext4() -> anyhow::Result<()> {
    cut(Kind::Ext4, 1)
}

#[test]
fn one_member_on_xfs() -> anyhow::Result<()> {
    cut(Kind::Xfs, 1)
}

/// The whole rack loses power: all members at once.
#[test]
fn three_members_on_ext4() -> anyhow::Result<()> {
    cut(Kind::Ext4, 3)
}

#[test]
fn three_members_on_xfs() -> anyhow::Result<()> {
    cut(Kind::Xfs, 3)
}

/// Cuts the power, mounts, starts, and reads every acknowledged write.
fn cut(kind: Kind, members: usize) -> anyhow::Result<()> {
    in_private_mounts(&[kind.maker()], || {
        let mut random = StdRng::seed_from_u64(seed());
        let disk = LoopDisk::new(kind, 3 << 30)?;
        let folders: Vec<PathBuf> = vec![disk.path().to_owned(); members];
        let mut cluster = Cluster::start_in(&Program::kvd()?, &folders, &FLAGS.map(str::to_owned))?;
        let endpoints = cluster.endpoints();
        let caller = Caller::new(&endpoints)?;
        let mut ledger = Ledger::default();
        for round in 0..runs(3) {
            let prefix = format!("c{round:03}/");
            // Large values go into files of their own.
            let value_bytes = if round % 2 == 0 { 5000 } else { 500 };
            let shape = Shape { prefix, writers: 8, value_bytes };
            let load = Load::start(&endpoints, shape)?;
            load.wait_acknowledged(random.random_range(50..800))?;
            disk.cut_power()?;
            for at in 0..members {
                // A member that cannot sync must stop by itself with the reason, because unsynced data may not survive.
                let status = cluster.member(at).wait_end()?;
                anyhow::ensure!(!status.success(), "a member without a disk ended well");
            }
            ledger.merge(load.stop()?);
            disk.restore_power()?;
            for at in 0..members {
                cluster.member(at).spawn()?;
            }
            for member in cluster.members() {
                member.wait_ready().with_context(|| format!("after cut {round}"))?;
            }
            for endpoint in &endpoints {
                let (kvs, revision) = caller.all(endpoint, "c")?;
                ledger.ensure_holds(&kvs, revision).with_context(|| format!("cut {round}"))?;
            }
            caller.ensure_same_hashes()?;
        }
        let (acknowledged, unknown) = (ledger.acknowledged(), ledger.unknown());
        eprintln!("{acknowledged} acknowledged, {unknown} unknown, none lost");
        Ok(())
    })
}
