//! kvbench measures kvd beside a greedy client. The command needs Go. The tests check the reports, and not the speed.

use anyhow::{Result, ensure};
use kvd_kit::cluster::Program;

use crate::kvbench::support::{report, rows, seconds, with_enough_samples};

const SHORT: &str = "--rounds=1 --rate=50 --warm-up=0.1";

fn kvd() -> Result<String> {
    Ok(format!("--target=kvd={}", Program::kvd()?.path().display()))
}

#[test]
fn each_greedy_load_is_measured_beside_every_small_write() -> Result<()> {
    let line = format!("greedy {SHORT} --members=1 --at-a-time=4 --listed-pods=60 --connections=2");
    with_enough_samples(|times| {
        let report = report(&line, &[kvd()?, seconds(0.3, times)])?;
        for (row, load) in rows(&report, 4).iter().zip(["none", "events", "lists", "pods"]) {
            assert_eq!(row["load"], load, "{row}");
            assert_eq!(row["small"]["wait"]["count"], 15 * times, "{row}");
            ensure!(row["small"]["failed"] == 0 && row["greedy"]["failed"] == 0, "{row}");
            ensure!(
                (row["greedy"]["per_second"].as_f64() > Some(0.0)) == (load != "none"),
                "{row}"
            );
        }
        Ok(())
    })
}

#[test]
fn the_greedy_client_shares_a_connection_or_uses_another_member() -> Result<()> {
    for more in ["--shared", "--greedy-through=leader"] {
        let lists = "--load=lists --at-a-time=2 --listed-pods=10 --page=4";
        let line = format!("greedy {SHORT} {lists} --through=follower {more}");
        with_enough_samples(|times| {
            let row = &report(&line, &[kvd()?, seconds(0.3, times)])?["rows"][0];
            ensure!(row["greedy"]["per_second"].as_f64() > Some(0.0), "{row}");
            ensure!(row["greedy"]["failed"] == 0, "{row}");
            Ok(())
        })?;
    }
    Ok(())
}
