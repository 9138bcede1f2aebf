//! `kvbench ceilings`: how fast a store could be on a machine with more processors.
//!
//! Work that only one thread does ends at one processor, however many the machine has. So each thread's processor time
//! for an operation says at which rate it would be full. The members' threads are told apart by their names, so a store
//! whose threads all do the same work shows no ceiling here.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use crate::Common;
use crate::drive::{ClientKind, Load, WARM_UP, drive};
use crate::process::{ThreadUsage, threads_of};
use crate::report::{Measurement, Report, target_and_round};
use crate::table::{Column, table};
use crate::target::{Cluster, Target};
use crate::watchers::{KeyRange, Plan, Watchers};
use crate::workload::Workload;

/// Threads in the table: the others are far from full.
const SHOWN: usize = 6;

/// Arguments of `kvbench ceilings`.
#[derive(Args)]
pub(crate) struct CeilingsArguments {
    #[command(flatten)]
    common: Common,
    /// The operation: `put`, or `txn` for guarded updates.
    #[arg(long, value_enum, default_value = "put")]
    workload: Workload,
    /// Concurrent clients.
    #[arg(long, default_value_t = 1000)]
    clients: usize,
    /// Bytes of a value.
    #[arg(long, default_value_t = 300)]
    value_bytes: usize,
    /// Watchers of all keys, each with its own stream.
    #[arg(long, default_value_t = 0)]
    watchers: usize,
    /// Length of a window.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Rounds for each target.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    workload: &'static str,
    value_bytes: usize,
    watchers: usize,
    per_second: f64,
    /// The busiest threads of the leader, the busiest first.
    threads: Vec<Ceiling>,
    errors: u64,
}

/// One thread's share in an operation.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Ceiling {
    thread: String,
    /// Its processor time for an operation.
    micros: f64,
    /// Operations a second at which the thread would have no time left.
    full_at: f64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        let (workload, bytes, watchers) = (self.workload, self.value_bytes, self.watchers);
        format!("{workload}, {bytes} B, {watchers} watchers")
    }

    target_and_round!();
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: CeilingsArguments) -> Result<()> {
    ensure!(arguments.seconds > 0.0, "--seconds must be greater than 0");
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        let cluster = arguments.common.start(report, target).await?;
        one_turn(&arguments, &cluster, target, round).await
    };
    let line = |row: &Round| {
        let mut text = format!("{:.0} a second; the leader's threads are full at", row.per_second);
        for ceiling in row.threads.iter().take(SHOWN) {
            text += &format!("  {} {:.0}", ceiling.thread, ceiling.full_at);
        }
        text
    };
    arguments.common.in_turns("ceilings", arguments.rounds, turn, line, shown).await
}

async fn one_turn(
    arguments: &CeilingsArguments,
    cluster: &Cluster,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let window = Duration::from_secs_f64(arguments.seconds);
    let load = Load {
        workload: arguments.workload,
        clients: arguments.clients,
        connections: None,
        client: ClientKind::Lean,
        window,
        keys: 20_000,
        value_bytes: arguments.value_bytes,
        threads: 1,
    };
    let watchers = if arguments.watchers > 0 {
        Some(Watchers::open(plan(arguments, cluster).await?).await?)
    } else {
        None
    };
    let leader = cluster.pid(cluster.leader().await?);
    let threads = async {
        tokio::time::sleep(WARM_UP + window / 4).await;
        let before = threads_of(leader)?;
        tokio::time::sleep(window / 2).await;
        anyhow::Ok((before, threads_of(leader)?))
    };
    let (measured, threads) = tokio::join!(drive(cluster, load), threads);
    let (measured, (before, after)) = (measured?, threads?);
    // The watchers' values carry no sequence numbers, so there is no last event to wait for.
    drop(watchers);
    let per_second = measured.operations() as f64 / measured.seconds;
    ensure!(per_second > 0.0, "no operation succeeded: {:?}", measured.errors.1);
    Ok(Round {
        target: target.name.clone(),
        round,
        workload: arguments.workload.name(),
        value_bytes: arguments.value_bytes,
        watchers: arguments.watchers,
        per_second,
        threads: ceilings(&before, &after, window.as_secs_f64() / 2.0, per_second),
        errors: measured.errors.0,
    })
}

async fn plan(arguments: &CeilingsArguments, cluster: &Cluster) -> Result<Plan> {
    let all = KeyRange { key: "\0".into(), range_end: "\0".into() };
    Ok(Plan {
        streams: vec![vec![all]; arguments.watchers],
        urls: cluster.urls_leader_first().await?,
        connections: arguments.watchers,
        threads: 1,
    })
}

/// Each thread's processor time for an operation, from its time before and after a span of that many seconds.
fn ceilings(
    before: &[ThreadUsage],
    after: &[ThreadUsage],
    seconds: f64,
    per_second: f64,
) -> Vec<Ceiling> {
    let mut ceilings: Vec<Ceiling> = after
        .iter()
        .filter_map(|thread| {
            let earlier = before.iter().find(|earlier| earlier.id == thread.id);
            let used = thread.cpu_seconds - earlier.map_or(0.0, |earlier| earlier.cpu_seconds);
            let share = used / seconds;
            (share > 0.0).then(|| Ceiling {
                thread: thread.name.clone(),
                micros: share * 1e6 / per_second,
                full_at: per_second / share,
            })
        })
        .collect();
    ceilings.sort_by(|one, other| other.micros.total_cmp(&one.micros));
    ceilings
}

fn shown(rows: &[Round]) -> String {
    let mut text = table(
        "Operations a second, and the rate at which the leader's busiest thread would be full.",
        rows,
        &[
            Column::compared("ops/s", 0, |row: &Round| row.per_second),
            Column::compared("first full at", 0, |row| {
                row.threads.first().map_or(0.0, |thread| thread.full_at)
            }),
            Column::plain("errors", 0, |row| row.errors as f64),
        ],
    );
    text += "\n| target | round | thread of the leader | µs for an operation | full at |\n|---|--:|---|--:|--:|\n";
    for row in rows {
        for Ceiling { thread, micros, full_at } in row.threads.iter().take(SHOWN) {
            let (target, round) = (&row.target, row.round);
            text += &format!("| {target} | {round} | {thread} | {micros:.2} | {full_at:.0} |\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_full_when_its_share_is_one() {
        let usage =
            |id, name: &str, cpu_seconds| ThreadUsage { id, name: name.into(), cpu_seconds };
        let before = [usage(1, "apply", 1.0), usage(2, "idle", 3.0)];
        let after = [usage(1, "apply", 1.5), usage(2, "idle", 3.0), usage(3, "new", 1.0)];
        let found = ceilings(&before, &after, 2.0, 10_000.0);
        let ceiling =
            |thread: &str, micros, full_at| Ceiling { thread: thread.into(), micros, full_at };
        assert_eq!(found, [ceiling("new", 50.0, 20_000.0), ceiling("apply", 25.0, 40_000.0)]);
    }
}
