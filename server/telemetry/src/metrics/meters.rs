//! Figures that are counted where the events happen, with etcd's names where etcd has them. The handles can be cloned;
//! clones share their counts.

mod apply;
mod backups;
mod peers;
mod tls;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvd_core::ids::Index;
use kvd_storage::log::FrameTimes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

pub use self::apply::ApplyMeters;
pub use self::backups::BackupMeters;
pub use self::peers::{PeerMeters, Traffic};
pub use self::tls::TlsMeters;

/// A sync of the log that takes longer is logged as a warning.
const SLOW_SYNC: Duration = Duration::from_millis(500);

/// Maximum number of log frames remembered until their entries are committed.
const FRAMES_REMEMBERED: usize = 1024;

/// All figures that are counted where the events happen.
#[derive(Clone, Debug)]
pub struct Meters {
    /// Of the log.
    pub log: LogMeters,
    /// Of applying.
    pub apply: ApplyMeters,
    /// Of the connections to other members.
    pub peers: PeerMeters,
    /// Of encrypted connections.
    pub tls: TlsMeters,
    /// Of backups.
    pub backups: BackupMeters,
    /// Of reads.
    pub reads: ReadMeters,
    /// Of watches.
    pub watches: WatchMeters,
    /// Duration of syncs of the checkpoint store in seconds.
    pub store_syncs: Histogram,
    /// Free bytes on the disk of the data.
    pub disk_free_bytes: Gauge,
    /// Bytes of the states that were set aside.
    pub aside_bytes: Gauge,
}

/// A histogram with etcd's buckets for disk operations, in seconds.
pub(super) fn disk_times() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 14))
}

/// A histogram with finer buckets, in seconds.
fn short_times() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 20))
}

impl Meters {
    /// Entries that take longer than `slow_apply` to apply are logged as a warning.
    #[must_use]
    pub fn new(slow_apply: Duration) -> Self {
        let stages = Family::new_with_constructor(short_times as fn() -> Histogram);
        let log = LogMeters {
            stages: stages.clone(),
            write_seconds: disk_times(),
            sync_seconds: disk_times(),
            written_bytes: Gauge::default(),
            durable: Arc::default(),
        };
        let reads = ReadMeters::default();
        Self {
            log,
            apply: ApplyMeters::new(slow_apply, stages, reads.clone()),
            peers: PeerMeters::default(),
            tls: TlsMeters::default(),
            backups: BackupMeters::default(),
            reads,
            watches: WatchMeters { events: Counter::default(), lag_seconds: short_times() },
            store_syncs: disk_times(),
            disk_free_bytes: Gauge::default(),
            aside_bytes: Gauge::default(),
        }
    }

    /// Adds all figures to the registry.
    pub(super) fn register(&self, registry: &mut Registry) {
        self.log.register(registry);
        self.apply.register(registry);
        self.peers.register(registry);
        self.tls.register(registry);
        self.backups.register(registry);
        self.reads.register(registry);
        self.watches.register(registry);
        let syncs = self.store_syncs.clone();
        let help = "Seconds that syncs of the checkpoint store took; no request waits for them";
        registry.register("etcd_disk_backend_commit_duration_seconds", help, syncs);
        let help = "Free bytes of the disk of the data directory, or of the log's if it has fewer";
        registry.register("kvd_disk_free_bytes", help, self.disk_free_bytes.clone());
        let help = "Bytes of a damaged state that was replaced, and is kept for examination";
        registry.register("kvd_damage_aside_bytes", help, self.aside_bytes.clone());
    }
}

impl Default for Meters {
    /// With etcd's default for slow entries.
    fn default() -> Self {
        Self::new(Duration::from_millis(100))
    }
}

/// Duration of each stage of a write in seconds.
type Stages = Family<[(&'static str, &'static str); 1], Histogram, fn() -> Histogram>;

/// Durations of log writes, and of replication after them.
#[derive(Clone, Debug)]
pub struct LogMeters {
    stages: Stages,
    write_seconds: Histogram,
    sync_seconds: Histogram,
    written_bytes: Gauge,
    /// The last index of recent frames, and when each became durable.
    durable: Arc<Mutex<VecDeque<(Index, Instant)>>>,
}

