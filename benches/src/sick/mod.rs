//! `kvbench sick`: what one sick member costs the clients of the others.
//!
//! The same open loop runs before, during and after the fault, through the healthy members only. Each fault gets a
//! fresh cluster.

mod fault;
mod recovery;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use kvd_cluster::Plan;
use kvd_proto::etcdserverpb::StatusResponse;
use serde::Serialize;
use tokio::time::{sleep, sleep_until, timeout};

use self::fault::{Fault, Fixture, Kit};
use self::recovery::Recovery;
use crate::Common;
use crate::report::{Measurement, Report, say};
use crate::steady::{Steady, SteadyArguments, Waits, seconds};
use crate::table::{Column, table};
use crate::target::{Seat, Target, status};

/// The writes go on for this time after the fault, because the member's return may disturb them too.
const AFTER: Duration = Duration::from_secs(1);

/// How long a healthy member may take to report its status.
const STATUS_MAX: Duration = Duration::from_secs(30);

/// Arguments of `kvbench sick`.
#[derive(Args)]
pub(crate) struct SickArguments {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    steady: SteadyArguments,
    /// Faults, measured one after the other.
    #[arg(
        long = "fault",
        value_delimiter = ',',
        default_value = "frozen-leader,uncallable-leader,slow-leader,frozen-follower"
    )]
    cases: Vec<Case>,
    /// Writes of pods of 13 KB a second, beside the small writes.
    #[arg(long, default_value_t = 100)]
    pod_rate: u32,
    /// Length of the quiet window before the fault.
    #[arg(long, default_value = "3", value_parser = seconds)]
    quiet_seconds: Duration,
    /// Length of the fault.
    #[arg(long, default_value = "20", value_parser = seconds)]
    seconds: Duration,
    /// Milliseconds that a slow disk adds to each sync.
    #[arg(long, default_value_t = 100)]
    sync_delay: u32,
    /// Rounds for each target and fault.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// A fault, and the member that has it.
#[derive(Clone, Copy, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Case {
    /// The leader's file system is frozen; needs root.
    FrozenLeader,
    /// The leader's peer port swallows all, while its own calls arrive.
    UncallableLeader,
    /// Each sync of the leader is delayed.
    SlowLeader,
    /// A follower's file system is frozen; needs root.
    FrozenFollower,
    /// Each sync of a follower is delayed.
    SlowFollower,
    /// A follower's process is stopped.
    PausedFollower,
}

impl Case {
    fn fault(self) -> Fault {
        match self {
            Self::FrozenLeader | Self::FrozenFollower => Fault::FrozenDisk,
            Self::UncallableLeader => Fault::SwallowingPort,
            Self::SlowLeader | Self::SlowFollower => Fault::SlowSyncs,
            Self::PausedFollower => Fault::PausedProcess,
        }
    }

    fn strikes_leader(self) -> bool {
        matches!(self, Self::FrozenLeader | Self::UncallableLeader | Self::SlowLeader)
    }
}

/// One fault of one target.
#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    fault: Case,
    /// All small writes, before, during and after the fault.
    small: Waits,
    pods: Waits,
    recovery: Recovery,
    /// Whether a healthy member knows of another leader at the end of the fault.
    has_other_leader: bool,
    /// Raft terms that began from the start of the fault until the end of the writes.
    new_terms: u64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        self.fault.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn target(&self) -> &str {
        &self.target
    }

    fn round(&self) -> usize {
        self.round
    }
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: SickArguments) -> Result<()> {
    let (common, cases) = (&arguments.common, &arguments.cases);
    ensure!(common.members >= 3, "a quorum without the sick member needs --members 3 or more");
    ensure!(arguments.steady.rate > 0, "--rate must be at least one");
    ensure!(arguments.rounds > 0, "--rounds must be at least one");
    common.ensure_targets()?;
    if cases.iter().any(|case| case.fault() == Fault::FrozenDisk) {
        fault::enter_private_mounts()?;
    }
    let steady = Steady::build(common, &arguments.steady).await?;
    let delay = Duration::from_millis(arguments.sync_delay.into());
    let kit = Kit::build(common.disk_folder()?, delay).await?;
    let turn = async |report: &mut Report<Round>, case: Case, target: &Target, round: usize| {
        one_turn(&arguments, (&steady, &kit), report, case, target, round).await
    };
    let line = |row: &Round| {
        format!(
            "{:17}  {} of {} failed, longest wait {} ms, longest gap {:.2} s",
            row.case(),
            row.small.failed,
            row.small.wait.count,
            row.small.wait.max_micros / 1000,
            row.recovery.gap_max_seconds
        )
    };
    common.cases_in_turns("sick", cases, arguments.rounds, turn, line, sick_table).await
}

