//! `kvbench compaction`: what compacting away most of history costs other clients, and when the
//! disk space is free again.
//!
//! Puts are sent at the same rate before and after, so a stalling server cannot hide its stalls.
//! The members report the size of their live data; the device shows the space it takes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::request_op::Request;
use kvd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use serde::Serialize;

use crate::Common;
use crate::bulk::{batch, in_batches, puts};
use crate::connection::Connection;
use crate::drive::{WARM_UP, Window};
use crate::machine::disk_bytes;
use crate::pace::{Pace, Writer, check_value_bytes};
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report};
use crate::table::{Column, table};
use crate::target::{Cluster, Target, status};
use crate::workload::key;

/// Space that the data may take, as a multiple of the live data.
const ROOM: f64 = 1.5;

/// Pause between two checks of the disk space.
const LOOK: Duration = Duration::from_millis(500);

/// Operations of one transaction that deletes keys.
const DELETES: u64 = 100;

/// Arguments of `kvbench compaction`.
#[derive(Args)]
pub(crate) struct CompactionArguments {
    #[command(flatten)]
    common: Common,
    /// Puts before the compaction.
    #[arg(long, default_value_t = 1_000_000)]
    puts: u64,
    /// Keys that are written in rotation; the last put of each stays.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Write each key once, then delete nine of ten, so that the remaining data is scattered.
    #[arg(long)]
    scattered: bool,
    /// Give each put its own revision; otherwise they are sent in transactions.
    #[arg(long)]
    single: bool,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Puts a second during the windows, to separate keys.
    #[arg(long, default_value_t = 1000.0)]
    rate: f64,
    /// Length of the window before the compaction, and of the one that starts with it.
    #[arg(long, default_value_t = 60.0)]
    seconds: f64,
    /// Time for the servers to become idle before the first window.
    #[arg(long, default_value_t = 20.0)]
    rest_seconds: f64,
    /// Rounds for each target.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
}

/// One compaction of one target. Latencies are of puts, from sending to the answer.
#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    puts: u64,
    value_bytes: usize,
    kept: &'static str,
    puts_per_second: f64,
    quiet: Quantiles,
    /// The window that starts with the compaction.
    compacting: Quantiles,
    /// 99th percentile of each second of it, in microseconds.
    compacting_by_second: Vec<u64>,
    /// 99th percentile: compacting ÷ quiet.
    p99_ratio: f64,
    /// Until the compaction request was answered.
    answer_seconds: f64,
    /// From the request until all members' data takes less than 1.5 times the live data; nothing if
    /// that did not happen within the window.
    room_seconds: Option<f64>,
    /// Disk space of one member's folder, before and at the end of the window, and its live data
    /// then.
    disk_before_bytes: u64,
    disk_after_bytes: u64,
    alive_bytes: u64,
    /// Puts that failed, and the text of one error.
    errors: u64,
    error: Option<String>,
}

impl Measurement for Round {
    fn case(&self) -> String {
        let (puts, bytes) = (self.puts, self.value_bytes);
        format!("{puts} puts of {bytes} B, {}, {} puts/s", self.kept, self.puts_per_second)
    }

    fn target(&self) -> &str {
        &self.target
    }

    fn round(&self) -> usize {
        self.round
    }
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: CompactionArguments) -> Result<()> {
    ensure!(arguments.seconds > 0.0, "--seconds must be greater than 0");
    ensure!(arguments.keys >= 128, "--keys must be more than a transaction has operations");
    check_value_bytes(arguments.value_bytes)?;
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        one_turn(&arguments, report, target, round).await
    };
    let line = |row: &Round| {
        format!(
            "p99 {:6} µs quiet, {:6} µs compacting: {:.2}; {} → {} MB with {} MB alive, {:?} s",
            row.quiet.p99_micros,
            row.compacting.p99_micros,
            row.p99_ratio,
            row.disk_before_bytes / 1_000_000,
            row.disk_after_bytes / 1_000_000,
            row.alive_bytes / 1_000_000,
            row.room_seconds,
        )
    };
    arguments.common.in_turns("compaction", arguments.rounds, turn, line, compaction_table).await
}

async fn one_turn(
    arguments: &CompactionArguments,
    report: &mut Report<Round>,
    target: &Target,
    round: usize,
) -> Result<Round> {
    // The test writes more than the default quota before it compacts.
    let cluster =
        arguments.common.start(report, target, &["--quota-backend-bytes=8589934592"]).await?;
    write_history(arguments, &cluster).await?;
    cluster.caught_up().await?;
    tokio::time::sleep(Duration::from_secs_f64(arguments.rest_seconds)).await;
    compact(arguments, &cluster, target, round).await
}

