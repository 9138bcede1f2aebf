//! This member's part of the answers to Load and Survey, for itself and for the other members.

use std::ops::DerefMut;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kvd_member::inquiry::Respondent;
use kvd_member::node::Node;
use kvd_proto::{insight as pb, peer};
use kvd_telemetry::ledger::{
    CLIENTS_MAX, Client, KEYS_MAX, Ledger, PREFIXES_MAX, Prefix, SlowRequest, Usage,
};
use kvd_telemetry::metrics::Metrics;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::load::{HEAT_OF_HOUR, HEAT_OF_PRESENT};
use crate::incidents::Incidents;
use crate::service::convert::maintenance::status_response;
use crate::service::facts::Host;
use crate::service::figures;

/// A member sends this many times the rows of a heat map, because a prefix may be hot only in the sum of all members.
const HEAT_MARGIN: usize = 3;

/// The metrics of a survey begin with one of these. None has a key, a prefix or a user in its labels.
const SURVEYED: [&str; 28] = [
    "etcd_debugging_mvcc_",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_server_has_leader",
    "etcd_server_is_",
    "etcd_server_leader_changes_",
    "etcd_server_proposals_",
    "etcd_server_quota_backend_bytes",
    "etcd_server_slow_",
    "kvd_alarm",
    "kvd_backup_",
    "kvd_compacted_by_kubernetes",
    "kvd_compaction_blocked_seconds",
    "kvd_damage_",
    "kvd_disk_",
    "kvd_last_",
    "kvd_leadership_",
    "kvd_member_",
    "kvd_quota_nearly_used",
    "kvd_release",
    "kvd_sick",
    "kvd_state_hash_diverged",
    "kvd_tls_",
    "kvd_topology",
    "kvd_watch_lag_revisions",
    "process_",
];

/// Builds this member's answers, on threads that serve neither consensus nor clients.
pub(super) struct Own {
    node: Arc<Node>,
    metrics: Arc<Metrics>,
    incidents: Arc<Incidents>,
    host: Arc<Host>,
    /// The runtime of the client port.
    runtime: Handle,
    /// One answer of each kind is built at a time, so that callers cannot take more threads.
    accounts_turn: Arc<Semaphore>,
    survey_turn: Arc<Semaphore>,
}

impl Own {
    pub(super) fn new(
        node: Arc<Node>,
        metrics: Arc<Metrics>,
        incidents: Arc<Incidents>,
        host: Arc<Host>,
    ) -> Self {
        let turn = || Arc::new(Semaphore::new(1));
        let runtime = Handle::current();
        Self { node, metrics, incidents, host, runtime, accounts_turn: turn(), survey_turn: turn() }
    }

    /// Runs work that takes milliseconds. It keeps its turn even if its caller leaves.
    pub(super) async fn aside<T: Send + 'static>(
        &self,
        turns: &Arc<Semaphore>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let turn = Arc::clone(turns).acquire_owned().await.map_err(stopping)?;
        self.runtime.spawn_blocking(move || (work(), turn).0).await.map_err(stopping)
    }
}

impl Respondent for Own {
    fn accounts(
        &self,
        request: peer::AccountsRequest,
    ) -> BoxFuture<'_, Result<peer::AccountsReply, Status>> {
        let metrics = Arc::clone(&self.metrics);
        let read = move || {
            let (ledger, now_ms) = metrics.accounts().at(Instant::now());
            accounts_of(ledger, now_ms, request)
        };
        self.aside(&self.accounts_turn, read).boxed()
    }

    fn survey(&self) -> BoxFuture<'_, Result<peer::SurveyReply, Status>> {
        let (node, metrics) = (Arc::clone(&self.node), Arc::clone(&self.metrics));
        let surveyed = async move {
            let measured = Arc::clone(&node);
            let status = self.runtime.spawn(async move { measured.measured_status().await });
            let status = status.await.map_err(stopping)?;
            let (incidents, facts) = (self.incidents.message(), Some(self.host.facts(&node)));
            let survey = move || {
                let text = figures::text(&node, &metrics, &status).unwrap_or_default();
                let is_surveyed = |line: &&str| SURVEYED.iter().any(|name| line.starts_with(name));
                peer::SurveyReply {
                    status: Some(status_response(&status)),
                    metrics: text.split_inclusive('\n').filter(is_surveyed).collect(),
                    leaders: node.inquiries().leaders(),
                    incidents,
                    facts,
                }
            };
            self.aside(&self.survey_turn, survey).await
        };
        surveyed.boxed()
    }
}

