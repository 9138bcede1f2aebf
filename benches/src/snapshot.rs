//! `kvbench snapshot`: what snapshots cost other clients.
//!
//! Puts are sent at the same rate before and meanwhile, so a stalling server cannot hide its
//! stalls. Each snapshot is read to its end.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use kvd_proto::etcdserverpb::SnapshotRequest;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use serde::Serialize;

use crate::Common;
use crate::bulk::fill;
use crate::connection::Connection;
use crate::pace::{Disturbed, Pace, check_value_bytes, disturb};
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report, target_and_round};
use crate::table::{Column, table};
use crate::target::{Cluster, Target};

/// Arguments of `kvbench snapshot`.
#[derive(Args)]
pub(crate) struct SnapshotArguments {
    #[command(flatten)]
    common: Common,
    /// Keys in the store.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 1024)]
    value_bytes: usize,
    /// Puts a second, during the whole round.
    #[arg(long, default_value_t = 1000.0)]
    rate: f64,
    /// Length of the quiet window, and the minimum for the window in which snapshots are taken from
    /// the leader, one after the other.
    #[arg(long, default_value_t = 20.0)]
    seconds: f64,
    /// Rounds for each target.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
}

/// Snapshots of one target. Latencies are of puts, from sending to the answer.
#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    keys: u64,
    value_bytes: usize,
    puts_per_second: f64,
    quiet: Quantiles,
    /// While snapshots are taken.
    saving: Quantiles,
    /// 99.9th percentile: saving ÷ quiet.
    p999_ratio: f64,
    snapshots: u64,
    /// Throughput of all snapshots together.
    bytes_per_second: f64,
    /// Puts that failed, and the text of one error.
    errors: u64,
    error: Option<String>,
}

impl Measurement for Round {
    fn case(&self) -> String {
        let (keys, bytes, rate) = (self.keys, self.value_bytes, self.puts_per_second);
        format!("{keys} keys of {bytes} B, {rate} puts/s")
    }

    target_and_round!();
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: SnapshotArguments) -> Result<()> {
    ensure!(arguments.seconds > 0.0, "--seconds must be greater than 0");
    check_value_bytes(arguments.value_bytes)?;
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        let cluster = arguments.common.start(report, target).await?;
        fill(&cluster, arguments.keys, arguments.value_bytes, 1).await?;
        cluster.caught_up().await?;
        take_snapshots(&arguments, &cluster, target, round).await
    };
    let line = |row: &Round| {
        format!(
            "{} snapshots at {:.0} MB/s; puts p99.9 {} µs quiet, {} µs meanwhile",
            row.snapshots,
            row.bytes_per_second / 1e6,
            row.quiet.p999_micros,
            row.saving.p999_micros
        )
    };
    arguments.common.in_turns("snapshot", arguments.rounds, turn, line, snapshot_table).await
}

async fn take_snapshots(
    arguments: &SnapshotArguments,
    cluster: &Cluster,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let leader = cluster.urls_leader_first().await?.remove(0);
    let pace = Pace {
        per_second: arguments.rate,
        prefix: "paced/",
        keys: 20_000,
        value_bytes: arguments.value_bytes,
    };
    let length = Duration::from_secs_f64(arguments.seconds);
    let snapshots = async {
        let (begin, mut snapshots, mut bytes) = (Instant::now(), 0, 0);
        while begin.elapsed() < length {
            bytes += read_snapshot(&leader).await?;
            snapshots += 1;
        }
        Ok((snapshots, bytes as f64 / begin.elapsed().as_secs_f64()))
    };
    let (disturbed, (snapshots, bytes_per_second)) =
        disturb(&leader, pace, length, snapshots).await?;
    let Disturbed { quiet, meanwhile: saving, errors: (errors, error) } = disturbed;
    Ok(Round {
        target: target.name.clone(),
        round,
        keys: arguments.keys,
        value_bytes: arguments.value_bytes,
        puts_per_second: arguments.rate,
        p999_ratio: saving.p999_micros as f64 / quiet.p999_micros.max(1) as f64,
        quiet,
        saving,
        snapshots,
        bytes_per_second,
        errors,
        error,
    })
}

/// Reads a snapshot of this member, discards it, and returns its size.
async fn read_snapshot(url: &str) -> Result<u64> {
    let mut client = MaintenanceClient::new(Connection::open(url).await?);
    let mut pieces = client.snapshot(SnapshotRequest {}).await?.into_inner();
    let (mut bytes, mut left) = (0, 0);
    while let Some(piece) = pieces.message().await? {
        bytes += piece.blob.len() as u64;
        left = piece.remaining_bytes;
    }
    ensure!(bytes > 0 && left == 0, "the snapshot ended {left} bytes before its end");
    Ok(bytes)
}

fn snapshot_table(rows: &[Round]) -> String {
    table(
        "Latency of puts at a given rate, milliseconds, before and while snapshots are taken from the leader.",
        rows,
        &[
            Column::compared("quiet p99.9", 2, |row: &Round| row.quiet.p999_micros as f64 / 1e3),
            Column::compared("saving p99", 2, |row| row.saving.p99_micros as f64 / 1e3),
            Column::compared("saving p99.9", 2, |row| row.saving.p999_micros as f64 / 1e3),
            Column::plain("saving max", 2, |row| row.saving.max_micros as f64 / 1e3),
            Column::plain("saving ÷ quiet p99", 2, |row| {
                row.saving.p99_micros as f64 / row.quiet.p99_micros.max(1) as f64
            }),
            Column::plain("saving ÷ quiet p99.9", 2, |row| row.p999_ratio),
            Column::compared("snapshots MB/s", 0, |row| row.bytes_per_second / 1e6),
            Column::plain("errors", 0, |row| row.errors as f64),
        ],
    )
}
