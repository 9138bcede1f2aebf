//! Figures that other parts of the member keep.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

/// Figures that are set for each request for the metrics.
#[derive(Debug, Default)]
pub struct Figures {
    /// 1 while the member knows a leader.
    pub has_leader: Gauge,
    /// 1 on the leader.
    pub is_leader: Gauge,
    /// 1 on a learner.
    pub is_learner: Gauge,
    /// The committed index.
    pub proposals_committed: Gauge,
    /// The applied index.
    pub proposals_applied: Gauge,
    /// Proposals that wait for an answer.
    pub proposals_pending: Gauge,
    /// The quota in bytes.
    pub quota_bytes: Gauge,
    /// 1 while more than 80 % of the quota is used.
    pub quota_nearly_used: Gauge,
    /// Bytes of the data directory on disk.
    pub disk_used_bytes: Gauge,
    /// 1 while this member, or a quorum, has no room for writes that add data.
    pub disk_nearly_full: Gauge,
    /// 1 while the member's health checks fail because of its disk or its links.
    pub sick: Gauge,
    /// How long the disk has kept the member waiting at this moment.
    pub disk_stalled_seconds: Gauge<f64, AtomicU64>,
    /// Watch streams.
    pub watch_streams: Gauge,
    /// Watches.
    pub watchers: Gauge,
    /// Watches that are behind.
    pub slow_watchers: Gauge,
    /// Events in the queues of watch streams.
    pub pending_events: Gauge,
    /// Revisions that the slowest watch has not been sent yet.
    pub watch_lag_revisions: Gauge,
    /// The store's revision.
    pub revision: Gauge,
    /// Live keys.
    pub keys: Gauge,
    /// The revision up to which history is compacted.
    pub compacted: Gauge,
    /// The last entry of the log.
    pub last_index: Gauge,
    /// The term of that entry.
    pub last_term: Gauge,
    /// The last entry that was purged from the log.
    pub purged: Gauge,
    /// The index of the last durable checkpoint.
    pub checkpoint: Gauge,
    /// Size of the store on the device in bytes.
    pub db_bytes: Gauge,
    /// Bytes of live and uncompacted records.
    pub db_in_use_bytes: Gauge,
    /// Sessions of clients that give their requests ids.
    pub request_sessions: Gauge,
    /// Answers remembered for repeated requests.
    pub request_answers: Gauge,
    /// 1 if an API server of Kubernetes compacts the store.
    pub compacted_by_kubernetes: Gauge,
    /// Seconds that compaction has waited for a reader.
    pub compaction_blocked_seconds: Gauge,
    /// Blocks that are known to be damaged on this member.
    pub damaged_blocks: Gauge,
    /// Values of which no copy is left.
    pub lost_values: Gauge,
    /// Resident memory of the process in bytes.
    pub resident_bytes: Gauge,
    /// Virtual memory of the process in bytes.
    pub virtual_bytes: Gauge,
    /// Descriptors that the process has open.
    pub open_fds: Gauge,
    /// Limit of open descriptors.
    pub max_fds: Gauge,
    /// Start time of the process, in seconds since 1970.
    pub start_seconds: Gauge<f64, AtomicU64>,
    pub(super) leader_changes: Counter,
    pub(super) proposals_failed: Counter,
    pub(super) snapshot_sent_bytes: Counter,
    pub(super) repaired_blocks: Counter,
    pub(super) cpu_seconds: Counter<f64, AtomicU64>,
}

impl Figures {
    /// Leader changes since start.
    pub fn set_leader_changes(&self, changes: u64) {
        self.leader_changes.inner().store(changes, Ordering::Relaxed);
    }

    /// Proposals that failed since start.
    pub fn set_proposals_failed(&self, failed: u64) {
        self.proposals_failed.inner().store(failed, Ordering::Relaxed);
    }

    /// Bytes of snapshots sent to other members since start.
    pub fn set_snapshot_sent_bytes(&self, bytes: u64) {
        self.snapshot_sent_bytes.inner().store(bytes, Ordering::Relaxed);
    }

    /// Damaged blocks that were repaired since start.
    pub fn set_repaired_blocks(&self, blocks: u64) {
        self.repaired_blocks.inner().store(blocks, Ordering::Relaxed);
    }

    /// Processor time of the process in seconds.
    pub fn set_cpu_seconds(&self, seconds: f64) {
        self.cpu_seconds.inner().store(seconds.to_bits(), Ordering::Relaxed);
    }
}
