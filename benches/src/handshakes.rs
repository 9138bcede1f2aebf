//! `kvbench handshakes`: how many encrypted connections a server accepts a second, and what idle ones cost.
//!
//! Each connection shows a client certificate, and is complete when the server has sent its first bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use http::Uri;
use http::uri::{Authority, Scheme};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use crate::Common;
use crate::connection::lean::{Io, open_socket};
use crate::report::{Measurement, Report};
use crate::table::{Column, table};
use crate::target::Target;

/// HTTP/2's preface and an empty SETTINGS frame.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Arguments of `kvbench handshakes`.
#[derive(Args)]
pub(crate) struct HandshakesArguments {
    #[command(flatten)]
    common: Common,
    /// Clients that connect concurrently.
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// Seconds of connecting.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Connections that then stay open without a request.
    #[arg(long, default_value_t = 10_000)]
    idle: usize,
    /// Rounds for each target.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    clients: usize,
    handshakes_per_second: f64,
    /// Of the server, per handshake.
    server_cpu_micros: f64,
    idle: usize,
    /// Growth of the server's resident memory with the idle connections.
    idle_mb: f64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        format!("{} clients, then {} idle connections", self.clients, self.idle)
    }

    fn target(&self) -> &str {
        &self.target
    }

    fn round(&self) -> usize {
        self.round
    }
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: HandshakesArguments) -> Result<()> {
    ensure!(arguments.clients > 0, "--clients must be at least one");
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        one_turn(&arguments, report, target, round).await
    };
    let line = |row: &Round| {
        format!("{:.0} handshakes/s, {:.0} MB", row.handshakes_per_second, row.idle_mb)
    };
    arguments.common.in_turns("handshakes", arguments.rounds, turn, line, shown).await
}

async fn one_turn(
    arguments: &HandshakesArguments,
    report: &mut Report<Round>,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let cluster = arguments.common.start(report, target, &[]).await?;
    let parts = cluster.urls().remove(0).parse::<Uri>()?.into_parts();
    let (scheme, authority) = parts.scheme.zip(parts.authority).context("a URL has both")?;
    let before = cluster.usage_of_each()?[0];
    let (count, begin) = (Arc::new(AtomicU64::new(0)), Instant::now());
    let end = begin + Duration::from_secs(arguments.seconds);
    let mut clients = JoinSet::new();
    for _ in 0..arguments.clients {
        let (scheme, authority, count) = (scheme.clone(), authority.clone(), Arc::clone(&count));
        clients.spawn(async move {
            while Instant::now() < end {
                drop(greet(&scheme, &authority).await?);
                count.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = clients.join_next().await {
        done??;
    }
    let (seconds, made) = (begin.elapsed().as_secs_f64(), count.load(Ordering::Relaxed) as f64);
    let after = cluster.usage_of_each()?[0];
    let mut idle = Vec::new();
    for _ in 0..arguments.idle {
        idle.push(greet(&scheme, &authority).await?);
    }
    let full = cluster.usage_of_each()?[0];
    drop(idle);
    Ok(Round {
        target: target.name.clone(),
        round,
        clients: arguments.clients,
        handshakes_per_second: made / seconds,
        server_cpu_micros: (after.cpu_seconds - before.cpu_seconds) * 1e6 / made,
        idle: arguments.idle,
        idle_mb: full.resident_bytes.saturating_sub(after.resident_bytes) as f64 / 1_048_576.0,
    })
}

/// A connection on which the server has answered.
async fn greet(scheme: &Scheme, authority: &Authority) -> Result<Box<dyn Io>> {
    let mut socket = open_socket(scheme, authority).await?;
    socket.write_all(GREETING).await?;
    socket.flush().await?;
    socket.read_u8().await.context("the server closed the connection")?;
    Ok(socket)
}

fn shown(rows: &[Round]) -> String {
    table(
        "New connections to one member, and the memory of idle ones.",
        rows,
        &[
            Column::compared("handshakes/s", 0, |row: &Round| row.handshakes_per_second),
            Column::compared("CPU µs/handshake", 0, |row| row.server_cpu_micros),
            Column::compared("MB idle", 0, |row| row.idle_mb),
        ],
    )
}