impl LogMeters {
    /// Records a written frame.
    pub fn frame(&self, times: &FrameTimes) {
        self.stages.get_or_create(&[("stage", "queue")]).observe(times.queued.as_secs_f64());
        self.stages.get_or_create(&[("stage", "fsync")]).observe(times.sync.as_secs_f64());
        self.write_seconds.observe(times.write.as_secs_f64());
        self.sync_seconds.observe(times.sync.as_secs_f64());
        self.written_bytes.inc_by(i64::try_from(times.bytes).unwrap_or(i64::MAX));
        if times.sync > SLOW_SYNC {
            let (took, bytes) = (format!("{:?}", times.sync), times.bytes);
            tracing::warn!(
                took,
                bytes,
                "slow fdatasync: every write waits for the disk of the log"
            );
        }
        if let Some(last) = times.last {
            let mut durable = self.durable.lock();
            if durable.len() == FRAMES_REMEMBERED {
                durable.pop_front();
            }
            durable.push_back((last.index, Instant::now()));
        }
    }

    /// Records that an entry proposed here is committed. The replication time counts from when this member's own log
    /// had the entry; it is zero if a majority had it first.
    pub fn committed(&self, index: Index) {
        let mut durable = self.durable.lock();
        while durable.front().is_some_and(|(last, _)| *last < index) {
            durable.pop_front();
        }
        let later = durable.front().map_or(Duration::ZERO, |(_, at)| at.elapsed());
        drop(durable);
        self.stages.get_or_create(&[("stage", "replicate")]).observe(later.as_secs_f64());
    }

    fn register(&self, registry: &mut Registry) {
        registry.register(
            "kvd_write_stage_seconds",
            "Seconds of a write's stages: queued for the log, synced, replicated to a quorum, applied",
            self.stages.clone(),
        );
        registry.register(
            "etcd_disk_wal_write_duration_seconds",
            "Seconds taken to assemble a frame of the Raft log",
            self.write_seconds.clone(),
        );
        registry.register(
            "etcd_disk_wal_fsync_duration_seconds",
            "Seconds until a frame of the Raft log was written and synced",
            self.sync_seconds.clone(),
        );
        registry.register(
            "etcd_disk_wal_write_bytes_total",
            "Bytes written to the Raft log",
            self.written_bytes.clone(),
        );
    }
}

/// Reads.
#[derive(Clone, Debug, Default)]
pub struct ReadMeters {
    ranges: Counter,
    transactions: Counter,
    /// Reads for which no leader was confirmed in time.
    pub failed: Counter,
    /// Reads for which the leader's confirmation took long.
    pub slow: Counter,
}

impl ReadMeters {
    /// Counts reads of keys that ran together with so many writes. As in etcd, several operations are a transaction.
    pub fn count(&self, reads: u64, writes: u64) {
        self.ranges.inc_by(reads);
        self.transactions.inc_by(u64::from(reads + writes > 1));
    }

    fn register(&self, registry: &mut Registry) {
        let counters = [
            ("etcd_mvcc_range", "Reads of keys, also within writes", &self.ranges),
            ("etcd_mvcc_txn", "Groups of several reads and writes", &self.transactions),
            ("etcd_server_read_indexes_failed", "Reads that found no leader in time", &self.failed),
            (
                "etcd_server_slow_read_indexes",
                "Reads for which the leader's confirmation took more than half a second",
                &self.slow,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}

/// Events sent to watchers.
#[derive(Clone, Debug)]
pub struct WatchMeters {
    /// Number of events. An event counts once per watcher.
    pub events: Counter,
    /// Seconds from when a change became readable until it was in the queues of its watchers.
    pub lag_seconds: Histogram,
}

impl WatchMeters {
    fn register(&self, registry: &mut Registry) {
        let help = "Events sent to watchers that keep up";
        registry.register("etcd_debugging_mvcc_events", help, self.events.clone());
        let help =
            "Seconds from when a change became readable until it was queued for its watchers";
        registry.register("kvd_watch_lag_seconds", help, self.lag_seconds.clone());
    }
}