async fn one_turn(
    arguments: &SickArguments,
    (steady, kit): (&Steady<'_>, &Kit),
    report: &mut Report<Round>,
    case: Case,
    target: &Target,
    round: usize,
) -> Result<Round> {
    // An interruption drops these in reverse order: the fault ends, then the members, then their disks.
    let mut fixtures: Vec<Fixture> = Vec::new();
    // Every member gets a fixture, so that the members differ only by the fault.
    let mut fit = |plan: &mut Plan, seat: Seat<'_>| {
        fixtures.push(kit.fit(case.fault(), plan, seat)?);
        anyhow::Ok(())
    };
    let cluster = arguments.common.start_fitted(report, target, &[], &mut fit).await?;
    let leader = cluster.leader().await?;
    let mut healthy = cluster.urls();
    let sick = if case.strikes_leader() { leader } else { (leader + 1) % healthy.len() };
    healthy.remove(sick);

    let window = arguments.quiet_seconds + arguments.seconds + AFTER;
    let flags = [format!("-pod-rate={}", arguments.pod_rate)];
    let running = steady.start(&healthy, window, &flags).await?;
    sleep_until((running.opened + arguments.quiet_seconds).into()).await;
    let before = view(&healthy[0]).await?;
    ensure!(cluster.leader().await? == leader, "the leader has changed before the fault");
    let from = running.opened.elapsed();
    let sickness = fixtures[sick].strike(cluster.member(sick))?;
    say(&format!("{:8} round {round}  {} is sick", target.name, cluster.member(sick).name()));
    sleep(arguments.seconds).await;
    let during = view(&healthy[0]).await?;
    let until = running.opened.elapsed().min(window);
    sickness.end()?;

    let outcome = running.finish().await?;
    Ok(Round {
        target: target.name.clone(),
        round,
        fault: case,
        small: outcome.small.waits()?,
        pods: outcome.pods.waits()?,
        recovery: Recovery::of(&outcome.small.each, from..until)?,
        has_other_leader: ![0, before.leader].contains(&during.leader),
        new_terms: view(&healthy[0]).await?.raft_term.saturating_sub(before.raft_term),
    })
}

/// The status of a healthy member.
async fn view(url: &str) -> Result<StatusResponse> {
    timeout(STATUS_MAX, status(url)).await.context("a healthy member reports no status")?
}

fn sick_table(rows: &[Round]) -> String {
    table(
        "Small writes at a given rate through the healthy members, while one member is sick. Waits \
         are in milliseconds. The gap is the longest time without an acknowledged write. \
         \"Recovered\" is the time from which p99 is at most twice the quiet one; inf means not \
         before the end of the fault.",
        rows,
        &[
            Column::plain("writes", 0, |row: &Round| row.small.wait.count as f64),
            Column::plain("failed", 0, |row| row.small.failed as f64),
            Column::plain("failed pods", 0, |row| row.pods.failed as f64),
            Column::compared("longest wait", 0, |row| row.small.wait.max_micros as f64 / 1e3),
            Column::compared("longest gap s", 2, |row| row.recovery.gap_max_seconds),
            Column::plain("quiet p99", 1, |row| row.recovery.quiet.p99_micros as f64 / 1e3),
            Column::plain("sick p99", 1, |row| row.recovery.sick.p99_micros as f64 / 1e3),
            Column::plain("recovered s", 1, |row| {
                row.recovery.recovered_seconds.unwrap_or(f64::INFINITY)
            }),
            Column::plain("other leader", 0, |row| u8::from(row.has_other_leader).into()),
            Column::plain("new terms", 0, |row| row.new_terms as f64),
        ],
    )
}
