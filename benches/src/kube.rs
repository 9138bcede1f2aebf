//! `kvbench kube`: the largest Kubernetes cluster whose writes stay quick.
//!
//! Three API servers send what a cluster of that many nodes causes. In a minute, each node renews its lease six times,
//! starts a pod, changes it four times and deletes it, and reports five events. Each API server watches all of this with
//! the previous values, asks every second for the revision of each kind of object, and lists a page of pods.
//!
//! The writes are an open loop: a slow store gets them all the same, and their latency includes the whole wait.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use hdrhistogram::Histogram;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use kvd_proto::etcdserverpb::request_op::Request;
use kvd_proto::etcdserverpb::watch_client::WatchClient;
use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Common;
use crate::connection::Connection;
use crate::drive::histogram;
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report, say, target_and_round};
use crate::table::{Column, table};
use crate::target::{Cluster, Target};
use crate::workload::{guarded_request, read_revision, update_request, value_pool};

/// API servers of a control plane.
const API_SERVERS: usize = 3;

/// Kinds of objects with the prefixes of their keys. An API server has a connection for each.
const KINDS: [&str; 3] = ["/registry/leases/", "/registry/pods/", "/registry/events/"];

/// Writes that a node causes in a minute.
const WRITES_A_MINUTE: usize = 17;

/// Time between two writes of one object, as a part of a minute.
const TURNS_A_MINUTE: usize = 6;

/// Bytes of a lease, a pod and an event, as in clusters of today.
const VALUE_BYTES: [usize; 3] = [500, 4000, 900];

/// Pods in a page of a list.
const PAGE: i64 = 500;

/// Time to live of events, in seconds. Many share a lease.
const EVENT_TTL: i64 = 3600;

/// Writes in flight. If more pile up, the store cannot keep up at all.
const IN_FLIGHT_MAX: usize = 20_000;

/// Load before a window opens.
const WARM_UP: Duration = Duration::from_secs(2);

/// Arguments of `kvbench kube`.
#[derive(Args)]
pub(crate) struct KubeArguments {
    #[command(flatten)]
    common: Common,
    /// Nodes to begin with. The number is doubled or halved until the limit lies between two numbers.
    #[arg(long, default_value_t = 5000)]
    nodes: usize,
    /// The limit: 99th percentile of writes, milliseconds.
    #[arg(long, default_value_t = 50)]
    p99: u64,
    /// How often the span between the last good and the first bad number of nodes is halved.
    #[arg(long, default_value_t = 3)]
    steps: usize,
    /// Length of the window for each number of nodes.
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
    limit_millis: u64,
    /// The largest number of nodes within the limit.
    nodes: usize,
    /// Its writes.
    writes_per_second: f64,
    latency: Quantiles,
    /// Every number of nodes that was tried.
    tried: Vec<Trial>,
}

/// The result for one number of nodes.
#[derive(Clone, Serialize)]
struct Trial {
    nodes: usize,
    writes_per_second: f64,
    latency: Quantiles,
    errors: u64,
    error: Option<String>,
}

impl Measurement for Round {
    fn case(&self) -> String {
        format!("p99 below {} ms", self.limit_millis)
    }

    target_and_round!();
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: KubeArguments) -> Result<()> {
    ensure!(arguments.seconds > 0.0, "--seconds must be greater than 0");
    ensure!(arguments.nodes > 0, "--nodes must be at least one");
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        let cluster = arguments.common.start(report, target).await?;
        largest(&arguments, &cluster, target, round).await
    };
    let line = |row: &Round| {
        let p99 = row.latency.p99_micros as f64 / 1e3;
        format!("{} nodes, {:.0} writes/s, p99 {p99:.1} ms", row.nodes, row.writes_per_second)
    };
    arguments.common.in_turns("kube", arguments.rounds, turn, line, shown).await
}

/// Searches for the largest number of nodes within the limit.
async fn largest(
    arguments: &KubeArguments,
    cluster: &Cluster,
    target: &Target,
    round: usize,
) -> Result<Round> {
    let plane = ControlPlane::start(cluster).await?;
    let (mut search, mut tried) = (Search::new(arguments.nodes, arguments.steps), Vec::new());
    while let Some(nodes) = search.next() {
        let trial = plane.run(nodes, Duration::from_secs_f64(arguments.seconds)).await?;
        let is_good = trial.errors == 0 && trial.latency.p99_micros < arguments.p99 * 1000;
        let p99 = trial.latency.p99_micros as f64 / 1e3;
        let rate = trial.writes_per_second;
        say(&format!("{:8} {nodes:7} nodes  {rate:7.0} writes/s  p99 {p99:8.1} ms", target.name));
        tried.push(trial);
        search.note(nodes, is_good);
    }
    let best = tried.iter().rfind(|trial| search.good == Some(trial.nodes));
    let best = best.with_context(|| {
        let error = tried.last().and_then(|trial| trial.error.clone()).unwrap_or_default();
        format!("not even one node is within the limit {error}")
    })?;
    Ok(Round {
        target: target.name.clone(),
        round,
        limit_millis: arguments.p99,
        nodes: best.nodes,
        writes_per_second: best.writes_per_second,
        latency: best.latency,
        tried: tried.clone(),
    })
}

