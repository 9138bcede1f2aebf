//! Runs of kvd-chaos that need namespaces and disks of their own.

use anyhow::{Result, ensure};
use kvd_kit::programs::{Etcd, ensure_root, kvd};
use kvd_tests::chaos::Run;

#[test]
fn a_minute_of_all_workloads_and_mixed_faults_is_valid() -> Result<()> {
    ensure_root()?;
    let flags = "--workload=register,set,append,wr,lock,watch,lease,request-id,kubernetes,backup \
                 --faults=all --mix=2 --time=1m --fault-time=2s";
    let run = Run::of(&kvd()?, flags)?.ends(0, &["Porcupine, operations: valid"])?;
    ensure!(run.file("index.html")?.contains("restores"), "no backup was restored");
    Ok(())
}

/// The first round aims at the leader, and the second at followers.
#[test]
fn all_steps_of_an_operator_between_other_faults_are_valid() -> Result<()> {
    ensure_root()?;
    let flags = "--workload=append,watch,lease,kubernetes --faults=operator,power-cut,disk-stall,disk-full \
                 --rounds=2 --fault-time=2s --tls --users --quotas";
    Run::of(&kvd()?, flags)?.ends(0, &["Porcupine, operations: valid"]).map(drop)
}

#[test]
fn a_server_that_does_not_sync_loses_writes() -> Result<()> {
    ensure_root()?;
    let flags = "--workload=set --faults=power-cut --time=30s --fault-time=2s";
    let etcd = Etcd::V3_7.program("etcd")?;
    let unsafe_flags = format!("{flags} --server-flag=--unsafe-no-fsync");
    Run::of(&etcd, &unsafe_flags)?.ends(1, &["kvd-check, requests: invalid"])?;
    Run::of(&etcd, &flags.replace("30s", "4s"))?.ends(0, &["start-power-cut"])?;
    Ok(())
}
