//! `kvbench density`: many clusters on one machine, each under the load of an idle control plane of Kubernetes.
//!
//! The load has the numbers of such a control plane: its connections, watch streams, rates and bytes. Its requests are
//! guarded updates and single reads, as for the leases of its controllers.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use kvd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::request_op::Request;
use kvd_proto::etcdserverpb::watch_client::WatchClient;
use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_stream::StreamExt as _;

use crate::Common;
use crate::connection::Connection;
use crate::drive::{ClientKind, Load, drive, histogram};
use crate::machine::disk_bytes;
use crate::process::{self, Usage};
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report, target_and_round};
use crate::table::{Column, table};
use crate::target::{Cluster, Target, status};
use crate::workload::{Workload, value_pool};

const CONNECTIONS: usize = 62;
/// Watch streams, each for one kind of object on a connection of its own.
const KINDS: usize = 56;
/// Together they have 230 KB.
const OBJECTS: usize = 230;
const OBJECT_BYTES: usize = 1_000;
const WRITES_PER_SECOND: f64 = 1.2;
const READS_PER_SECOND: f64 = 1.8;

/// Arguments of `kvbench density`.
#[derive(Args)]
pub(crate) struct DensityArguments {
    #[command(flatten)]
    common: Common,
    /// Numbers of clusters, measured one after the other. Give `NAME=tls:PATH` as targets for mTLS.
    #[arg(long, value_delimiter = ',', default_value = "25,50,100,200")]
    clusters: Vec<usize>,
    /// Length of a window.
    #[arg(long, default_value_t = 60.0)]
    seconds: f64,
    /// Rounds of each target for each number of clusters.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    #[command(flatten)]
    conditions: Conditions,
}

/// Deviations from the usual load.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct Conditions {
    /// Make no requests; connections and watches stay open.
    #[arg(long)]
    idle: bool,
    /// Run one more cluster, which is in trouble. No figure includes it.
    #[arg(long, value_enum)]
    neighbour: Option<Trouble>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Trouble {
    /// A thousand clients write as fast as they can.
    Flooded,
    /// All members but one are killed.
    WithoutQuorum,
}

impl Trouble {
    /// Begins at once, and lasts at least as long as the window.
    async fn cause(self, cluster: &mut Cluster, window: Duration) -> Result<()> {
        match self {
            Self::WithoutQuorum => {
                let members = cluster.urls().len();
                ensure!(members > 1, "a single member cannot lose its quorum");
                (1..members).try_for_each(|at| cluster.kill(at))
            }
            Self::Flooded => {
                let load = Load {
                    workload: Workload::Put,
                    clients: 1_000,
                    connections: None,
                    client: ClientKind::Lean,
                    window,
                    keys: 20_000,
                    value_bytes: 256,
                    threads: 1,
                };
                // The load counts only writes within its window, and a flooded store may take longer for each.
                drive(cluster, load).await?;
                let header = status(&cluster.urls()[0]).await?.header.unwrap_or_default();
                ensure!(header.revision > 1, "the flood wrote nothing");
                Ok(())
            }
        }
    }
}

/// One window of one target.
#[derive(Serialize)]
pub(crate) struct Round {
    target: String,
    round: usize,
    clusters: usize,
    /// Milliseconds of CPU time in a second, for one cluster.
    pub(crate) cpu_millis: f64,
    /// For one cluster. Pages that processes share count in equal parts.
    pub(crate) proportional_bytes: f64,
    disk_bytes: f64,
    written_bytes_per_second: f64,
    writes: Quantiles,
    /// Of the cluster with the highest.
    write_p99_micros_max: u64,
    errors: usize,
    /// Clusters whose term has changed in the window.
    elections: usize,
}

impl Measurement for Round {
    fn case(&self) -> String {
        format!("{} clusters", self.clusters)
    }

