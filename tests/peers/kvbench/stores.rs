//! kvbench starts a store and measures it. The tests check the reports, and not the speed.

use anyhow::{Result, ensure};
use kvd_kit::cluster::memory_folder;

use crate::kvbench::support::{
    kvbench, on_both_stores, report, rows, seconds, with_enough_samples,
};

fn workloads_succeed(workloads: &[&str]) -> Result<()> {
    on_both_stores(|target| {
        let line = format!(
            "run --workload={} --clients=2 --rounds=1 --no-floor --keys=1000",
            workloads.join(",")
        );
        with_enough_samples(|times| {
            for row in
                rows(&report(&line, &[target.clone(), seconds(0.3, times)])?, workloads.len())
            {
                ensure!(row["operations"].as_u64() > Some(0), "{row}");
                ensure!(row["server_cpu_micros"].as_f64() > Some(0.0), "{row}");
                assert_eq!(row["errors"], 0, "{row}");
            }
            Ok(())
        })
    })
}

#[test]
fn every_workload_that_writes_succeeds() -> Result<()> {
    workloads_succeed(&["put", "put-follower", "mixed", "txn", "grant", "keep-alive"])
}

#[test]
fn every_workload_that_reads_succeeds() -> Result<()> {
    workloads_succeed(&["get", "get-serializable", "range", "list", "count"])
}

#[test]
fn a_store_comes_back_after_kill() -> Result<()> {
    on_both_stores(|target| {
        let row = &report("restart --keys=1000 --rounds=1", &[target])?["rows"][0];
        assert!(row["follower_linearizable_seconds"].as_f64() > Some(0.0), "{row}");
        assert!(row["failover_seconds"].as_f64() > Some(0.0), "{row}");
        Ok(())
    })
}

#[test]
fn every_watcher_gets_every_event_on_streams_of_its_own_or_shared() -> Result<()> {
    on_both_stores(|target| {
        for more in ["--keys=5", "--streams=3 --connections=2"] {
            let line = format!("fan-out --members=1 --watchers=12 --events=1200 --rounds=1 {more}");
            with_enough_samples(|times| {
                let row = &report(&line, &[target.clone(), seconds(0.5, times)])?["rows"][0];
                let lag = &row["lag"]["from_sent"];
                // Fifty puts are due in half a second. On a busy machine, some are sent too late, or some of the warm-up's
                // are sent in the window.
                let events = lag["count"].as_u64().unwrap_or_default();
                ensure!((300..=1200 * u64::from(times)).contains(&events), "{row}");
                assert!(events.is_multiple_of(12), "{row}");
                let median = lag["p50_micros"].as_u64();
                assert!(median > Some(0) && median <= lag["max_micros"].as_u64(), "{row}");
                assert!(row["lag"]["from_answer"]["p50_micros"].as_u64() <= median, "{row}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

fn leases_end(more: &str) -> Result<()> {
    on_both_stores(|target| {
        with_enough_samples(|times| {
            // The shortest lease that etcd grants lives for two seconds.
            let windows = format!("--ttl={} --quiet-seconds={}", 5 * times, 0.5 * f64::from(times));
            let line = format!("lease-expiry --members=1 --rate=100 {windows} {more}");
            let row = &report(&line, std::slice::from_ref(&target))?["rows"][0];
            let puts = row["quiet"]["count"].as_u64().unwrap_or_default();
            ensure!((25..=100 * u64::from(times)).contains(&puts), "{row}");
            ensure!(row["expiry"]["count"].as_u64() > Some(0), "{row}");
            assert!(row["all_gone_seconds"].as_f64() > Some(0.0), "{row}");
            assert_eq!(row["errors"], 0, "{row}");
            Ok(())
        })
    })
}

#[test]
fn leases_end_with_their_keys() -> Result<()> {
    leases_end("--leases=250")
}

#[test]
fn leases_end_without_keys() -> Result<()> {
    leases_end("--leases=250 --without-keys")
}

#[test]
fn leases_that_are_granted_too_slowly_are_an_error() -> Result<()> {
    on_both_stores(|target| {
        let line = "lease-expiry --members=1 --leases=10 --ttl=40 --quiet-seconds=50";
        let output = kvbench(memory_folder()?.path(), line, &[target])?;
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && message.contains("give --ttl"), "{message}");
        Ok(())
    })
}

#[test]
fn each_of_several_clusters_serves_its_control_plane() -> Result<()> {
    on_both_stores(|target| {
        let target = target.replace("=store=", "=store=tls:");
        let report =
            report("density --clusters=2 --members=1 --seconds=1 --neighbour=flooded", &[target])?;
        let row = &rows(&report, 1)[0];
        assert_eq!((&row["writes"]["count"], &row["errors"]), (&3.into(), &0.into()), "{row}");
        assert!(
            row["proportional_bytes"].as_f64() > Some(1e6)
                && row["disk_bytes"].as_f64() > Some(230e3),
            "{row}"
        );
        Ok(())
    })
}
