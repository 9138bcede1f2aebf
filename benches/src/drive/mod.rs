//! The closed loop: each client waits for its answer before it sends the next request.
//!
//! Only operations that begin and end inside the window count, and the servers' consumption is
//! taken over the same window. Errors are counted separately, never as operations.

mod program;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::connection::Connection;
use crate::machine::Device;
use crate::process::Usage;
use crate::target::Cluster;
use crate::workload::{Client, Workload};

/// Clients that share a connection.
const CLIENTS_PER_CONNECTION: usize = 32;

/// Load before the window opens, so that connections, caches and queues reach their usual state.
pub(crate) const WARM_UP: Duration = Duration::from_millis(500);

/// Latencies are recorded with three digits, up to a minute, in microseconds.
const LATENCY_MAX_MICROS: u64 = 60_000_000;

/// Pause after a failed operation, so that a dead server does not make clients spin.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

/// The load to apply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// What each client does.
    pub(crate) workload: Workload,
    /// Number of concurrent clients.
    pub(crate) clients: usize,
    /// Connections that they share; `None` for one for every 32 clients.
    pub(crate) connections: Option<usize>,
    /// The library that the clients use.
    pub(crate) client: ClientKind,
    /// Length of the window.
    pub(crate) window: Duration,
    /// Keys that exist or are written.
    pub(crate) keys: u64,
    /// Bytes of a value.
    pub(crate) value_bytes: usize,
    /// Threads of this process that run the clients.
    pub(crate) threads: usize,
}

/// The library that the clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ClientKind {
    /// Our own, which costs as little as possible.
    Lean,
    /// etcd's official client for Go.
    Go,
    /// tonic with its defaults, as in most Rust clients.
    Tonic,
}

impl Load {
    /// Connections that the clients share.
    pub(crate) fn connections(&self) -> usize {
        self.connections.unwrap_or_else(|| self.clients.div_ceil(CLIENTS_PER_CONNECTION))
    }
}

/// The result.
pub(crate) struct Measured {
    /// Latencies of the operations that succeeded, microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// Length of the window, seconds.
    pub(crate) seconds: f64,
    /// Operations that failed, and the text of one error.
    pub(crate) errors: (u64, Option<String>),
    /// CPU time of all servers in the window, seconds.
    pub(crate) server_cpu_seconds: f64,
    /// CPU time of this process in the window, seconds.
    pub(crate) client_cpu_seconds: f64,
    /// Bytes that the servers wrote to the disk in the window, by their own count.
    pub(crate) server_written_bytes: u64,
    /// Bytes written to the device in the window, by any process.
    pub(crate) device_written_bytes: Option<u64>,
}

impl Measured {
    /// Operations that succeeded.
    pub(crate) fn operations(&self) -> u64 {
        self.latencies.len()
    }
}

/// The time span in which operations count.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    /// Operations that began before it do not count.
    pub(crate) from: Instant,
    /// In a closed loop, operations that ended after it do not count; in an open loop, those that
    /// began after it.
    pub(crate) until: Instant,
}

impl Window {
    /// Opens when the warm-up that begins now is over.
    pub(crate) fn after_warm_up(length: Duration) -> Self {
        let from = Instant::now() + WARM_UP;
        Self { from, until: from + length }
    }
}

/// The result of one thread of clients.
struct Share {
    latencies: Histogram<u64>,
    errors: u64,
    error: Option<String>,
}

/// Puts the load on the cluster and measures it.
pub(crate) async fn drive(cluster: &Cluster, load: Load) -> Result<Measured> {
    let urls = Arc::new(chosen_urls(cluster, load.workload).await?);
    if load.client == ClientKind::Go {
        return program::drive(cluster, &urls, load).await;
    }
    let (window_sender, window) = watch::channel(None);
    let threads = load.threads.clamp(1, load.clients.max(1));
    let (ready_sender, mut ready) = mpsc::channel(threads);
    let (share_sender, mut shares) = mpsc::channel(threads);
    for thread in 0..threads {
        let (urls, window) = (Arc::clone(&urls), window.clone());
        let (ready, share) = (ready_sender.clone(), share_sender.clone());
        std::thread::Builder::new().name(format!("clients-{thread}")).spawn(move || {
            // Each thread reports twice: when it is connected, and what it has measured.
            let _sent = share.blocking_send(clients_thread(load, thread, &urls, ready, window));
        })?;
    }
    drop((ready_sender, share_sender));
    // A thread that cannot connect ends without reporting that it is ready; its error is reported
    // below.
    for _ in 0..threads {
        if ready.recv().await.is_none() {
            break;
        }
    }

    let window = Window::after_warm_up(load.window);
    window_sender.send_replace(Some(window));
    let mut measured = consumption(cluster, window, std::process::id()).await?;
    for _ in 0..threads {
        let share = shares.recv().await.context("a thread of clients vanished")??;
        measured.latencies.add(&share.latencies)?;
        measured.errors.0 += share.errors;
        measured.errors.1 = measured.errors.1.or(share.error);
    }
    Ok(measured)
}

