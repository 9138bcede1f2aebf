//! Runs `benches/go/objects`, which sends the requests with etcd's official client and checks what it reads.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::drive::histogram;
use crate::quantiles::Quantiles;

/// The running program. Dropping it ends the process.
pub(super) struct Client {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    _process: Child,
}

/// The result of one of its commands.
#[derive(Deserialize)]
pub(super) struct Outcome {
    pub(super) seconds: f64,
    /// Bytes of all values that were written, read or compressed.
    pub(super) bytes: u64,
    pub(super) compressed_bytes: u64,
    #[serde(default)]
    waits_micros: Vec<u64>,
    pub(super) failed: u64,
}

impl Outcome {
    /// Of the writes of an open loop.
    pub(super) fn waits(&self) -> Result<Quantiles> {
        let mut waits = histogram()?;
        self.waits_micros.iter().for_each(|wait| waits.saturating_record(*wait));
        Ok(Quantiles::of(&waits))
    }
}

impl Client {
    pub(super) fn start(mut program: Command) -> Result<Self> {
        let mut process = program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = process.stdin.take().context("its input is a pipe")?;
        let output = BufReader::new(process.stdout.take().context("its output is a pipe")?);
        Ok(Self { input, output, _process: process })
    }

    /// Sends a command without waiting for its end.
    pub(super) async fn begin(&mut self, command: &str) -> Result<()> {
        Ok(self.input.write_all(format!("{command}\n").as_bytes()).await?)
    }

    /// Sends a command, and waits for the next result.
    pub(super) async fn run(&mut self, command: &str) -> Result<Outcome> {
        self.begin(command).await?;
        let mut line = String::new();
        ensure!(
            self.output.read_line(&mut line).await? > 0,
            "the client has failed at `{command}`"
        );
        serde_json::from_str(&line).context("reading the client's result")
    }
}
