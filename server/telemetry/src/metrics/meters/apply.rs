//! Figures of applied entries.

use std::time::Duration;

use bytes::Bytes;
use kvd_core::codec::command_name;
use kvd_core::event::Changed;
use kvd_core::lease::table::LeaseChange;
use kvd_core::outcome::Applied;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use super::{ReadMeters, Stages, short_times};

type Operations = Family<[(&'static str, &'static str); 3], Histogram, fn() -> Histogram>;

/// Figures of applied entries.
#[derive(Clone, Debug)]
pub struct ApplyMeters {
    slow_after: Duration,
    slow: Counter,
    operations: Operations,
    /// The histograms of `operations` that were used, by operation and success. To find one there, six texts are hashed.
    used: Vec<((&'static str, bool), Histogram)>,
    stages: Stages,
    puts: Counter,
    deletes: Counter,
    reads: ReadMeters,
    compacted: Counter,
    put_bytes: Gauge,
    granted: Counter,
    renewed: Counter,
    ended: Counter,
    ttl_seconds: Histogram,
}

impl ApplyMeters {
    pub(super) fn new(slow_after: Duration, stages: Stages, reads: ReadMeters) -> Self {
        Self {
            slow_after,
            slow: Counter::default(),
            operations: Family::new_with_constructor(short_times as fn() -> Histogram),
            used: Vec::new(),
            stages,
            puts: Counter::default(),
            deletes: Counter::default(),
            reads,
            compacted: Counter::default(),
            put_bytes: Gauge::default(),
            granted: Counter::default(),
            renewed: Counter::default(),
            ended: Counter::default(),
            ttl_seconds: Histogram::new(exponential_buckets(1.0, 2.0, 24)),
        }
    }

    /// Records an applied entry.
    pub fn applied(&mut self, proposal: Option<&Bytes>, applied: &Applied, took: Duration) {
        let operation = proposal.and_then(command_name).unwrap_or("unknown");
        self.histogram(operation, applied.outcome.is_ok()).observe(took.as_secs_f64());
        if took > self.slow_after {
            self.slow.inc();
            let (index, took) = (applied.log_id.index.0, format!("{took:?}"));
            tracing::warn!(took, operation, index, "apply request took too long");
        }
        // As in etcd, these count operations, not keys.
        let Changed { puts, put_bytes, delete_ops, compares, reads, .. } = applied.changed;
        self.puts.inc_by(puts);
        self.put_bytes.inc_by(i64::try_from(put_bytes).unwrap_or(i64::MAX));
        self.deletes.inc_by(delete_ops);
        self.reads.count(compares, 0);
        self.reads.count(reads, puts + delete_ops);
        for change in &applied.leases {
            match change {
                LeaseChange::Granted { terms, .. } => {
                    self.granted.inc();
                    #[expect(clippy::cast_precision_loss, reason = "times stay far below 2^52")]
                    self.ttl_seconds.observe(terms.ttl_seconds as f64);
                }
                LeaseChange::Renewed { .. } => drop(self.renewed.inc()),
                LeaseChange::Ended { .. } => drop(self.ended.inc()),
                LeaseChange::Noted { .. } => {}
            }
        }
    }

    /// Counts records that a compaction has removed.
    pub fn compacted(&self, records: u64) {
        self.compacted.inc_by(records);
    }

    fn histogram(&mut self, operation: &'static str, success: bool) -> &Histogram {
        let known = self.used.iter().position(|(used, _)| *used == (operation, success));
        let at = known.unwrap_or_else(|| {
            let text = if success { "true" } else { "false" };
            let labels = [("op", operation), ("success", text), ("version", "v3")];
            self.used.push(((operation, success), self.operations.get_or_create(&labels).clone()));
            self.used.len() - 1
        });
        &self.used[at].1
    }

    /// Records how long a batch of committed entries took to become readable.
    pub fn visible(&self, took: Duration) {
        self.stages.get_or_create(&[("stage", "apply")]).observe(took.as_secs_f64());
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let counters = [
            ("etcd_server_slow_apply", "Entries that took long to apply", &self.slow),
            ("etcd_mvcc_put", "Keys that were written", &self.puts),
            ("etcd_mvcc_delete", "Deletes of a key or a range", &self.deletes),
            (
                "etcd_debugging_mvcc_db_compaction_keys",
                "Records removed by compaction",
                &self.compacted,
            ),
            ("etcd_debugging_lease_granted", "Leases that were granted", &self.granted),
            ("etcd_debugging_lease_renewed", "Renewals that went through the log", &self.renewed),
            ("etcd_debugging_lease_revoked", "Leases that were revoked or expired", &self.ended),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "Bytes of keys and values that were written",
            self.put_bytes.clone(),
        );
        registry.register(
            "etcd_debugging_lease_ttl_total",
            "Seconds for which leases were granted",
            self.ttl_seconds.clone(),
        );
        registry.register(
            "etcd_server_apply_duration_seconds",
            "Seconds taken to apply an entry",
            self.operations.clone(),
        );
    }
}