/// The members that the clients connect to, the leader first, so a single client talks to the
/// leader.
async fn chosen_urls(cluster: &Cluster, workload: Workload) -> Result<Vec<String>> {
    let mut urls = cluster.urls_leader_first().await?;
    if workload.avoids_leader() && urls.len() > 1 {
        urls.remove(0);
    }
    Ok(urls)
}

/// Waits until the window ends, and returns what the servers and the process of the clients consumed
/// in it.
pub(crate) async fn consumption(
    cluster: &Cluster,
    window: Window,
    clients: u32,
) -> Result<Measured> {
    let device = Device::under(cluster.folder())?;
    let take = || anyhow::Ok((cluster.usage()?, Usage::of(clients)?, device.written_bytes()));
    tokio::time::sleep_until(window.from.into()).await;
    let (server, client, device_bytes) = take()?;
    tokio::time::sleep_until(window.until.into()).await;
    let (server_after, client_after, device_bytes_after) = take()?;
    Ok(Measured {
        latencies: histogram()?,
        seconds: (window.until - window.from).as_secs_f64(),
        errors: (0, None),
        server_cpu_seconds: server_after.cpu_seconds - server.cpu_seconds,
        client_cpu_seconds: client_after.cpu_seconds - client.cpu_seconds,
        server_written_bytes: server_after.written_bytes.saturating_sub(server.written_bytes),
        device_written_bytes: device_bytes_after
            .zip(device_bytes)
            .map(|(after, before)| after.saturating_sub(before)),
    })
}

/// Runs the clients of one thread on a runtime of its own.
fn clients_thread(
    load: Load,
    thread: usize,
    urls: &[String],
    ready: mpsc::Sender<()>,
    window: watch::Receiver<Option<Window>>,
) -> Result<Share> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let threads = load.threads.clamp(1, load.clients.max(1));
        let numbers: Vec<usize> = (0..load.clients).skip(thread).step_by(threads).collect();
        let mut clients = JoinSet::new();
        let connections = connections(urls, thread, threads, load).await?;
        for (place, number) in numbers.into_iter().enumerate() {
            let connection = connections[place % connections.len()].clone();
            let client = Client::new(connection, number as u64, load.keys, load.value_bytes);
            clients.spawn(client_loop(client, load.workload, window.clone()));
        }
        // Sending fails only if the command was interrupted.
        let _sent = ready.send(()).await;
        drop(ready);
        let mut sum = Share { latencies: histogram()?, errors: 0, error: None };
        while let Some(share) = clients.join_next().await {
            let share = share??;
            sum.latencies.add(&share.latencies)?;
            sum.errors += share.errors;
            sum.error = sum.error.or(share.error);
        }
        Ok(sum)
    })
}

/// A thread's share of all connections, at least one. They are spread evenly over the members.
async fn connections(
    urls: &[String],
    thread: usize,
    threads: usize,
    load: Load,
) -> Result<Vec<Connection>> {
    let mut connections = Vec::new();
    for place in (thread..load.connections().max(threads)).step_by(threads) {
        let url = &urls[place % urls.len()];
        connections.push(match load.client {
            ClientKind::Tonic => Connection::of_tonic(url).await?,
            _ => Connection::open(url).await?,
        });
    }
    Ok(connections)
}

async fn client_loop(
    mut client: Client,
    workload: Workload,
    mut window: watch::Receiver<Option<Window>>,
) -> Result<Share> {
    let opened = *window.wait_for(Option::is_some).await.context("interrupted")?;
    let window = opened.context("the window is there, we waited for it")?;
    let mut share = Share { latencies: histogram()?, errors: 0, error: None };
    loop {
        let begin = Instant::now();
        if begin >= window.until {
            return Ok(share);
        }
        let done = client.operate(workload).await;
        let end = Instant::now();
        match done {
            Ok(()) if begin >= window.from && end <= window.until => {
                let micros = u64::try_from((end - begin).as_micros()).unwrap_or(u64::MAX);
                share.latencies.saturating_record(micros);
            }
            Ok(()) => {}
            Err(status) => {
                share.errors += 1;
                share.error.get_or_insert_with(|| status.to_string());
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}

/// A histogram for latencies, in microseconds.
pub(crate) fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, LATENCY_MAX_MICROS, 3)?)
}
