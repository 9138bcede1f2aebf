//! Sends kvbench's puts with the crate etcd-client, as a usual program would: on tokio's default runtime, with the
//! system's allocator. It has the flags, the input and the output of `benches/go/load`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use etcd_client::{Client, KvClient};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Pause after a failed put, so that a dead server does not make clients spin.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
struct Load {
    keys: usize,
    value_bytes: usize,
    from: Instant,
    until: Instant,
}

#[tokio::main]
async fn main() -> Result<()> {
    ensure!(flag("workload")?.starts_with("put"), "this client only puts");
    let number = |name| anyhow::Ok(flag(name)?.parse::<usize>()?);
    let mut connections = Vec::new();
    for url in flag("urls")?.split(',').cycle().take(number("connections")?) {
        let mut client = Client::connect([url], None).await?;
        client.get("ready", None).await?;
        connections.push(client);
    }
    println!("ready");
    let window = std::io::stdin().lines().next().context("no window")??;
    let (from, until) = window.split_once(' ').context("a window has two times")?;
    let (from, until) = (instant(from)?, instant(until)?);
    let load = Load { keys: number("keys")?, value_bytes: number("value-bytes")?, from, until };
    let clients = connections.iter().cycle().take(number("clients")?);
    let loops: JoinSet<_> = clients.map(|client| put(client.kv_client(), load)).collect();

    let (mut latencies, mut errors) = (BTreeMap::<u128, u64>::new(), Vec::new());
    for (own_latencies, own_errors) in loops.join_all().await {
        own_latencies.iter().for_each(|it| *latencies.entry(it.as_micros()).or_default() += 1);
        errors.extend(own_errors);
    }
    latencies.iter().for_each(|(micros, count)| println!("{micros} {count}"));
    println!("errors {} {:?}", errors.len(), errors.last());
    Ok(())
}

/// One closed loop. Returns the latencies within the window, and all errors.
async fn put(mut client: KvClient, load: Load) -> (Vec<Duration>, Vec<etcd_client::Error>) {
    let (mut latencies, mut errors, mut random) = (Vec::new(), Vec::new(), fastrand::Rng::new());
    while Instant::now() < load.until {
        let (begin, mut value) = (Instant::now(), vec![0; load.value_bytes]);
        random.fill(&mut value);
        let key = format!("bench/{:010}", random.usize(..load.keys));
        if let Err(error) = client.put(key, value, None).await {
            errors.push(error);
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        } else if load.from <= begin && Instant::now() <= load.until {
            latencies.push(begin.elapsed());
        }
    }
    (latencies, errors)
}

fn flag(name: &str) -> Result<String> {
    let prefix = format!("-{name}=");
    let value = std::env::args().find_map(|it| it.strip_prefix(&prefix).map(str::to_owned));
    value.with_context(|| format!("-{name} is missing"))
}

/// The moment at these nanoseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "processes have only the time of day in common")]
fn instant(nanos: &str) -> Result<Instant> {
    let moment = UNIX_EPOCH + Duration::from_nanos(nanos.parse()?);
    Ok(Instant::now() + moment.duration_since(SystemTime::now()).unwrap_or_default())
}