    target_and_round!();
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: DensityArguments) -> Result<()> {
    let DensityArguments { common, clusters, seconds, rounds, conditions } = arguments;
    ensure!(seconds > 0.0, "--seconds must be greater than 0");
    ensure!(!clusters.contains(&0), "--clusters must be at least one");
    ensure!(!common.targets.iter().any(Target::is_guarded), "control planes do not log in");
    let window = Duration::try_from_secs_f64(seconds).context("--seconds")?;
    let turn = async |report: &mut Report<Round>, count, target: &Target, round| {
        let row = measure(&common, report, target, count, window, conditions).await?;
        Ok(Round { round, ..row })
    };
    let line = |row: &Round| {
        let (case, p99) = (row.case(), row.writes.p99_micros);
        format!("{case}  CPU {:.1} ms/s each  write p99 {p99} µs", row.cpu_millis)
    };
    common.cases_in_turns("density", &clusters, rounds, turn, line, density_table).await
}

/// Starts so many clusters, and measures one window.
pub(crate) async fn measure<Row: Serialize>(
    common: &Common,
    report: &mut Report<Row>,
    target: &Target,
    count: usize,
    window: Duration,
    conditions: Conditions,
) -> Result<Round> {
    let mut planes = Vec::new();
    for number in 0..count {
        let cluster = common.start(report, target).await;
        let plane = async { ControlPlane::open(cluster?).await }.await;
        planes.push(plane.with_context(|| format!("{number} clusters run already"))?);
    }
    let mut neighbour = None;
    if let Some(trouble) = conditions.neighbour {
        neighbour = Some((trouble, common.start(report, target).await?));
    }
    let pids =
        planes.iter().flat_map(|it| (0..common.members).map(|member| it.cluster.pid(member)));
    let pids = Vec::from_iter(pids);
    let terms = async || try_join_all(planes.iter().map(ControlPlane::term)).await;
    let (terms_before, before, begin) = (terms().await?, Usage::of_all(&pids)?, Instant::now());
    let end = if conditions.idle { begin } else { begin + window };
    // Independent control planes do not write in step.
    let phase = |number: usize| number as f64 / count as f64;
    let loads = planes.iter().enumerate().map(|(at, it)| it.load(begin, end, phase(at)));
    let trouble = async {
        let Some((trouble, cluster)) = &mut neighbour else { return Ok(()) };
        trouble.cause(cluster, window).await
    };
    let (loads, ()) = tokio::try_join!(try_join_all(loads), trouble)?;
    sleep_until(begin + window).await;
    let (after, seconds) = (Usage::of_all(&pids)?, begin.elapsed().as_secs_f64());
    let elections = terms().await?.into_iter().zip(terms_before).filter(|(a, b)| a != b).count();
    let mut writes = histogram()?;
    loads.iter().try_for_each(|(own, _)| writes.add(own))?;
    let proportional: Result<u64> = pids.iter().copied().map(process::proportional_bytes).sum();
    let disk: Result<u64> = planes.iter().map(|it| disk_bytes(it.cluster.folder())).sum();
    let is_watching = |plane: &mut ControlPlane| plane.watches.try_join_next().is_none();
    ensure!(planes.iter_mut().all(is_watching), "a watch has ended");
    let each = |sum: f64| sum / count as f64;
    Ok(Round {
        target: target.name.clone(),
        round: 1,
        clusters: count,
        cpu_millis: each((after.cpu_seconds - before.cpu_seconds) * 1e3 / seconds),
        proportional_bytes: each(proportional? as f64),
        disk_bytes: each(disk? as f64),
        written_bytes_per_second: each(
            (after.written_bytes - before.written_bytes) as f64 / seconds,
        ),
        writes: Quantiles::of(&writes),
        write_p99_micros_max: loads
            .iter()
            .map(|(own, _)| own.value_at_quantile(0.99))
            .max()
            .unwrap_or(0),
        errors: loads.iter().map(|(_, errors)| errors).sum(),
        elections,
    })
}

/// A cluster with its objects, and the connections of its API server.
struct ControlPlane {
    watches: JoinSet<()>,
    connections: Vec<Connection>,
    cluster: Cluster,
}

fn key(object: usize) -> String {
    format!("/registry/kind-{:02}/kube-system/object-{object}", object % KINDS)
}

