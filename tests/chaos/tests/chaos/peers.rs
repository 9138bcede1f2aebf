//! Runs with Porcupine, a real etcd, and kvd's releases.

mod agreement;
mod support;

use anyhow::{Result, ensure};
use kvd_kit::programs::{Etcd, installed, kvd};

use crate::support::Run;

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
fn a_rolling_upgrade_from_each_release_is_valid() -> Result<()> {
    for release in ["df77319", "a91b04f"] {
        let old = installed(&format!("released/{release}/kvd"))?;
        let flags = format!(
            "--workload=append,watch,kubernetes --faults=upgrade --time=12s --fault-time=1s --upgrade-from={}",
            old.display()
        );
        Run::of(&kvd()?, &flags)?
            .ends(0, &["start-upgrade: m1", "Porcupine, operations: valid"])?;
    }
    Ok(())
}