fn stopping<E>(_cause: E) -> Status {
    Status::unavailable("the member is stopping")
}

/// Reads a ledger, and releases it before the longer part of the work.
pub(super) fn accounts_of(
    mut ledger: impl DerefMut<Target = Ledger>,
    now_ms: u64,
    peer::AccountsRequest { seconds, age_ms }: peer::AccountsRequest,
) -> peer::AccountsReply {
    let window = match age_ms {
        Some(age_ms) => ledger.window_of_age(now_ms, age_ms),
        None => ledger.window(now_ms, seconds),
    };
    let history = ledger.history(now_ms);
    let slow = ledger.slowest(now_ms);
    drop(ledger);
    let clients = window.clients(CLIENTS_MAX).into_iter().map(|line| pb::ClientUsage {
        client: Some(client(&line.name)),
        usage: Some(usage(line.usage, line.watches)),
        prefix: line.prefix.as_ref().map(prefix),
    });
    let prefixes = window.prefixes(PREFIXES_MAX).into_iter().map(|line| pb::PrefixUsage {
        prefix: prefix(&line.name),
        usage: Some(usage(line.usage, line.watches)),
    });
    let intervals = history.intervals.iter().map(|it| pb::Interval {
        begun_ms: it.begun_ms,
        covered_ms: it.covered_ms,
        usage: Some(usage(it.usage, it.watches)),
        ..pb::Interval::default()
    });
    let latencies = history.intervals.iter().map(|it| {
        let (first, counts) = it.latencies.counts();
        peer::Latencies { first: u32::try_from(first).unwrap_or(u32::MAX), counts: counts.to_vec() }
    });
    let heat = history.heat(HEAT_MARGIN * HEAT_OF_HOUR, HEAT_MARGIN * HEAT_OF_PRESENT).into_iter();
    let load = pb::LoadReply {
        now_ms,
        covered_ms: window.covered_ms,
        total: Some(usage(window.total, window.watches)),
        clients: clients.collect(),
        prefixes: prefixes.collect(),
        intervals: intervals.collect(),
        heat: heat
            .map(|(it, costs)| pb::Heat { prefix: Bytes::copy_from_slice(it), costs })
            .collect(),
        slow: slow.iter().map(slow_request).collect(),
        missing: Vec::new(),
        keys: window.keys(KEYS_MAX).map(key_usage).collect(),
        directories: window.directories(KEYS_MAX).map(key_usage).collect(),
        begun_ms: age_ms.map_or(0, |_| window.periods_ms.start.max(1)),
        ended_ms: age_ms.map_or(0, |_| window.periods_ms.end),
    };
    peer::AccountsReply { load: Some(load), latencies: latencies.collect() }
}

fn usage(usage: Usage, watches: u64) -> pb::Usage {
    let Usage { requests, bytes_in, bytes_out, refusals, waiting_us, writes, cost } = usage;
    pb::Usage { requests, bytes_in, bytes_out, refusals, waiting_us, watches, cost, writes }
}

fn key_usage((key, used): (&[u8], Usage)) -> pb::KeyUsage {
    let (key, usage) = (Bytes::copy_from_slice(key), Some(usage(used, 0)));
    pb::KeyUsage { key, usage, ..pb::KeyUsage::default() }
}

fn client(client: &Client) -> pb::Client {
    let [user, certificate, address] = client.fields();
    pb::Client { user, certificate, address }
}

fn prefix(prefix: &Prefix) -> Bytes {
    Bytes::copy_from_slice(prefix.as_bytes())
}

/// The member that asked adds the name of this one.
fn slow_request(slow: &SlowRequest) -> pb::SlowRequest {
    let step = |(name, took_us): (&str, u64)| pb::SlowStep { name: name.to_owned(), took_us };
    pb::SlowRequest {
        begun_ms: slow.begun_ms,
        took_us: slow.timing.took_us,
        member: String::new(),
        method: slow.timing.method.to_owned(),
        client: Some(client(&slow.client)),
        prefix: slow.prefix.as_ref().map(prefix),
        code: code_name(Code::from_i32(slow.timing.code)),
        bytes_out: slow.bytes_out,
        steps: slow.timing.steps.named().map(step).collect(),
    }
}

/// As in the label `grpc_code` of the metrics.
fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    }
}
