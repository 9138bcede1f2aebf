//! `check datascale`: how much memory a member needs for data of a known size.

use std::time::Duration;

use kvd_client::Client;
use tokio::time::timeout;

use super::load::{Load, Size};
use super::{Options, expect_none, perf};
use crate::connect::metrics;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Outcome};

const METRIC: &str = "process_resident_memory_bytes";
/// How long the member may take to answer, which has just received many writes.
const PATIENCE: Duration = Duration::from_secs(5);
/// Bytes of a key and of its value, without the prefix.
const BYTES: (usize, usize) = (512, 512);

pub(super) async fn run(
    global: &Global,
    options: &Options,
    prefix: &str,
) -> Result<Outcome, Failure> {
    let size = options.size()?;
    let client = global.client()?;
    expect_none(&client, prefix).await?;
    let Some(before) = memory_bytes(global, &client).await else { return Ok(unreadable("before")) };
    let (writes, clients) = (writes(size), size.clients());
    let bytes = BYTES.0 + BYTES.1;
    let begun = format!(
        "Start data scale check for work load [{writes} key-value pairs, {bytes} bytes per key-value, \
         {clients} concurrent clients].\n"
    );
    output::now(global.called, begun.as_bytes())?;
    let load = Load {
        prefix: prefix.to_owned(),
        key_bytes: BYTES.0,
        value_bytes: BYTES.1,
        writes: Some(writes),
        pace: None,
    };
    let figures = options.run(load, global, &client).await?;
    let after = memory_bytes(global, &client).await;
    options.clean_up(&client, prefix).await?;
    let Some(after) = after else { return Ok(unreadable("after")) };
    let errors = perf::errors(&figures);
    if !errors.is_empty() {
        return Ok(Outcome { code: 1, ..Outcome::printed(errors) });
    }
    let megabytes = (after - before) / f64::from(1 << 20);
    Ok(Outcome::printed(format!("PASS: Approximate system memory used : {megabytes:.2} MB.\n")))
}

/// The memory of the first endpoint; `None` if it cannot be read.
async fn memory_bytes(global: &Global, client: &Client) -> Option<f64> {
    let endpoint = global.options.endpoints.first()?;
    let client = client.at(endpoint).ok()?;
    let text =
        timeout(PATIENCE, metrics::read(&global.encryption, &client, endpoint)).await.ok()?.ok()?;
    // No process has no memory.
    kvd_inspect::metrics::value(&text, METRIC).filter(|bytes| *bytes > 0.0)
}

fn writes(size: Size) -> u64 {
    match size {
        Size::Small => 10_000,
        Size::Medium => 100_000,
        Size::Large => 1_000_000,
        Size::Huge => 3_000_000,
    }
}

fn unreadable(when: &str) -> Outcome {
    let line = format!("FAIL: Could not read {METRIC} {when} the put operations.\n");
    Outcome { code: 1, ..Outcome::printed(line) }
}
