//! The member's metrics, with etcd's names and types, so that its dashboards and alerts work. Each node has its own
//! registry; there are no globals.
//!
//! Figures that other parts keep (terms, sizes, indexes) are set by the caller for each request for the metrics.

mod busiest;
mod calls;
mod figures;
mod members;
mod meters;
mod methods;
mod quotas;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

pub(crate) use self::calls::CallFigures;
pub use self::figures::Figures;
pub use self::members::{Follower, MemberFigures};
pub use self::meters::Meters;
pub use self::meters::{
    ApplyMeters, BackupMeters, LogMeters, PeerMeters, ReadMeters, TlsMeters, Traffic, WatchMeters,
};
pub use self::methods::MethodFigures;
pub use self::methods::Methods;
pub use self::quotas::{QuotaFigures, QuotaRow};
use crate::accounts::Accounts;

/// The label values of a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrpcMethod {
    /// Service with its package, as in the URL path.
    pub service: &'static str,
    /// Name of the method.
    pub name: &'static str,
    /// `unary`, `client_stream`, `server_stream` or `bidi_stream`.
    pub kind: &'static str,
}

type Label = (&'static str, &'static str);

/// A node's metrics.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    methods: Methods,
    cluster_version: Family<[(&'static str, String); 1], Gauge>,
    members: MemberFigures,
    quotas: QuotaFigures,
    figures: Figures,
    calls: CallFigures,
    accounts: Accounts,
}

impl Metrics {
    /// Metrics of the member with this id and version. Calls that take longer than `slow` are logged as a warning. With
    /// `extensive`, there are latency histograms by method.
    #[must_use]
    pub fn new(
        member_id: &str,
        version: &str,
        topology: Option<String>,
        meters: &Meters,
        extensive: bool,
        slow: Duration,
    ) -> Self {
        let mut metrics = Self {
            registry: Registry::default(),
            methods: Methods::default(),
            cluster_version: Family::default(),
            members: MemberFigures::default(),
            quotas: QuotaFigures::default(),
            figures: Figures::default(),
            calls: CallFigures::new(extensive, slow),
            accounts: Accounts::default(),
        };
        meters.register(&mut metrics.registry);
        metrics.calls.register(&mut metrics.registry);
        metrics.register_identity(member_id, version);
        if let Some(topology) = topology {
            let label: Family<[(&'static str, String); 1], Gauge> = Family::default();
            label.get_or_create(&[("topology", topology)]).set(1);
            metrics.registry.register("kvd_topology", "Where this member runs, as label", label);
        }
        metrics.register_raft();
        metrics.register_room();
        metrics.quotas.register(&mut metrics.registry);
        metrics.register_health();
        metrics.register_storage();
        metrics.methods.register(&mut metrics.registry);
        metrics.register_process();
        metrics
    }

    /// The figures that the caller sets.
    pub fn figures(&self) -> &Figures {
        &self.figures
    }

    /// The cluster's version, `major.minor`; `None` while it is not decided.
    pub fn set_cluster_version(&self, version: Option<String>) {
        self.cluster_version.clear();
        if let Some(version) = version {
            self.cluster_version.get_or_create(&[("cluster_version", version)]).set(1);
        }
    }

    /// The figures of client calls.
    pub fn calls(&self) -> &CallFigures {
        &self.calls
    }

    /// The ledger of client calls.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// The figures of single members.
    pub fn members(&self) -> &MemberFigures {
        &self.members
    }

    /// The figures of the quotas of prefixes and users.
    pub fn quotas(&self) -> &QuotaFigures {
        &self.quotas
    }

    /// The counters of a method. From now on the metrics show it, even without calls.
    pub fn method(&self, method: &GrpcMethod) -> Arc<MethodFigures> {
        self.methods.of(method)
    }

    /// All metrics in the OpenMetrics text format.
    fn open_metrics(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(text)
    }

    /// All metrics in Prometheus' older text format, as in etcd.
    pub fn prometheus_text(&self) -> Result<String, fmt::Error> {
        self.open_metrics().map(|text| as_prometheus_text(&text))
    }

    /// The gauges of the busiest clients and prefixes in the same format. They name users and keys.
    pub fn busiest_text(&self) -> Result<String, fmt::Error> {
        let (mut ledger, now_ms) = self.accounts.at(Instant::now());
        let window = ledger.window(now_ms, busiest::SECONDS);
        let written = ledger.most_written(busiest::SHOWN);
        drop(ledger);
        let mut text = String::new();
        encode(&mut text, &busiest::registry(&window, &written))?;
        Ok(as_prometheus_text(&text))
    }

    fn register_identity(&mut self, member_id: &str, version: &str) {
        let id: Family<[(&'static str, String); 1], Gauge> = Family::default();
        id.get_or_create(&[("server_id", member_id.to_owned())]).set(1);
        let versions: Family<[(&'static str, String); 1], Gauge> = Family::default();
        versions.get_or_create(&[("server_version", version.to_owned())]).set(1);
        let release: Family<[(&'static str, &'static str); 1], Gauge> = Family::default();
        release.get_or_create(&[("release", env!("CARGO_PKG_VERSION"))]).set(1);
        let cluster_version = self.cluster_version.clone();
        let registry = &mut self.registry;
        registry.register("kvd_release", "Release of kvd, as label", release);
        registry.register("etcd_server_id", "Id of this member in hex, as label", id);
        registry.register("etcd_server_version", "Version of this server, as label", versions);
        registry.register(
            "etcd_cluster_version",
            "Version of the cluster, as label",
            cluster_version,
        );
        self.members.register(registry);
    }

    fn register_raft(&mut self) {
        let gauges = [
            ("etcd_server_has_leader", "Whether there is a leader", &self.figures.has_leader),
            ("etcd_server_is_leader", "Whether this member leads", &self.figures.is_leader),
            (
                "etcd_server_is_learner",
                "Whether this member is a learner",
                &self.figures.is_learner,
            ),
            (
                "etcd_server_proposals_committed_total",
                "Index up to which the log is committed",
                &self.figures.proposals_committed,
            ),
            (
                "etcd_server_proposals_applied_total",
                "Index up to which the log is applied",
                &self.figures.proposals_applied,
            ),
            (
                "etcd_server_proposals_pending",
                "Proposals that wait for a response",
                &self.figures.proposals_pending,
            ),
        ];
        for (name, help, gauge) in gauges {
            self.registry.register(name, help, gauge.clone());
        }
        // The registry appends `_total` to counters.
        let changes = self.figures.leader_changes.clone();
        let failed = self.figures.proposals_failed.clone();
        let registry = &mut self.registry;
        registry.register("etcd_server_leader_changes_seen", "Leader changes seen", changes);
        registry.register("etcd_server_proposals_failed", "Proposals that failed", failed);
        let sent = self.figures.snapshot_sent_bytes.clone();
        registry.register("kvd_snapshot_sent_bytes", "Bytes of snapshots sent to members", sent);
        let repaired = self.figures.repaired_blocks.clone();
        registry.register(
            "kvd_damage_repaired_blocks",
            "Damaged blocks that were repaired",
            repaired,
        );
    }

    fn register_room(&mut self) {
        let gauges = [
            ("etcd_server_quota_backend_bytes", "Quota of the store", &self.figures.quota_bytes),
            (
                "kvd_quota_nearly_used",
                "Whether more than 80 % of the quota are used",
                &self.figures.quota_nearly_used,
            ),
            (
                "kvd_disk_nearly_full",
                "Whether this member, or a quorum, has no disk space for writes that add data",
                &self.figures.disk_nearly_full,
            ),
        ];
        for (name, help, gauge) in gauges {
            self.registry.register(name, help, gauge.clone());
        }
    }

    fn register_health(&mut self) {
        let help = "Whether this member's health checks fail because of its disk or its links";
        self.registry.register("kvd_sick", help, self.figures.sick.clone());
        let help = "Seconds for which this member has waited for its disk's present operation";
        let stalled = self.figures.disk_stalled_seconds.clone();
        self.registry.register("kvd_disk_stalled_seconds", help, stalled);
    }

    fn register_storage(&mut self) {
        let gauges = [
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Bytes in use, and those that a defragmentation would free",
                &self.figures.db_bytes,
            ),
            (
                "kvd_disk_used_bytes",
                "Bytes that the data directory takes on disk",
                &self.figures.disk_used_bytes,
            ),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Bytes of live and uncompacted records",
                &self.figures.db_in_use_bytes,
            ),
            (
                "etcd_debugging_mvcc_watch_stream_total",
                "Watch streams",
                &self.figures.watch_streams,
            ),
            (
                "kvd_compacted_by_kubernetes",
                "Whether an API server of Kubernetes compacts this store",
                &self.figures.compacted_by_kubernetes,
            ),
            (
                "kvd_compaction_blocked_seconds",
                "Seconds for which compaction has waited for a reader of old revisions",
                &self.figures.compaction_blocked_seconds,
            ),
            (
                "kvd_damage_blocks",
                "Stored blocks that are known to be damaged, and not repaired yet",
                &self.figures.damaged_blocks,
            ),
            (
                "kvd_damage_lost_values",
                "Values of which no copy is left, until they are compacted",
                &self.figures.lost_values,
            ),
            (
                "kvd_request_sessions",
                "Sessions of clients that give their requests ids",
                &self.figures.request_sessions,
            ),
            (
                "kvd_request_answers",
                "Answers remembered for repeated requests",
                &self.figures.request_answers,
            ),
            ("etcd_debugging_mvcc_watcher_total", "Watches", &self.figures.watchers),
            (
                "etcd_debugging_mvcc_slow_watcher_total",
                "Watches that are behind and read history",
                &self.figures.slow_watchers,
            ),
            (
                "etcd_debugging_mvcc_pending_events_total",
                "Events that wait to be sent to watchers",
                &self.figures.pending_events,
            ),
            (
                "kvd_watch_lag_revisions",
                "Revisions that the slowest watch has not been sent yet",
                &self.figures.watch_lag_revisions,
            ),
            (
                "etcd_debugging_mvcc_current_revision",
                "The store's revision",
                &self.figures.revision,
            ),
            ("etcd_debugging_mvcc_keys_total", "Live keys", &self.figures.keys),
            (
                "etcd_debugging_mvcc_compact_revision",
                "Revision up to which history is compacted",
                &self.figures.compacted,
            ),
            (
                "kvd_checkpoint_index",
                "Index up to which the state is durable without the log",
                &self.figures.checkpoint,
            ),
            ("kvd_last_index", "Index of the last entry in the log", &self.figures.last_index),
            ("kvd_last_term", "Term of the last entry in the log", &self.figures.last_term),
            ("kvd_purged_index", "Index up to which the log was purged", &self.figures.purged),
        ];
        for (name, help, gauge) in gauges {
            self.registry.register(name, help, gauge.clone());
        }
        // Zabbix's template needs it. It is zero in etcd too, unless clients use the API of etcd 2.
        let help = "Keys of the v2 store that expired; kvd has no such store";
        self.registry.register("etcd_debugging_store_expires", help, Counter::<u64>::default());
    }

    fn register_process(&mut self) {
        let gauges = [
            ("process_resident_memory_bytes", "Resident memory", &self.figures.resident_bytes),
            ("process_virtual_memory_bytes", "Virtual memory", &self.figures.virtual_bytes),
            ("process_open_fds", "Open descriptors", &self.figures.open_fds),
            ("process_max_fds", "Descriptors that may be open", &self.figures.max_fds),
            ("os_fd_used", "Open descriptors", &self.figures.open_fds),
            ("os_fd_limit", "Descriptors that may be open", &self.figures.max_fds),
        ];
        for (name, help, gauge) in gauges {
            self.registry.register(name, help, gauge.clone());
        }
        let cpu = self.figures.cpu_seconds.clone();
        let start = self.figures.start_seconds.clone();
        let registry = &mut self.registry;
        registry.register("process_cpu_seconds", "Processor time in seconds", cpu);
        registry.register("process_start_time_seconds", "Start, in seconds since 1970", start);
    }
}

fn started_labels(method: &GrpcMethod) -> [Label; 3] {
    [("grpc_method", method.name), ("grpc_service", method.service), ("grpc_type", method.kind)]
}

/// Counters whose names in etcd lack `_total`.
const BARE: [&str; 2] = ["etcd_server_health_success", "etcd_server_health_failures"];

/// Converts OpenMetrics to the older format: adds `_total` to the names in the headers of counters, and removes the end
/// mark.
fn as_prometheus_text(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics.lines().peekable();
    while let Some(line) = lines.next() {
        if line == "# EOF" {
            continue;
        }
        if let Some(name) = BARE.iter().find(|name| line.contains(*name)) {
            text.push_str(&line.replace(&format!("{name}_total"), name));
            text.push('\n');
            continue;
        }
        let is_counter = |line: &str| line.starts_with("# TYPE ") && line.ends_with(" counter");
        let heads_counter = line.starts_with("# HELP ")
            && lines.peek().is_some_and(|next| is_counter(next))
            || is_counter(line);
        let mut words = line.splitn(4, ' ');
        match (heads_counter, words.next(), words.next(), words.next(), words.next()) {
            (true, Some(mark), Some(keyword), Some(name), Some(rest)) => {
                text.push_str(&format!("{mark} {keyword} {name}_total {rest}\n"));
            }
            _ => {
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    text
}

#[cfg(test)]
mod tests;