/// The search for the largest good number.
struct Search {
    start: usize,
    good: Option<usize>,
    bad: Option<usize>,
    /// How often the span between them is still halved.
    steps: usize,
}

impl Search {
    fn new(start: usize, steps: usize) -> Self {
        Self { start, good: None, bad: None, steps }
    }

    fn next(&self) -> Option<usize> {
        match (self.good, self.bad) {
            (None, None) => Some(self.start),
            (Some(good), None) => good.checked_mul(2),
            (None, Some(bad)) => Some(bad / 2).filter(|next| *next > 0),
            (Some(good), Some(bad)) => {
                Some(good.midpoint(bad)).filter(|next| self.steps > 0 && *next > good)
            }
        }
    }

    fn note(&mut self, nodes: usize, is_good: bool) {
        if self.good.is_some() && self.bad.is_some() {
            self.steps -= 1;
        }
        *(if is_good { &mut self.good } else { &mut self.bad }) = Some(nodes);
    }
}

/// The API servers, with their connections and watches.
struct ControlPlane {
    /// Of each API server, for each kind.
    connections: Vec<[Connection; 3]>,
    /// The objects that exist, with their last revisions.
    objects: Arc<Mutex<HashMap<Bytes, i64>>>,
    values: [Bytes; 3],
    watches: Vec<AbortHandle>,
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        self.watches.iter().for_each(AbortHandle::abort);
    }
}

impl ControlPlane {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let urls = cluster.urls_leader_first().await?;
        let (mut connections, mut watches) = (Vec::new(), Vec::new());
        for server in 0..API_SERVERS {
            let url = &urls[server % urls.len()];
            let open = || Connection::open(url);
            let own = [open().await?, open().await?, open().await?];
            for (connection, prefix) in own.iter().zip(KINDS) {
                watches.push(watch(connection.clone(), prefix).await?);
            }
            connections.push(own);
        }
        let values = VALUE_BYTES.map(|bytes| value_pool(bytes).slice(..bytes));
        Ok(Self { connections, objects: Arc::default(), values, watches })
    }

    /// Sends the load of that many nodes, and measures the writes of a window.
    async fn run(&self, nodes: usize, length: Duration) -> Result<Trial> {
        let request = LeaseGrantRequest { ttl: EVENT_TTL, id: 0 };
        let mut leases = LeaseClient::new(self.connections[0][2].clone());
        let lease = leases.lease_grant(request).await?.into_inner().id;
        let begin = Instant::now();
        let (from, until) = (begin + WARM_UP, begin + WARM_UP + length);
        let reads = self.connections.iter().cloned().map(|own| tokio::spawn(read_on(own)));
        let reads: Vec<AbortHandle> = reads.map(|task| task.abort_handle()).collect();
        let per_second = (nodes * WRITES_A_MINUTE) as f64 / 60.0;
        let (mut under_way, mut latencies) = (JoinSet::new(), histogram()?);
        let mut errors = (0, None);
        let mut note =
            |done: Result<(Instant, Duration), Status>, all: &mut Histogram<u64>| match done {
                Ok((due, took)) if due >= from => {
                    all.saturating_record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
                }
                Ok(_) => {}
                Err(status) => {
                    errors.0 += 1;
                    errors.1.get_or_insert_with(|| status.to_string());
                }
            };
        for number in 0_u32.. {
            let due = begin + Duration::from_secs_f64(f64::from(number) / per_second);
            if due >= until || under_way.len() >= IN_FLIGHT_MAX {
                break;
            }
            tokio::time::sleep_until(due.into()).await;
            under_way.spawn(self.write(usize::try_from(number)?, nodes, lease, due));
            while let Some(done) = under_way.try_join_next() {
                note(done?, &mut latencies);
            }
        }
        while let Some(done) = under_way.join_next().await {
            note(done?, &mut latencies);
        }
        reads.iter().for_each(AbortHandle::abort);
        let writes_per_second = latencies.len() as f64 / length.as_secs_f64();
        let latency = Quantiles::of(&latencies);
        Ok(Trial { nodes, writes_per_second, latency, errors: errors.0, error: errors.1 })
    }

    /// One write of the load. Its latency begins when it is due.
    fn write(
        &self,
        number: usize,
        nodes: usize,
        lease: i64,
        due: Instant,
    ) -> impl Future<Output = Result<(Instant, Duration), Status>> + Send + use<> {
        let (turn, slot) = (number / WRITES_A_MINUTE, number % WRITES_A_MINUTE);
        // A node's turns come ten seconds apart, in which its last write has ended.
        let node = |slot: usize| (turn + slot * nodes / TURNS_A_MINUTE) % nodes;
        let (kind, key, is_deleted) = match slot {
            0..6 => (0, format!("{}kube-node-lease/node-{:06}", KINDS[0], node(slot)), false),
            6..12 => (1, format!("{}default/pod-{:06}", KINDS[1], node(slot - 6)), slot == 11),
            _ => (2, format!("{}default/pod-{turn:06}.{number:012x}", KINDS[2]), false),
        };
        let (key, value) = (Bytes::from(key), self.values[kind].clone());
        let connection = self.connections[number % API_SERVERS][kind].clone();
        let objects = Arc::clone(&self.objects);
        async move {
            let known = objects.lock().get(&key).copied().unwrap_or(0);
            let mut request = if is_deleted {
                let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
                guarded_request(key.clone(), known, Request::RequestDeleteRange(delete))
            } else {
                update_request(key.clone(), known, value)
            };
            if kind == 2 {
                attach(&mut request, lease);
            }
            let answer = KvClient::new(connection).txn(request).await?.into_inner();
            let took = due.elapsed();
            let revision = answer.header.map_or(0, |header| header.revision);
            let mut objects = objects.lock();
            if answer.succeeded && is_deleted {
                objects.remove(&key);
            } else if answer.succeeded && kind != 2 {
                objects.insert(key, revision);
            } else if !answer.succeeded {
                let found = answer.responses.into_iter().find_map(|op| read_revision(op.response));
                objects.insert(key, found.unwrap_or(0));
            }
            Ok((due, took))
        }
    }
}

