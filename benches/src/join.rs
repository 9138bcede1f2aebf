//! `kvbench join`: what a new member costs other clients, and how soon it votes.
//!
//! Puts are sent at the same rate before and while it joins, so a stalling server cannot hide its
//! stalls. Every target gets the same calls: add a learner, start it, and promote it once that is
//! allowed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest};
use serde::Serialize;
use tonic::Code;

use crate::Common;
use crate::bulk::fill;
use crate::connection::Connection;
use crate::drive::{WARM_UP, Window};
use crate::pace::{Pace, Writer, check_value_bytes};
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report};
use crate::table::{Column, table};
use crate::target::{Cluster, Target};

/// Pause between two attempts to promote.
const POLL: Duration = Duration::from_millis(50);

/// Arguments of `kvbench join`.
#[derive(Args)]
pub(crate) struct JoinArguments {
    #[command(flatten)]
    common: Common,
    /// Keys in the store before the join, which the new member must receive.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 1024)]
    value_bytes: usize,
    /// Puts a second, during the whole round.
    #[arg(long, default_value_t = 2000.0)]
    rate: f64,
    /// Length of the quiet window before the member joins.
    #[arg(long, default_value_t = 10.0)]
    quiet_seconds: f64,
    /// Seconds after which it is an error if the new member does not vote.
    #[arg(long, default_value_t = 600)]
    joined_seconds_max: u64,
    /// Rounds for each target.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
}

/// One member that joined. Latencies are of puts, from sending to the answer.
#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    keys: u64,
    value_bytes: usize,
    puts_per_second: f64,
    quiet: Quantiles,
    /// From the call that adds the member until it votes.
    joining: Quantiles,
    /// From the start of its process until it votes.
    joined_seconds: f64,
    /// Until it answered a linearizable read.
    serves_seconds: f64,
    /// Puts that failed during the whole round, and the text of one error.
    errors: u64,
    error: Option<String>,
    /// Longest delay of the load generator itself before a put was sent, microseconds.
    delay_max_micros: u64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        let (keys, bytes, rate) = (self.keys, self.value_bytes, self.puts_per_second);
        format!("{keys} keys of {bytes} B, {rate} puts/s")
    }

    fn target(&self) -> &str {
        &self.target
    }

    fn round(&self) -> usize {
        self.round
    }
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: JoinArguments) -> Result<()> {
    check_value_bytes(arguments.value_bytes)?;
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        one_turn(&arguments, report, target, round).await
    };
    let line = |row: &Round| {
        format!(
            "votes after {:.1} s; puts meanwhile p99.9 {} µs, longest {} µs",
            row.joined_seconds, row.joining.p999_micros, row.joining.max_micros
        )
    };
    arguments.common.in_turns("join", arguments.rounds, turn, line, join_table).await
}

async fn one_turn(
    arguments: &JoinArguments,
    report: &mut Report<Round>,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let common = &arguments.common;
    let mut cluster = common.start(report, target, &[]).await?;
    fill(&cluster, arguments.keys, arguments.value_bytes, 1).await?;
    cluster.caught_up().await?;
    let leader = cluster.urls_leader_first().await?.remove(0);
    let pace = Pace {
        per_second: arguments.rate,
        prefix: "bench/",
        keys: 20_000,
        value_bytes: arguments.value_bytes,
    };
    let quiet_from = Instant::now() + WARM_UP;
    let writer = Writer::start(&leader, pace, quiet_from - WARM_UP)?;
    tokio::time::sleep(WARM_UP + Duration::from_secs_f64(arguments.quiet_seconds)).await;
    let begin = Instant::now();
    let (joined, votes) = join(&mut cluster, &leader, arguments.joined_seconds_max).await?;
    cluster.answers(common.members, false).await?;
    let serves = joined.elapsed();
    let written = writer.finish().await?;
    let window = |from, until| Window { from, until };
    let quiet = written.latencies(window(quiet_from, begin))?;
    let joining = written.latencies(window(begin, votes))?;
    let delays = written.delays(window(quiet_from, votes))?;
    Ok(Round {
        target: target.name.clone(),
        round,
        keys: arguments.keys,
        value_bytes: arguments.value_bytes,
        puts_per_second: arguments.rate,
        quiet: Quantiles::of(&quiet),
        joining: Quantiles::of(&joining),
        joined_seconds: (votes - joined).as_secs_f64(),
        serves_seconds: serves.as_secs_f64(),
        errors: written.errors.0,
        error: written.errors.1,
        delay_max_micros: delays.max(),
    })
}

/// Adds a member, starts it and promotes it. Returns when it was started, and when it became a
/// voter.
pub(crate) async fn join(
    cluster: &mut Cluster,
    leader: &str,
    seconds_max: u64,
) -> Result<(Instant, Instant)> {
    let mut members = ClusterClient::new(Connection::open(leader).await?);
    let (plan, peer_url) = cluster.another()?;
    let added =
        members.member_add(MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner: true });
    let id = added.await?.into_inner().member.context("the answer names the member")?.id;
    let begin = Instant::now();
    cluster.join(plan)?;
    loop {
        match members.member_promote(MemberPromoteRequest { id }).await {
            Ok(_) => return Ok((begin, Instant::now())),
            // The learner is not in sync yet, or the leader has not heard from it yet.
            Err(status)
                if matches!(status.code(), Code::FailedPrecondition | Code::Unavailable) =>
            {
                let waited = begin.elapsed();
                ensure!(waited.as_secs() < seconds_max, "no vote after {waited:?}: {status}");
            }
            Err(status) => return Err(status.into()),
        }
        tokio::time::sleep(POLL).await;
    }
}

fn join_table(rows: &[Round]) -> String {
    table(
        "Latency of puts at a given rate, milliseconds, before and while a member joins; seconds \
         until it votes.",
        rows,
        &[
            Column::compared("votes after s", 1, |row: &Round| row.joined_seconds),
            Column::compared("quiet p99.9", 2, |row| row.quiet.p999_micros as f64 / 1e3),
            Column::compared("joining p50", 2, |row| row.joining.p50_micros as f64 / 1e3),
            Column::compared("joining p99", 2, |row| row.joining.p99_micros as f64 / 1e3),
            Column::compared("joining p99.9", 2, |row| row.joining.p999_micros as f64 / 1e3),
            Column::compared("joining max", 2, |row| row.joining.max_micros as f64 / 1e3),
            Column::plain("errors", 0, |row| row.errors as f64),
        ],
    )
}
