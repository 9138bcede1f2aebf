//! `kvbench greedy`: what one greedy client costs a client that sends few small writes, and the rate that the greedy
//! client gets.
//!
//! Both use etcd's official client with the keys of Kubernetes. Each load gets a fresh cluster.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::Common;
use crate::report::{Measurement, Report, target_and_round};
use crate::steady::{Gain, Steady, SteadyArguments, Waits, seconds};
use crate::table::{Column, table};
use crate::target::{Target, status};

/// Arguments of `kvbench greedy`.
#[derive(Args)]
pub(crate) struct GreedyArguments {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    steady: SteadyArguments,
    /// Loads of the greedy client, measured one after the other.
    #[arg(long = "load", value_delimiter = ',', default_value = "none,events,lists,pods")]
    loads: Vec<Greed>,
    /// Requests of the greedy client at a time [default: 3,000 events, 30 lists, 1,000 pods].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    at_a_time: Option<u32>,
    /// Pods of 13 KB in a list.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    listed_pods: u32,
    /// Pods in one response of a list [default: all].
    #[arg(long)]
    page: Option<u32>,
    /// Members that get the small writes.
    #[arg(long, default_value = "all")]
    through: Through,
    /// Members that get the greedy load [default: the same].
    #[arg(long)]
    greedy_through: Option<Through>,
    /// Connections of the greedy client to each of its members.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Send both loads from one process on the same connections, as one kube-apiserver does.
    #[arg(long, conflicts_with_all = ["greedy_through", "connections"])]
    shared: bool,
    /// Length of a window.
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
    /// Rounds for each target and load.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// A load of the greedy client.
#[derive(Clone, Copy, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Greed {
    /// There is no greedy client.
    None,
    /// It creates events of 1 KB.
    Events,
    /// It lists pods of 13 KB.
    Lists,
    /// It updates pods of 13 KB.
    Pods,
}

impl Greed {
    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Events => "events",
            Self::Lists => "lists",
            Self::Pods => "pods",
        }
    }
}

/// The members that a client connects to.
#[derive(Clone, Copy, ValueEnum)]
enum Through {
    /// All members in turn.
    All,
    /// The leader.
    Leader,
    /// One follower.
    Follower,
    /// A second follower.
    OtherFollower,
}

impl Through {
    /// Chooses from the URLs of all members, of which the leader's is the first.
    fn choose(self, urls: &[String]) -> Result<&[String]> {
        let place = match self {
            Self::All => return Ok(urls),
            Self::Leader => 0,
            Self::Follower => 1,
            Self::OtherFollower => 2,
        };
        urls.get(place..=place).context("there is no such follower; give more --members")
    }
}

/// One window of one target.
#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    load: Greed,
    small: Waits,
    greedy: Gain,
    /// Raft terms that began under the load. An overloaded cluster should keep its leader.
    new_terms: u64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        self.load.name().to_owned()
    }

    target_and_round!();
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: GreedyArguments) -> Result<()> {
    ensure!(arguments.rounds > 0, "--rounds must be at least one");
    let steady = Steady::build(&arguments.common, &arguments.steady).await?;
    let turn = async |report: &mut Report<Round>, load: Greed, target: &Target, round: usize| {
        one_turn(&arguments, &steady, report, load, target, round).await
    };
    let line = |row: &Round| {
        format!(
            "{:6}  p99 {:7} µs, {} failed; greedy {:.1} a second, {} failed",
            row.load.name(),
            row.small.wait.p99_micros,
            row.small.failed,
            row.greedy.per_second,
            row.greedy.failed
        )
    };
    let (loads, rounds) = (&arguments.loads, arguments.rounds);
    arguments.common.cases_in_turns("greedy", loads, rounds, turn, line, greedy_table).await
}

async fn one_turn(
    arguments: &GreedyArguments,
    steady: &Steady<'_>,
    report: &mut Report<Round>,
    load: Greed,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let cluster = arguments.common.start(report, target).await?;
    let urls = cluster.urls_leader_first().await?;
    let mut flags = vec![
        format!("-greedy={}", load.name()),
        format!("-at-a-time={}", arguments.at_a_time.unwrap_or(0)),
        format!("-listed-pods={}", arguments.listed_pods),
        format!("-page={}", arguments.page.unwrap_or(0)),
        format!("-connections={}", arguments.connections),
        format!("-shared={}", arguments.shared),
    ];
    if let Some(through) = arguments.greedy_through {
        flags.push(format!("-greedy-urls={}", through.choose(&urls)?.join(",")));
    }
    let term = status(&urls[0]).await?.raft_term;
    let outcome = steady.run(arguments.through.choose(&urls)?, arguments.seconds, &flags).await?;
    Ok(Round {
        target: target.name.clone(),
        round,
        load,
        small: outcome.small.waits()?,
        greedy: outcome.greedy,
        new_terms: status(&urls[0]).await?.raft_term.saturating_sub(term),
    })
}

fn greedy_table(rows: &[Round]) -> String {
    table(
        "Waits of small writes at a given rate, milliseconds, beside each load of a greedy client; \
         that client's events, lists or updates a second.",
        rows,
        &[
            Column::plain("p50", 1, |row: &Round| row.small.wait.p50_micros as f64 / 1e3),
            Column::compared("p99", 1, |row| row.small.wait.p99_micros as f64 / 1e3),
            Column::plain("longest", 1, |row| row.small.wait.max_micros as f64 / 1e3),
            Column::plain("client's delay p99", 1, |row| row.small.delay.p99_micros as f64 / 1e3),
            Column::plain("failed", 0, |row| row.small.failed as f64),
            Column::compared("greedy /s", 1, |row| row.greedy.per_second),
            Column::plain("greedy failed", 0, |row| row.greedy.failed as f64),
            Column::plain("new terms", 0, |row| row.new_terms as f64),
        ],
    )
}