/// Attaches what a transaction puts to a lease.
fn attach(request: &mut TxnRequest, lease: i64) {
    for op in &mut request.success {
        if let Some(Request::RequestPut(PutRequest { lease: attached, .. })) = &mut op.request {
            *attached = lease;
        }
    }
}

/// The end of the range of keys with this prefix, which ends with a slash.
fn prefix_end(prefix: &str) -> Bytes {
    [&prefix.as_bytes()[..prefix.len() - 1], b"0"].concat().into()
}

/// Watches all keys of a kind as an API server does, and discards the events.
async fn watch(connection: Connection, prefix: &'static str) -> Result<AbortHandle> {
    let create = WatchCreateRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix),
        prev_kv: true,
        progress_notify: true,
        ..Default::default()
    };
    let (requests, outgoing) = mpsc::channel(1);
    requests
        .send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
        .await?;
    let mut client = WatchClient::new(connection).max_decoding_message_size(usize::MAX);
    let mut answers = client.watch(ReceiverStream::new(outgoing)).await?.into_inner();
    let created = answers.message().await?.context("the server ended the watch")?;
    ensure!(created.created && !created.canceled, "the watch was not created: {created:?}");
    let reading = tokio::spawn(async move {
        while let Ok(Some(_events)) = answers.message().await {}
        drop(requests);
    });
    Ok(reading.abort_handle())
}

/// The reads of an API server: for a list from its cache it asks for the revision of each kind, and now and then it
/// lists a page itself. Ends with an error, which the writes then get as well.
async fn read_on(own: [Connection; 3]) -> Result<(), Status> {
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        for (connection, prefix) in own.iter().zip(KINDS) {
            let mut kv = KvClient::new(connection.clone()).max_decoding_message_size(usize::MAX);
            let limit = if prefix == KINDS[1] { PAGE } else { 1 };
            let (key, range_end) = (prefix.into(), prefix_end(prefix));
            kv.range(RangeRequest { key, range_end, limit, ..Default::default() }).await?;
        }
    }
}

fn shown(rows: &[Round]) -> String {
    table(
        "The largest number of nodes whose writes stay within the limit.",
        rows,
        &[
            Column::compared("nodes", 0, |row: &Round| row.nodes as f64),
            Column::compared("writes/s", 0, |row| row.writes_per_second),
            Column::plain("p50 ms", 1, |row| row.latency.p50_micros as f64 / 1e3),
            Column::plain("p99 ms", 1, |row| row.latency.p99_micros as f64 / 1e3),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_next_to_the_limit() {
        for (start, limit) in [(10, 1000), (5000, 37), (64, 64), (1, 1)] {
            let mut search = Search::new(start, 20);
            while let Some(nodes) = search.next() {
                search.note(nodes, nodes <= limit);
            }
            assert_eq!((search.good, search.bad), (Some(limit), Some(limit + 1)), "{start}");
        }
        let mut search = Search::new(8, 3);
        while let Some(nodes) = search.next() {
            search.note(nodes, false);
        }
        assert_eq!(search.good, None);
    }

    #[test]
    fn a_prefix_ends_before_the_next_kind() {
        assert_eq!(prefix_end("/a/"), "/a0");
    }
}
