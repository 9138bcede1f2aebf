//! `kvbench restart`: how long a member and a whole cluster are unavailable after kill -9.
//!
//! All keys are loaded before anything is killed. A server is back once it answers a request; an
//! open port is not enough.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use crate::Common;
use crate::bulk::fill;
use crate::process::Usage;
use crate::report::{Report, median, say};
use crate::target::{Cluster, Target};

/// Arguments of `kvbench restart`.
#[derive(Args)]
pub(crate) struct RestartArguments {
    #[command(flatten)]
    common: Common,
    /// Keys in the store.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Kills of each kind per target, on one loaded cluster.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// One restart: the time until each kind of answer.
#[derive(Serialize)]
struct Restarted {
    target: String,
    round: usize,
    keys: u64,
    /// One follower: from its start to its first serializable answer, seconds.
    follower_serializable_seconds: f64,
    /// One follower: from its start to its first linearizable answer.
    follower_linearizable_seconds: f64,
    /// All members: from their start to the first linearizable answer of one of them.
    cluster_linearizable_seconds: f64,
    /// The leader: from its death to the first linearizable answer of another member.
    failover_seconds: f64,
    /// The follower's resident memory before it was killed, and the most until it answered again.
    follower_bytes: u64,
    follower_start_bytes: u64,
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: RestartArguments) -> Result<()> {
    ensure!(!arguments.common.targets.is_empty(), "there is nothing to measure; give --target");
    let mut report = Report::new("restart");
    let common = &arguments.common;
    for target in &common.targets {
        let mut cluster = common.start(&mut report, target).await?;
        fill(&cluster, arguments.keys, arguments.value_bytes, 1).await?;
        for round in 1..=arguments.rounds {
            let row = one_round(&arguments, &mut cluster, target, round).await?;
            say(&format!(
                "{:8} round {round}  follower {:.3} s  cluster {:.3} s  fail-over {:.3} s",
                row.target,
                row.follower_linearizable_seconds,
                row.cluster_linearizable_seconds,
                row.failover_seconds
            ));
            report.rows.push(row);
        }
    }
    report.publish(&common.results, &table(&common.targets, &report.rows))
}

async fn one_round(
    arguments: &RestartArguments,
    cluster: &mut Cluster,
    target: &Target,
    round: usize,
) -> Result<Restarted> {
    let members = arguments.common.members;
    let follower = (cluster.leader().await? + 1) % members;
    let memory = |cluster: &Cluster| Usage::of(cluster.pid(follower));
    let before = memory(cluster)?.resident_bytes;
    cluster.kill(follower)?;
    cluster.restart(follower)?;
    let begin = Instant::now();
    cluster.answers(follower, true).await?;
    let serializable = begin.elapsed();
    cluster.answers(follower, false).await?;
    let linearizable = begin.elapsed();
    let start = memory(cluster)?.peak_bytes;

    let failover = fail_over(cluster, members).await?;

    for number in 0..members {
        cluster.kill(number)?;
    }
    for number in 0..members {
        cluster.restart(number)?;
    }
    let whole = cluster.answers(0, false).await?;
    cluster.ready().await?;
    Ok(Restarted {
        target: target.name.clone(),
        round,
        keys: arguments.keys,
        follower_serializable_seconds: serializable.as_secs_f64(),
        follower_linearizable_seconds: linearizable.as_secs_f64(),
        cluster_linearizable_seconds: whole.as_secs_f64(),
        failover_seconds: failover.as_secs_f64(),
        follower_bytes: before,
        follower_start_bytes: start,
    })
}

/// Kills the leader and waits for another member to answer; `None` if there is no other member.
async fn fail_over(cluster: &mut Cluster, members: usize) -> Result<Duration> {
    if members < 3 {
        return Ok(Duration::ZERO);
    }
    let leader = cluster.leader().await?;
    cluster.kill(leader)?;
    let failover = cluster.answers((leader + 1) % members, false).await?;
    cluster.restart(leader)?;
    cluster.ready().await?;
    Ok(failover)
}

fn table(targets: &[Target], rows: &[Restarted]) -> String {
    let mut text = String::from(
        "Seconds from the start of the process (fail-over: from the death of the leader) to an \
         answer; medians (longest). Memory is a follower's in MB, before it was killed and at most \
         until it answered again.\n\n\
         | target | keys | follower, serializable | follower, linearizable | all members | fail-over | memory before | memory at the start |\n\
         |---|--:|--:|--:|--:|--:|--:|--:|\n",
    );
    for target in targets {
        let own: Vec<&Restarted> = rows.iter().filter(|row| row.target == target.name).collect();
        let Some(row) = own.first() else { continue };
        let cell = |figure: fn(&Restarted) -> f64| {
            let figures: Vec<f64> = own.iter().map(|row| figure(row)).collect();
            let longest = figures.iter().copied().fold(0.0, f64::max);
            format!("{:.3} ({longest:.3})", median(figures))
        };
        let megabytes = |bytes: fn(&Restarted) -> u64| {
            let most = own.iter().map(|row| bytes(row)).max().unwrap_or(0);
            most / 1_000_000
        };
        text.push_str(&format!(
            "| {} | {} | {} | {} | {} | {} | {} | {} |\n",
            row.target,
            row.keys,
            cell(|row| row.follower_serializable_seconds),
            cell(|row| row.follower_linearizable_seconds),
            cell(|row| row.cluster_linearizable_seconds),
            cell(|row| row.failover_seconds),
            megabytes(|row| row.follower_bytes),
            megabytes(|row| row.follower_start_bytes),
        ));
    }
    text
}