async fn write_history(arguments: &CompactionArguments, cluster: &Cluster) -> Result<()> {
    let (count, bytes) = (arguments.puts, arguments.value_bytes);
    let keys = if arguments.scattered { u64::MAX } else { arguments.keys };
    let batch = if arguments.single { 1 } else { batch(bytes) };
    in_batches(cluster, count, batch, 1, puts(keys, bytes)).await?;
    if arguments.scattered {
        // Deletes nine of ten keys, in order.
        let delete = |number: u64| {
            let key = key(number / 9 * 10 + 1 + number % 9);
            Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
        };
        in_batches(cluster, count / 10 * 9, DELETES, 1, delete).await?;
    }
    Ok(())
}

async fn compact(
    arguments: &CompactionArguments,
    cluster: &Cluster,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let urls = cluster.urls_leader_first().await?;
    let pace = Pace {
        per_second: arguments.rate,
        prefix: "paced/",
        keys: 20_000,
        value_bytes: arguments.value_bytes,
    };
    let length = Duration::from_secs_f64(arguments.seconds);
    let quiet_from = Instant::now() + WARM_UP;
    let writer = Writer::start(&urls[0], pace, quiet_from - WARM_UP)?;
    tokio::time::sleep_until((quiet_from + length).into()).await;
    let disk_before_bytes = disk_bytes(cluster.folder())? / cluster.urls().len() as u64;
    let revision = status(&urls[0]).await?.header.context("a header")?.revision;
    let begin = Instant::now();
    let mut kv = KvClient::new(Connection::open(&urls[0]).await?);
    kv.compact(CompactionRequest { revision, physical: false }).await?;
    let answer_seconds = begin.elapsed().as_secs_f64();
    let room_seconds = room_comes_back(cluster, begin, begin + length).await?;
    tokio::time::sleep_until((begin + length).into()).await;
    let end = Instant::now();
    let (disk_after_bytes, alive_bytes) = room(cluster).await?;
    let written = writer.finish().await?;
    let quiet = Window { from: quiet_from, until: quiet_from + length };
    let quiet = Quantiles::of(&written.latencies(quiet)?);
    let compacting = Quantiles::of(&written.latencies(Window { from: begin, until: end })?);
    let second = |number| {
        let from = begin + Duration::from_secs(number);
        let latencies = written.latencies(Window { from, until: from + Duration::from_secs(1) })?;
        Ok(latencies.value_at_quantile(0.99))
    };
    let compacting_by_second = (0..length.as_secs()).map(second).collect::<Result<_>>()?;
    Ok(Round {
        target: target.name.clone(),
        round,
        puts: arguments.puts,
        value_bytes: arguments.value_bytes,
        kept: if arguments.scattered {
            "a tenth kept, scattered"
        } else {
            "the last of each key kept"
        },
        puts_per_second: arguments.rate,
        p99_ratio: compacting.p99_micros as f64 / quiet.p99_micros.max(1) as f64,
        quiet,
        compacting,
        compacting_by_second,
        answer_seconds,
        room_seconds,
        disk_before_bytes,
        disk_after_bytes,
        alive_bytes,
        errors: written.errors.0,
        error: written.errors.1,
    })
}

/// When the data fell below its limit for good; nothing if it did not before `end`. Live data
/// shrinks during the compaction, so only the last time counts.
async fn room_comes_back(cluster: &Cluster, begin: Instant, end: Instant) -> Result<Option<f64>> {
    let mut since = None;
    while Instant::now() < end {
        let (disk, alive) = room(cluster).await?;
        if disk as f64 > ROOM * alive as f64 {
            since = None;
        } else if since.is_none() {
            since = Some(begin.elapsed().as_secs_f64());
        }
        tokio::time::sleep(LOOK).await;
    }
    Ok(since)
}

/// Disk space of a member's folder, and the size of its live data.
async fn room(cluster: &Cluster) -> Result<(u64, u64)> {
    let urls = cluster.urls();
    let alive = status(&urls[0]).await?.db_size_in_use;
    Ok((disk_bytes(cluster.folder())? / urls.len() as u64, u64::try_from(alive)?))
}

fn compaction_table(rows: &[Round]) -> String {
    table(
        "Latency of puts at a given rate, milliseconds, before a compaction of all that can go and from its beginning \
         on; seconds until a member's folder takes less than 1.5 times what is alive in it (-1: not in this window).",
        rows,
        &[
            Column::compared("quiet p99", 2, |row: &Round| row.quiet.p99_micros as f64 / 1e3),
            Column::compared("compacting p99", 2, |row| row.compacting.p99_micros as f64 / 1e3),
            Column::plain("compacting max", 2, |row| row.compacting.max_micros as f64 / 1e3),
            Column::plain("compacting ÷ quiet p99", 2, |row| row.p99_ratio),
            Column::plain("room after s", 1, |row| row.room_seconds.unwrap_or(-1.0)),
            Column::plain("MB before", 0, |row| row.disk_before_bytes as f64 / 1e6),
            Column::plain("MB after", 0, |row| row.disk_after_bytes as f64 / 1e6),
            Column::plain("MB alive", 0, |row| row.alive_bytes as f64 / 1e6),
            Column::plain("errors", 0, |row| row.errors as f64),
        ],
    )
}