fn put(object: usize) -> RequestOp {
    static POOL: LazyLock<Bytes> = LazyLock::new(|| value_pool(OBJECT_BYTES));
    let value = POOL.slice(object..object + OBJECT_BYTES);
    let put = PutRequest { key: key(object).into(), value, ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

impl ControlPlane {
    async fn open(cluster: Cluster) -> Result<Self> {
        let urls = cluster.urls();
        let connections = urls.iter().cycle().take(CONNECTIONS).map(|url| Connection::open(url));
        let connections = try_join_all(connections).await?;
        for objects in Vec::from_iter(0..OBJECTS).chunks(100) {
            let success = objects.iter().copied().map(put).collect();
            KvClient::new(connections[0].clone())
                .txn(TxnRequest { success, ..Default::default() })
                .await?;
        }
        let mut watches = JoinSet::new();
        for (kind, connection) in connections.iter().enumerate().take(KINDS) {
            let [key, range_end] =
                ['/', '0'].map(|end| format!("/registry/kind-{kind:02}{end}").into());
            let create = WatchCreateRequest {
                key,
                range_end,
                prev_kv: true,
                progress_notify: true,
                ..Default::default()
            };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::once(create).chain(tokio_stream::pending());
            let mut events =
                WatchClient::new(connection.clone()).watch(requests).await?.into_inner();
            events.message().await?.context("a watch was not created")?;
            watches.spawn(async move { while let Ok(Some(_events)) = events.message().await {} });
        }
        Ok(Self { watches, connections, cluster })
    }

    async fn term(&self) -> Result<u64> {
        Ok(status(&self.cluster.urls()[0]).await?.raft_term)
    }

    /// Returns the latencies of its writes from the times when they were due, and the number of failed requests.
    async fn load(
        &self,
        begin: Instant,
        end: Instant,
        phase: f64,
    ) -> Result<(Histogram<u64>, usize)> {
        let times = |rate: f64| {
            let due = (0_u32..)
                .map(move |at| begin + Duration::from_secs_f64((f64::from(at) + phase) / rate));
            due.take_while(move |due| *due < end).enumerate()
        };
        // A few leases are renewed and read, through any member.
        let kv = |at: usize| KvClient::new(self.connections[at % 6].clone());
        let object = |at: usize| at % 4 * KINDS;
        let writes = async {
            let (mut latencies, mut errors) = (histogram()?, 0);
            for (at, due) in times(WRITES_PER_SECOND) {
                sleep_until(due).await;
                let exists = Compare {
                    key: key(object(at)).into(),
                    target: CompareTarget::Mod.into(),
                    result: CompareResult::Greater.into(),
                    target_union: Some(TargetUnion::ModRevision(0)),
                    ..Default::default()
                };
                let update = TxnRequest {
                    compare: vec![exists],
                    success: vec![put(object(at))],
                    failure: Vec::new(),
                };
                match kv(at).txn(update).await.is_ok_and(|it| it.get_ref().succeeded) {
                    true => latencies.saturating_record(u64::try_from(due.elapsed().as_micros())?),
                    false => errors += 1,
                }
            }
            anyhow::Ok((latencies, errors))
        };
        let reads = async {
            let mut errors = 0;
            for (at, due) in times(READS_PER_SECOND) {
                sleep_until(due + Duration::from_millis(50)).await;
                let read = RangeRequest { key: key(object(at)).into(), ..Default::default() };
                errors += usize::from(kv(at).range(read).await.is_err());
            }
            errors
        };
        let (written, failed_reads) = tokio::join!(writes, reads);
        written.map(|(latencies, failed_writes)| (latencies, failed_writes + failed_reads))
    }
}

fn density_table(rows: &[Round]) -> String {
    table(
        "What one cluster takes, and the latency of the writes of all.",
        rows,
        &[
            Column::compared("CPU ms/s", 1, |row: &Round| row.cpu_millis),
            Column::compared("memory MB", 1, |row| row.proportional_bytes / 1e6),
            Column::compared("disk MB", 1, |row| row.disk_bytes / 1e6),
            Column::compared("written KB/s", 1, |row| row.written_bytes_per_second / 1e3),
            Column::compared("write p99 ms", 1, |row| row.writes.p99_micros as f64 / 1e3),
            Column::plain("worst cluster's", 1, |row| row.write_p99_micros_max as f64 / 1e3),
            Column::plain("elections", 0, |row| row.elections as f64),
            Column::plain("errors", 0, |row| row.errors as f64),
        ],
    )
}
