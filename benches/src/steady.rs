//! An open loop of small writes by etcd's official client, alone or beside a greedy client: runs `benches/go/steady`.
//!
//! A wait counts from the moment at which the write was due, and a failed write counts with its wait too.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::Common;
use crate::drive::histogram;
use crate::go::GoProgram;
use crate::quantiles::Quantiles;

/// Options of the steady client.
#[derive(Args)]
pub(crate) struct SteadyArguments {
    /// Small writes a second.
    #[arg(long, default_value_t = 200)]
    pub(crate) rate: u32,
    /// Seconds after which a steady write fails.
    #[arg(long, default_value = "5", value_parser = seconds)]
    timeout: Duration,
    /// Seconds under load before the window.
    #[arg(long, default_value = "1", value_parser = seconds)]
    warm_up: Duration,
}

/// Parses a number of seconds that is greater than 0.
pub(crate) fn seconds(text: &str) -> Result<Duration> {
    let time = Duration::try_from_secs_f64(text.parse()?)?;
    ensure!(!time.is_zero(), "it must be greater than 0");
    Ok(time)
}

/// The program, ready to be started.
pub(crate) struct Steady<'a> {
    program: GoProgram,
    arguments: &'a SteadyArguments,
}

impl<'a> Steady<'a> {
    /// Builds the program, if it can measure all targets.
    pub(crate) async fn build(common: &Common, arguments: &'a SteadyArguments) -> Result<Self> {
        common.ensure_targets()?;
        for target in &common.targets {
            ensure!(target.is_plain(), "{}: this command takes no tls: and no auth:", target.name);
        }
        Ok(Self { program: GoProgram::build("steady").await?, arguments })
    }

    /// Writes to these members, and returns when the window is over and each write has ended.
    pub(crate) async fn run(
        &self,
        urls: &[String],
        window: Duration,
        more_flags: &[String],
    ) -> Result<Outcome> {
        let process = Command::new(self.program.path())
            .arg("-json")
            .arg(format!("-urls={}", urls.join(",")))
            .arg(format!("-rate={}", self.arguments.rate))
            .arg(format!("-timeout={}us", self.arguments.timeout.as_micros()))
            .arg(format!("-warm-up={}us", self.arguments.warm_up.as_micros()))
            .arg(format!("-window={}us", window.as_micros()))
            .args(more_flags)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let output = process.wait_with_output().await?;
        ensure!(output.status.success(), "the client has failed ({})", output.status);
        serde_json::from_slice(&output.stdout).context("reading the client's report")
    }
}

/// The program's report.
#[derive(Deserialize)]
pub(crate) struct Outcome {
    /// The small writes.
    pub(crate) small: Writes,
    /// The work of the greedy client.
    pub(crate) greedy: Gain,
}

/// All writes in the window.
#[derive(Deserialize)]
pub(crate) struct Writes {
    /// The writes, in the order in which they were due.
    each: Vec<Write>,
    error: String,
}

/// One write.
#[derive(Clone, Copy, Deserialize)]
struct Write {
    /// From the moment at which the write was due until the client sent it.
    delay_micros: u64,
    /// From the same moment until its response or its failure.
    wait_micros: u64,
    /// Whether it ended with an error.
    failed: bool,
}

/// The work of the greedy client in the window.
#[derive(Deserialize, Serialize)]
pub(crate) struct Gain {
    /// Events, lists or updates a second.
    pub(crate) per_second: f64,
    /// Requests that failed.
    pub(crate) failed: u64,
    error: String,
}

/// The figures of [`Writes`] in a result.
#[derive(Serialize)]
pub(crate) struct Waits {
    /// The waits of all writes.
    pub(crate) wait: Quantiles,
    /// The part of the waits that passed before the client sent a write.
    pub(crate) delay: Quantiles,
    /// Writes that failed.
    pub(crate) failed: usize,
    error: String,
}

impl Writes {
    /// The figures of all writes.
    pub(crate) fn waits(&self) -> Result<Waits> {
        Ok(Waits {
            wait: quantiles(&self.each, |write| write.wait_micros)?,
            delay: quantiles(&self.each, |write| write.delay_micros)?,
            failed: self.each.iter().filter(|write| write.failed).count(),
            error: self.error.clone(),
        })
    }
}

/// The quantiles of one time of each write.
fn quantiles(writes: &[Write], micros: fn(&Write) -> u64) -> Result<Quantiles> {
    let mut values = histogram()?;
    for write in writes {
        values.saturating_record(micros(write));
    }
    Ok(Quantiles::of(&values))
}
