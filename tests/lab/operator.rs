//! Long runs of an operator's steps, on kvd and on a real etcd, with the gaps in acknowledged writes of both.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use kvd_kit::cluster::Program;
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::settings;
use kvd_tests::operator::plan::Kind;
use kvd_tests::operator::report::Report;
use kvd_tests::operator::run::{Orders, run};

/// Steps of each run.
const STEPS: u64 = 15;

#[test]
fn sick_members_lose_nothing() -> Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        for seed in settings::seeds(2) {
            let orders = Orders::new(seed, 6, Kind::SICKNESSES.to_vec());
            if let Some(failure) = run(&Program::kvd()?, &orders).failure {
                bail!("{failure}");
            }
        }
        Ok(())
    })
}

/// Only kvd must pass. `KVD_RECORD=1` writes the table to `target/operator.txt`.
#[test]
fn kvd_beside_etcd() -> Result<()> {
    in_private_mounts(&["mkfs.ext4"], compare)
}

fn compare() -> Result<()> {
    let (mut ours, mut theirs) = (Report::default(), Report::default());
    for seed in settings::seeds(1) {
        let orders = Orders::new(seed, STEPS, Kind::ALL.to_vec());
        for (program, report) in [(Program::kvd()?, &mut ours), (Program::etcd()?, &mut theirs)] {
            let run = run(&program, &orders);
            report.add(run.taken);
            report
                .failures
                .extend(run.failure.map(|failure| format!("KVD_SEED={seed}\n{failure}")));
        }
        if settings::is_recording() {
            ours.write(&theirs, &Path::new(env!("CARGO_TARGET_TMPDIR")).join("../operator.txt"))?;
        }
    }
    eprintln!("{}\n{}", ours.table(&theirs), ours.refusals());
    ensure!(ours.failures.is_empty(), "{}", ours.failures.join("\n\n"));
    Ok(())
}
