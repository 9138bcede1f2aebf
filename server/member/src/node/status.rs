//! The status of a member, for the Status call, metrics and health probes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvd_core::command::{AlarmKind, ClusterVersion};
use kvd_core::ids::{ClusterId, Index, MemberId, Revision, Term};
use kvd_core::sessions::RequestCounts;

use crate::watch::Counts as WatchCounts;

/// The parts of a response header besides the revision: the cluster, the member that answers, and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The member that answers.
    pub member_id: MemberId,
    /// Its current term.
    pub term: Term,
}

/// The status of this member, for the Status call, metrics and health probes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The response header.
    pub header: Header,
    /// The leader, if this member heard from it within an election timeout. openraft alone would still name a leader
    /// that died.
    pub leader: Option<MemberId>,
    /// The cluster's committed index, as this member knows it.
    pub committed: Index,
    /// The last entry that this member has applied and made visible.
    pub applied: Index,
    /// The last entry of this member's log.
    pub last: Index,
    /// The last entry that was purged from this member's log.
    pub purged: Index,
    /// The last entry in the newest durable checkpoint.
    pub checkpoint: Index,
    /// The store's revision.
    pub revision: Revision,
    /// This member does not vote.
    pub is_learner: bool,
    /// Bytes that the state occupies on disk.
    pub db_size: u64,
    /// Bytes of live and uncompacted records.
    pub db_size_in_use: u64,
    /// More than four fifths of the quota are used.
    pub is_quota_nearly_used: bool,
    /// The disk has so little room that this member refuses writes that add data.
    pub is_disk_nearly_full: bool,
    /// Configured quota: 0 means the default, negative means none.
    pub quota_bytes: i64,
    /// The member finished recovery and may be sent traffic.
    pub ready: bool,
    /// Leader changes seen since start.
    pub leader_changes: u64,
    /// Proposals waiting for their answer.
    pub proposals_pending: u64,
    /// Proposals that failed since start.
    pub proposals_failed: u64,
    /// Bytes of snapshots sent to other members since start.
    pub snapshot_sent_bytes: u64,
    /// How long physical compaction has waited for a reader of what it would remove.
    pub compaction_waited: Duration,
    /// The alarms.
    pub alarms: BTreeSet<(MemberId, AlarmKind)>,
    /// The last compacted revision; `None` if the store was never compacted.
    pub compacted: Option<Revision>,
    /// Keys in the store.
    pub keys: u64,
    /// The cluster's version, once it is decided.
    pub cluster_version: Option<ClusterVersion>,
    /// Numbers of watches.
    pub watches: WatchCounts,
    /// The number of requests with an id that the state remembers.
    pub requests: RequestCounts,
    /// The target of an announced downgrade.
    pub downgrade: Option<ClusterVersion>,
    /// Every member, and whether its state is known to differ from the majority's.
    pub state_differs: BTreeMap<MemberId, bool>,
}
