//! Long runs of an operator's steps, on kvd and on a real etcd, with the gaps in acknowledged writes of both.

use std::path::Path;

use anyhow::{Result, ensure};
use kvd_kit::cluster::Program;
use kvd_kit::settings;
use kvd_tests::operator::report::Report;
use kvd_tests::operator::run::{Orders, run};

/// Steps of each run.
const STEPS: u64 = 15;

/// Only kvd must pass. `KVD_RECORD=1` writes the table to `target/operator.txt`.
#[test]
fn kvd_beside_etcd() -> Result<()> {
    let (mut ours, mut theirs) = (Report::default(), Report::default());
    for seed in settings::seeds(1) {
        let orders = Orders::new(seed, STEPS);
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
