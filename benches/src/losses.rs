//! `kvbench losses`: compares a build with an earlier one in the main loads, and fails if one has become slower.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use kvd_proto::etcdserverpb::PutRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use serde::Serialize;

use crate::bulk::fill;
use crate::connection::Connection;
use crate::drive::{ClientKind, Load, drive};
use crate::pace::{LAST, SEQUENCE_BYTES, value};
use crate::report::{Measurement, Report, median, ratios, target_and_round};
use crate::table::{Column, table};
use crate::target::{Cluster, Target};
use crate::watchers::{KeyRange, Plan, Watchers};
use crate::workload::{Workload, value_pool};
use crate::{Common, density};

/// A smaller loss is not reported, even if each round has it.
const NOISE: f64 = 0.05;

const KEYS: u64 = 20_000;
const VALUE_BYTES: usize = 256;
const THREADS: usize = 2;
const WATCHERS: usize = 2_000;
const WATCHED_PUTS: u32 = 300;
const SMALL_CLUSTERS: usize = 5;

/// Arguments of `kvbench losses`.
#[derive(Args)]
pub(crate) struct LossesArguments {
    #[command(flatten)]
    common: Common,
    /// Length of a window.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Rounds of each load. Fewer ones take noise for a loss more often.
    #[arg(long, default_value_t = 6)]
    rounds: usize,
}

#[derive(Clone, Copy, Debug)]
enum Case {
    /// So many clients on so many connections, with mTLS or without.
    Requests(Workload, usize, usize, bool),
    Watchers,
    SmallClusters,
}

const CASES: [Case; 9] = [
    Case::Requests(Workload::Put, 1, 1, false),
    Case::Requests(Workload::Put, 64, 8, false),
    Case::Requests(Workload::Put, 64, 8, true),
    Case::Requests(Workload::Put, 1_000, 100, false),
    Case::Requests(Workload::Put, 1_000, 100, true),
    Case::Requests(Workload::Get, 1_000, 100, false),
    Case::Requests(Workload::Get, 64, 8, true),
    Case::Watchers,
    Case::SmallClusters,
];

#[derive(Serialize)]
struct Round {
    case: String,
    target: String,
    round: usize,
    /// More is better.
    figure: f64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        self.case.clone()
    }

    target_and_round!();
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: LossesArguments) -> Result<()> {
    let LossesArguments { common, seconds, rounds } = arguments;
    let [new, old] = &common.targets[..] else {
        anyhow::bail!("give two targets: the new build, and then the earlier one");
    };
    ensure!(seconds > 0.0 && rounds > 0, "--seconds and --rounds must be greater than 0");
    let turn = async |report: &mut Report<Round>, case, target: &Target, round| {
        let window = Duration::from_secs_f64(seconds);
        let (case, figure) = measure(&common, report, target, case, window).await?;
        Ok(Round { case, target: target.name.clone(), round, figure })
    };
    let line = |row: &Round| format!("{}: {:.0}", row.case, row.figure);
    let found = RefCell::new(Vec::new());
    let judged = |rows: &[Round]| {
        found.replace(losses(rows, &new.name, &old.name));
        table("More is better.", rows, &[Column::compared("figure", 0, |row: &Round| row.figure)])
    };
    common.cases_in_turns("losses", &CASES, rounds, turn, line, judged).await?;
    let found = found.take();
    ensure!(found.is_empty(), "{} is slower than {}:\n{}", new.name, old.name, found.join("\n"));
    Ok(())
}

/// The cases that are slower in every round, and in the median by more than the noise.
fn losses(rows: &[Round], new: &str, old: &str) -> Vec<String> {
    let lost = rows.chunk_by(|a, b| a.case == b.case).filter_map(|rows| {
        let pairs = ratios(&Vec::from_iter(rows), new, old, |row| row.figure);
        let (is_steady, ratio) = (pairs.iter().all(|ratio| *ratio < 1.0), median(pairs));
        (is_steady && ratio < 1.0 - NOISE).then(|| format!("{}: {ratio:.2} times", rows[0].case))
    });
    lost.collect()
}

/// Returns the name of the figure, and the figure.
async fn measure(
    common: &Common,
    report: &mut Report<Round>,
    target: &Target,
    case: Case,
    window: Duration,
) -> Result<(String, f64)> {
    match case {
        Case::Requests(workload, clients, connections, is_encrypted) => {
            let target = if is_encrypted { &target.encrypted() } else { target };
            let cluster = common.start(report, target).await?;
            if workload.reads() {
                fill(&cluster, KEYS, VALUE_BYTES, THREADS).await?;
            }
            let (client, connections) = (ClientKind::Lean, Some(connections));
            let load = Load {
                workload,
                clients,
                connections,
                client,
                window,
                keys: KEYS,
                value_bytes: VALUE_BYTES,
                threads: THREADS,
            };
            let measured = drive(&cluster, load).await?;
            let encryption = if is_encrypted { ", mTLS" } else { "" };
            let name = format!("{}/s, {clients} clients{encryption}", workload.name());
            Ok((name, measured.operations() as f64 / measured.seconds))
        }
        Case::Watchers => {
            let cluster = common.start(report, target).await?;
            Ok((format!("events/s, {WATCHERS} watchers"), events_per_second(&cluster).await?))
        }
        Case::SmallClusters => {
            let target = &target.encrypted();
            let usual = density::Conditions::default();
            let row =
                density::measure(common, report, target, SMALL_CLUSTERS, 3 * window, usual).await?;
            Ok(("idle control planes for one core".to_owned(), 1e3 / row.cpu_millis))
        }
    }
}

/// Each watcher has a connection of its own. The puts are due a millisecond apart.
async fn events_per_second(cluster: &Cluster) -> Result<f64> {
    let (urls, key) = (cluster.urls_leader_first().await?, Bytes::from_static(b"watched"));
    let kv = KvClient::new(Connection::open(&urls[0]).await?);
    let streams = vec![vec![KeyRange { key: key.clone(), range_end: Bytes::new() }]; WATCHERS];
    let plan = Plan { streams, urls, connections: WATCHERS, threads: THREADS };
    let (watchers, pool) = (Watchers::open(plan).await?, value_pool(SEQUENCE_BYTES));
    let begin = Instant::now();
    let put = async |sequence: u32, due_millis: u32| {
        tokio::time::sleep_until((begin + Duration::from_millis(due_millis.into())).into()).await;
        let (key, value) = (key.clone(), value(&pool, SEQUENCE_BYTES, sequence));
        kv.clone().put(PutRequest { key, value, ..Default::default() }).await
    };
    try_join_all((0..WATCHED_PUTS).map(|sequence| put(sequence, sequence))).await?;
    put(LAST, 0).await?;
    let events: usize = watchers.finish().await?.iter().map(Vec::len).sum();
    Ok(events as f64 / begin.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_and_clear_loss_is_named() {
        let cases =
            [("steady", [80.0, 90.0, 85.0]), ("noisy", [80.0, 101.0, 85.0]), ("small", [99.0; 3])];
        let rows = cases.into_iter().flat_map(|(case, figures)| {
            (1..).zip(figures).flat_map(move |(round, figure)| {
                [("new", figure), ("old", 100.0)].map(|(target, figure)| Round {
                    case: case.into(),
                    target: target.into(),
                    round,
                    figure,
                })
            })
        });
        assert_eq!(losses(&Vec::from_iter(rows), "new", "old"), ["steady: 0.85 times"]);
    }
}
