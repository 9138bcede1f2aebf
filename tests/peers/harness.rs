//! kvd starts in test harnesses that were written for etcd.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use kvd_kit::programs;
use kvd_tests::process::{Process, free_port};

/// Starts kvd like test harnesses of etcd: named `etcd`, on a terminal, with all their flags. Each line must be JSON
/// with etcd's keys, and one must say that the server is ready.
#[test]
fn a_harness_for_etcd_starts_kvd() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    std::os::unix::fs::symlink(programs::kvd()?, folder.path().join("etcd"))?;
    let (client, peer, metrics) = (free_port()?, free_port()?, free_port()?);
    let line = format!(
        "./etcd --name=test-0 --listen-client-urls=http://localhost:{client} \
         --advertise-client-urls=http://localhost:{client} --listen-peer-urls=http://localhost:{peer} \
         --initial-advertise-peer-urls=http://localhost:{peer} --initial-cluster-token=new \
         --initial-cluster=test-0=http://localhost:{peer} --initial-cluster-state=new \
         --listen-metrics-urls=http://localhost:{metrics} --snapshot-count=10000 --log-level=info \
         --snapshot-catchup-entries=100 --quota-backend-bytes=2147483648 --metrics=extensive \
         --max-concurrent-streams=9 --election-timeout=1000 --heartbeat-interval=100 --pre-vote=true \
         --strict-reconfig-check=false --watch-progress-notify-interval=100ms --corrupt-check-time=1s \
         --compact-hash-check-time=1s --compaction-batch-limit=10 --compaction-sleep-interval=1ms \
         --bootstrap-defrag-threshold-megabytes=0 --warning-unary-request-duration=300ms \
         --feature-gates=CompactHashCheck=true,InitialCorruptCheck=true --enable-pprof=false"
    );
    let mut command = programs::command(programs::find("script")?);
    command.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    command.current_dir(folder.path()).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut harness = Process(command.spawn()?);
    let output = harness.0.stdout.take().context("a pipe was asked for")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        let event: serde_json::Value =
            serde_json::from_str(line.trim()).with_context(|| line.clone())?;
        for key in ["level", "ts", "caller", "msg"] {
            ensure!(event[key].is_string(), "{line} has no {key}");
        }
        ensure!(event["level"] != "error", "{line}");
        if event["msg"] == "ready to serve client requests" {
            ensure!(
                folder.path().join("test-0.etcd/member").is_dir(),
                "etcd's default of --data-dir"
            );
            return harness.end_children();
        }
    }
    anyhow::bail!("it ended before it was ready")
}
