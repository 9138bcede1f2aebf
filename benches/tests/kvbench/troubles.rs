//! kvbench measures kvd and etcd beside a greedy client and with a sick member. The commands need Go.
//!
//! The tests check the reports, and that each fault reaches its member. They judge no time but by a lower limit.

use anyhow::{Result, ensure};
use kvd_kit::cluster::Program;

use crate::support::{report, rows, seconds, target, with_enough_samples};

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

#[test]
fn the_clients_of_etcd_wait_for_a_leader_that_is_slow_or_cannot_be_called() -> Result<()> {
    let faults = "--fault=slow-leader,uncallable-leader --sync-delay=400";
    let line = format!("sick {SHORT} {faults} --quiet-seconds=0.2 --timeout=2");
    with_enough_samples(|times| {
        for row in rows(&report(&line, &[target()?, seconds(1.0, times)])?, 2) {
            ensure!(row["recovery"]["gap_max_seconds"].as_f64() > Some(0.3), "{row}");
        }
        Ok(())
    })
}

/// The command fails unless it has delayed a sync, and kvd syncs its log by other calls than etcd.
#[test]
fn a_follower_of_kvd_is_slowed_and_paused() -> Result<()> {
    let line = format!("sick {SHORT} --fault=slow-follower,paused-follower --quiet-seconds=0.2");
    with_enough_samples(|times| {
        for row in rows(&report(&line, &[kvd()?, seconds(0.5, times)])?, 2) {
            ensure!(row["recovery"]["sick"]["count"].as_u64() >= Some(20), "{row}");
            assert!(row["pods"]["wait"]["count"].as_u64() > Some(100), "{row}");
        }
        Ok(())
    })
}
