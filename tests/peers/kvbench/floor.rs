//! kvbench measures its own server, which answers without doing anything.

use anyhow::{Result, ensure};
use kvd_kit::cluster::memory_folder;

use crate::kvbench::support::{kvbench, report, rows, seconds, with_enough_samples};

#[test]
fn the_floor_is_measured_for_every_number_of_clients_and_leaves_nothing() -> Result<()> {
    with_enough_samples(|times| {
        let report = report("run --clients=1,33 --rounds=2", &[seconds(0.2, times)])?;
        for row in rows(&report, 4) {
            ensure!(row["operations"].as_u64() > Some(0), "{row}");
            assert!(row["p50_micros"].as_u64() <= row["p99_micros"].as_u64(), "{row}");
            assert_eq!(row["errors"], 0, "{row}");
        }
        assert_eq!(report["sync_floors"].as_array().map(Vec::len), Some(2));
        Ok(())
    })
}

#[test]
fn the_floor_answers_reads_and_transactions() -> Result<()> {
    let line =
        "run --workload=get,get-serializable,mixed,range,txn --keys=500 --clients=1 --rounds=1";
    with_enough_samples(|times| {
        for row in rows(&report(line, &[seconds(0.3, times)])?, 5) {
            ensure!(row["operations"].as_u64() > Some(0), "{row}");
            assert_eq!(row["errors"], 0, "{row}");
        }
        Ok(())
    })
}

#[test]
fn nothing_to_measure_is_an_error() -> Result<()> {
    let folder = memory_folder()?;
    for line in ["load", "fan-out", "lease-expiry", "greedy", "run --no-floor"] {
        assert!(!kvbench(folder.path(), line, &[])?.status.success(), "{line}");
    }
    Ok(())
}
