//! Consistency levels of reads, the errors of requests, and the status of a member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvd_core::command::{AlarmKind, ClusterVersion};
use kvd_core::excess::Excess;
use kvd_core::ids::{ClusterId, Index, MemberId, Revision, Term};
use kvd_core::outcome::Rejection;
use kvd_core::sessions::RequestCounts;
use thiserror::Error;

use super::watch::Counts as WatchCounts;

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read began, on whichever member it is asked.
    Linearizable,
    /// Sees what this member has applied, without asking other members. It may be old, but never goes back on one
    /// member.
    Serializable,
}

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Every member refuses it the same way.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// It exceeds a limit, and did not reach the log.
    #[error(transparent)]
    Excess(#[from] Excess),
    /// This member cannot serve it now.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why this member cannot serve now. Services choose the texts that clients get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Unavailable {
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// The leader changed while a read waited.
    #[error("leader changed")]
    LeaderChanged,
    /// The log accepted the request, but it was not applied in time: it may still be applied.
    #[error("request timed out")]
    Timeout,
    /// As `Timeout`, and the request began shortly before the present leader was elected.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFail,
    /// As `Timeout`, and this member lost its leader since the request began.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// This leader did not apply the committed entries in time.
    #[error("request timed out, waiting for the applied index took too long")]
    TimeoutApplied,
    /// The log never accepted the request: there was no leader to take it in time.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// Too many entries wait to be applied.
    #[error("too many requests")]
    TooManyRequests,
    /// This member is shutting down.
    #[error("server stopped")]
    Stopped,
    /// This member's state differs from the majority's. Serving it would spread wrong data.
    #[error("the state of this member differs from the majority's")]
    Diverged,
    /// Another cluster has taken over, so this one's keys and leases are stale.
    #[error("another cluster has taken over")]
    Moved,
    /// This member is a learner, which does not serve such requests.
    #[error("rpc not supported for learner")]
    Learner,
    /// Too few voters answer: a change of the membership could cost the cluster its majority.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// The maximum number of clients is already taking a snapshot.
    #[error("too many snapshots are being taken")]
    TooManyBackups,
    /// The client took its snapshot too slowly.
    #[error("the snapshot was taken too slowly")]
    BackupTooSlow,
    /// A member is too old to know users and roles.
    #[error("not capable")]
    NotCapable,
    /// A member does not say whether it knows users and roles.
    #[error("a member does not answer")]
    MemberSilent,
    /// This member's disk is too full for requests that grow the store.
    #[error("database space exceeded")]
    NoSpace,
}

/// Why leadership is not moved. Only the leader hands it over, and only to a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MoveRefused {
    /// This member does not lead.
    #[error("not leader")]
    NotLeader,
    /// The target is no voter, or does not answer.
    #[error("bad leader transferee")]
    BadTransferee,
}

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
