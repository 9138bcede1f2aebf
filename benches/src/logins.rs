//! `kvbench logins`: what guessed passwords cost clients that are logged in.
//!
//! Puts are sent at the same rate before and meanwhile.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use kvd_proto::etcdserverpb::AuthenticateRequest;
use kvd_proto::etcdserverpb::auth_client::AuthClient;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::Common;
use crate::connection::Connection;
use crate::pace::{Pace, disturb};
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report};
use crate::table::{Column, table};
use crate::target::Target;
use crate::users::USER;

/// Logins that wait for their answers. A store that answers slowly gets fewer a second.
const WAITING_MAX: usize = 5000;

/// Arguments of `kvbench logins`.
#[derive(Args)]
pub(crate) struct LoginsArguments {
    #[command(flatten)]
    common: Common,
    /// Puts a second, during the whole round.
    #[arg(long, default_value_t = 1000.0)]
    rate: f64,
    /// Logins a second, each with a wrong password.
    #[arg(long, default_value_t = 1000.0)]
    logins: f64,
    /// Length of the quiet window, and of the one with logins.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Rounds for each target.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
}

#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    puts_per_second: f64,
    quiet: Quantiles,
    /// While passwords are guessed.
    guessing: Quantiles,
    /// 99th percentile: guessing ÷ quiet.
    p99_ratio: f64,
    /// Logins that were refused, per second.
    refused_per_second: f64,
    errors: u64,
    error: Option<String>,
}

impl Measurement for Round {
    fn case(&self) -> String {
        format!("{} puts/s", self.puts_per_second)
    }

    fn target(&self) -> &str {
        &self.target
    }

    fn round(&self) -> usize {
        self.round
    }
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: LoginsArguments) -> Result<()> {
    ensure!(arguments.seconds > 0.0, "--seconds must be greater than 0");
    ensure!(arguments.logins > 0.0, "--logins must be greater than 0");
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        ensure!(target.is_guarded(), "logins need a target with users: NAME=auth:PATH");
        one_turn(&arguments, report, target, round).await
    };
    let line = |row: &Round| {
        format!(
            "puts p99 {} µs quiet, {} µs with {:.0} wrong logins/s",
            row.quiet.p99_micros, row.guessing.p99_micros, row.refused_per_second
        )
    };
    arguments.common.in_turns("logins", arguments.rounds, turn, line, shown).await
}

async fn one_turn(
    arguments: &LoginsArguments,
    report: &mut Report<Round>,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let cluster = arguments.common.start(report, target, &[]).await?;
    let leader = cluster.urls_leader_first().await?.remove(0);
    let length = Duration::from_secs_f64(arguments.seconds);
    let pace =
        Pace { per_second: arguments.rate, prefix: "paced/", keys: 20_000, value_bytes: 256 };
    let guesses = guess(&leader, arguments.logins, length);
    let (disturbed, refused) = disturb(&leader, pace, length, guesses).await?;
    Ok(Round {
        target: target.name.clone(),
        round,
        puts_per_second: arguments.rate,
        p99_ratio: disturbed.meanwhile.p99_micros as f64 / disturbed.quiet.p99_micros.max(1) as f64,
        quiet: disturbed.quiet,
        guessing: disturbed.meanwhile,
        refused_per_second: refused as f64 / arguments.seconds,
        errors: disturbed.errors.0,
        error: disturbed.errors.1,
    })
}

/// Logs in with wrong passwords for this long, and returns how many were refused.
async fn guess(url: &str, per_second: f64, length: Duration) -> Result<u64> {
    let auth = AuthClient::new(Connection::open(url).await?);
    let (begin, mut waiting, mut refused) = (Instant::now(), JoinSet::new(), 0);
    for number in 0_u32.. {
        let due = Duration::from_secs_f64(f64::from(number) / per_second);
        if due >= length {
            break;
        }
        tokio::time::sleep_until((begin + due).into()).await;
        if waiting.len() < WAITING_MAX {
            let (mut auth, password) = (auth.clone(), format!("wrong {number}"));
            let login = AuthenticateRequest { name: USER.to_owned(), password };
            waiting.spawn(async move { auth.authenticate(login).await.is_err() });
        }
        while let Some(done) = waiting.try_join_next() {
            refused += u64::from(done?);
        }
    }
    Ok(refused)
}

fn shown(rows: &[Round]) -> String {
    table(
        "Latency of puts at a given rate, milliseconds, before and while others log in with wrong passwords.",
        rows,
        &[
            Column::compared("quiet p99", 2, |row: &Round| row.quiet.p99_micros as f64 / 1e3),
            Column::compared("guessing p99", 2, |row| row.guessing.p99_micros as f64 / 1e3),
            Column::plain("guessing ÷ quiet p99", 2, |row| row.p99_ratio),
            Column::plain("refused logins/s", 0, |row| row.refused_per_second),
            Column::plain("errors", 0, |row| row.errors as f64),
        ],
    )
}
