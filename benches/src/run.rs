//! `kvbench run`: workloads × numbers of clients × rounds, with the targets alternating.
//!
//! Only one cluster runs at a time, and each starts with fresh data. The rounds of a workload go A
//! B A B, so a drift of the machine affects all targets alike.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use crate::Common;
use crate::bulk::fill;
use crate::drive::{ClientKind, Load, drive};
use crate::floor::{self, measure_sync};
use crate::report::{Report, Round, run_table, say};
use crate::target::Target;
use crate::workload::Workload;

/// Longest time for measuring the disk; never longer than a window.
const SYNC_FLOOR_MAX: Duration = Duration::from_secs(2);

/// Arguments of `kvbench run`.
#[derive(Args)]
pub(crate) struct RunArguments {
    #[command(flatten)]
    common: Common,
    /// Workloads to run.
    #[arg(long = "workload", value_delimiter = ',', default_value = "put")]
    workloads: Vec<Workload>,
    /// Numbers of concurrent clients, measured one after the other.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256")]
    clients: Vec<usize>,
    /// Numbers of connections that the clients share [default: one for every 32 clients].
    #[arg(long, value_delimiter = ',')]
    connections: Vec<usize>,
    /// The library that the clients use.
    #[arg(long, value_enum, default_value = "lean")]
    client: ClientKind,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Keys that are overwritten or read; for workloads that read, they are loaded beforehand.
    #[arg(long, default_value_t = 20_000)]
    keys: u64,
    /// Length of a window.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Windows of each target for each workload and number of clients.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Do not measure the floors: the server that does nothing, and the raw disk.
    #[arg(long)]
    no_floor: bool,
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: RunArguments) -> Result<()> {
    ensure!(arguments.seconds > 0.0, "--seconds must be greater than 0");
    ensure!(!arguments.clients.contains(&0), "--clients must be at least one");
    ensure!(!arguments.connections.contains(&0), "--connections must be at least one");
    ensure!(
        !(arguments.no_floor && arguments.common.targets.is_empty()),
        "there is nothing to measure; give --target"
    );
    let folder = arguments.common.disk_folder()?;
    let mut report = Report::new("run");
    if !arguments.no_floor {
        let length = SYNC_FLOOR_MAX.min(Duration::from_secs_f64(arguments.seconds));
        for threads in [1, arguments.common.members.max(2)] {
            report.sync_floors.push(measure_sync(&folder, threads, length)?);
        }
    }
    for &workload in &arguments.workloads {
        for round in 1..=arguments.rounds {
            for target in turn(&arguments, workload)? {
                one_turn(&arguments, &mut report, &target, workload, round).await?;
            }
        }
    }
    report.publish(&arguments.common.results, &run_table(&report.rows))
}

/// The targets of a round.
fn turn(arguments: &RunArguments, workload: Workload) -> Result<Vec<Target>> {
    let mut targets = arguments.common.targets.clone();
    if !arguments.no_floor && floor::WORKLOADS.contains(&workload) {
        targets.push(Target::floor(arguments.value_bytes)?);
    }
    Ok(targets)
}

/// One round of one target: a fresh cluster, all numbers of clients.
async fn one_turn(
    arguments: &RunArguments,
    report: &mut Report<Round>,
    target: &Target,
    workload: Workload,
    round: usize,
) -> Result<()> {
    let common = &arguments.common;
    let cluster = common.start(report, target).await?;
    let idle = cluster.usage()?;
    if workload.reads() {
        fill(&cluster, arguments.keys, arguments.value_bytes, arguments.threads).await?;
        // A serializable read returns only what its member has applied.
        cluster.caught_up().await?;
    }
    let connections = arguments.connections.iter().copied().map(Some);
    let connections: Vec<_> =
        connections.chain(arguments.connections.is_empty().then_some(None)).collect();
    let loads =
        arguments.clients.iter().flat_map(|clients| connections.iter().map(|on| (*clients, *on)));
    for (clients, connections) in loads {
        let load = Load {
            workload,
            clients,
            connections,
            client: arguments.client,
            window: Duration::from_secs_f64(arguments.seconds),
            keys: arguments.keys,
            value_bytes: arguments.value_bytes,
            threads: arguments.threads,
        };
        let measured = drive(&cluster, load).await?;
        let row = Round::new(target, load, round, &measured, idle, cluster.usage()?);
        say(&format!(
            "{:16} {:4} clients on {:<4} round {round}  {:8}  {:9.0} ops/s  p50 {:7} µs  p99 {:7} µs  {} errors",
            row.workload,
            row.clients,
            row.connections,
            row.target,
            row.per_second,
            row.p50_micros,
            row.p99_micros,
            row.errors
        ));
        report.rows.push(row);
    }
    Ok(())
}
