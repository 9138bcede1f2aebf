//! Runs of kvd-chaos with Porcupine, a real etcd, and kvd's releases.

use anyhow::{Result, ensure};
use kvd_kit::programs::{Etcd, installed, kvd};
use kvd_tests::chaos::Run;

#[test]
fn both_checkers_see_etcd_lose_updates_without_fencing() -> Result<()> {
    let flags = "--workload=lock-unfenced --faults=none --time=12s";
    let texts = ["kvd-check, operations: invalid", "Porcupine, operations: invalid"];
    let results =
        Run::of(&Etcd::V3_7.program("etcd")?, flags)?.ends(1, &texts)?.file("results.edn")?;
    ensure!(!results.contains("agreement"), "{results}");
    Ok(())
}

#[test]
fn a_rolling_upgrade_from_the_previous_release_is_valid() -> Result<()> {
    let flags = format!(
        "--workload=append,watch,kubernetes --faults=upgrade --rounds=3 --fault-time=2s --users --quotas \
         --upgrade-from={}",
        installed("released/e0150d2/kvd")?.display()
    );
    Run::of(&kvd()?, &flags)?
        .ends(0, &["start-upgrade: m2", "Porcupine, operations: valid"])
        .map(drop)
}

#[test]
fn users_quotas_and_large_values_outlast_merges_and_the_removal_of_dictionaries() -> Result<()> {
    let flags = "--workload=large,set,lock,kubernetes --faults=kill,pause,members,swallow --users --quotas \
                 --rate=400 --time=70s --fault-time=8s --timeout=3s";
    let texts = ["quotas: valid", "upkeep: valid", "Porcupine, operations: valid"];
    let history = Run::of(&kvd()?, flags)?.ends(0, &texts)?.file("history.edn")?;
    ensure!(history.contains("database space exceeded"), "no write met a full quota");
    Ok(())
}
