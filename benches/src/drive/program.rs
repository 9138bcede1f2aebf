//! The load of etcd's official client for Go: runs `benches/go/load`.

use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use super::{Load, Measured, Window, consumption};
use crate::encryption;
use crate::go::GoProgram;
use crate::target::Cluster;

/// Puts the load on these members and measures it.
pub(crate) async fn drive(cluster: &Cluster, urls: &[String], load: Load) -> Result<Measured> {
    ensure!(urls.iter().all(|url| !url.contains('@')), "this client does not log in");
    let program = GoProgram::build("load").await?;
    let mut command = Command::new(program.path());
    if urls.iter().any(|url| url.starts_with("https:")) {
        command.args(encryption::go_flags(cluster.folder()));
    }
    let mut running = command
        .arg(format!("-urls={}", urls.join(",")))
        .arg(format!("-connections={}", load.connections()))
        .arg(format!("-clients={}", load.clients))
        .arg(format!("-workload={}", load.workload.name()))
        .arg(format!("-keys={}", load.keys))
        .arg(format!("-value-bytes={}", load.value_bytes))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut output = BufReader::new(running.stdout.take().context("its output is a pipe")?);
    let mut ready = String::new();
    output.read_line(&mut ready).await?;
    ensure!(ready == "ready\n", "the client does not connect");
    let window = Window::after_warm_up(load.window);
    let mut input = running.stdin.take().context("its input is a pipe")?;
    let times = format!("{} {}\n", since_1970(window.from)?, since_1970(window.until)?);
    input.write_all(times.as_bytes()).await?;
    let process = running.id().context("the client has ended")?;
    let mut measured = consumption(cluster, window, process).await?;
    let mut text = String::new();
    output.read_to_string(&mut text).await?;
    read(&text, &mut measured)?;
    Ok(measured)
}

/// A moment in nanoseconds since 1970, for a clock of another process.
#[expect(clippy::disallowed_methods, reason = "processes have only the time of day in common")]
fn since_1970(moment: Instant) -> Result<u128> {
    let ahead: Duration = moment.saturating_duration_since(Instant::now());
    Ok((SystemTime::now() + ahead).duration_since(UNIX_EPOCH)?.as_nanos())
}

/// Adds what the program printed: latencies with their counts, then the errors.
fn read(text: &str, measured: &mut Measured) -> Result<()> {
    for line in text.lines() {
        let (first, second) = line.split_once(' ').context("two words")?;
        if first == "errors" {
            let (count, error) = second.split_once(' ').context("a number and an error")?;
            let count = count.parse()?;
            measured.errors = (count, (count > 0).then(|| error.to_owned()));
            return Ok(());
        }
        measured.latencies.saturating_record_n(first.parse()?, second.parse()?);
    }
    anyhow::bail!("the client ended early")
}
