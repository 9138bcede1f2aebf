//! The status of a member, for the Status call, metrics and health probes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvd_config::Topology;
use kvd_core::checkpoint::CheckpointStore as _;
use kvd_core::command::{AlarmKind, ClusterVersion};
use kvd_core::ids::{ClusterId, Index, MemberId, Revision, Term};
use kvd_core::sessions::RequestCounts;
use kvd_storage::fs::{Disk, Shortage};
use kvd_storage::space::Level;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::apply::Applier;
use crate::availability::Availability;
use crate::cluster::Cluster;
use crate::error::Unavailable;
use crate::handles::Handles;
use crate::limits::QUOTA_WARNING_PERCENT;
use crate::quorum::propose::Proposer;
use crate::raft::{Checkpoints, SnapshotSender};
use crate::request::Quota;
use crate::stores::Stores;
use crate::threads::ReaderPool;
use crate::timing::STALL_MIN;
use crate::watch::{Counts as WatchCounts, Watches};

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
    /// Where this member runs, if it was configured.
    pub topology: Option<Topology>,
    /// The leader, while this member hears from it.
    pub leader: Option<MemberId>,
    /// The cluster's committed index, as this member knows it.
    pub committed: Index,
    /// The last entry that this member has applied and made visible.
    pub applied: Index,
    /// The last entry of this member's log.
    pub last: Index,
    /// The term of that entry.
    pub last_term: Term,
    /// The last entry that was purged from this member's log.
    pub purged: Index,
    /// The last entry in the newest durable checkpoint.
    pub checkpoint: Index,
    /// The store's revision.
    pub revision: Revision,
    /// This member does not vote.
    pub is_learner: bool,
    /// Bytes of the data directory's files on disk.
    pub disk_used_bytes: u64,
    /// The bytes in use, and those that a defragmentation would free.
    pub db_size: u64,
    /// Bytes of live and uncompacted records.
    pub db_size_in_use: u64,
    /// More than four fifths of the quota are used.
    pub is_quota_nearly_used: bool,
    /// This member, or a quorum, has no room for writes that add data.
    pub is_disk_nearly_full: bool,
    /// Configured quota: 0 means the default, negative means none.
    pub quota_bytes: i64,
    /// The member finished recovery and may be sent traffic.
    pub ready: bool,
    /// Why its health checks fail, apart from the alarms and the leader.
    pub hindrance: Option<Unavailable>,
    /// How long the disk has kept the member waiting at this moment.
    pub disk_stalled: Duration,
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
    /// Events in the queues of watch streams.
    pub pending_events: usize,
    /// The number of requests with an id that the state remembers.
    pub requests: RequestCounts,
    /// The target of an announced downgrade.
    pub downgrade: Option<ClusterVersion>,
    /// Every member, and whether its state is known to differ from the majority's.
    pub state_differs: BTreeMap<MemberId, bool>,
    /// Blocks that are known to be damaged here.
    pub damaged_blocks: u64,
    /// Blocks that were repaired since start.
    pub repaired_blocks: u64,
    /// Values of which no copy is left.
    pub lost_values: u64,
}

/// Gathers the status from the parts of a member. It changes nothing.
pub(super) struct Monitor {
    cluster_id: ClusterId,
    topology: Option<Topology>,
    quota_bytes: i64,
    cluster: Cluster,
    availability: Arc<Availability>,
    applier: Applier,
    checkpoints: Checkpoints,
    snapshots: SnapshotSender,
    stores: Arc<dyn Stores>,
    disk: Arc<dyn Disk>,
    /// Bytes of the live store and of the data directory at the last measurement.
    bytes: Arc<[AtomicU64; 2]>,
    /// Has a thread of its own, because clients take a member for dead if its status waits behind their reads.
    measurer: ReaderPool,
    quota: Quota,
    proposer: Arc<Proposer>,
    watches: Arc<Watches>,
    odd_members: watch::Receiver<BTreeSet<MemberId>>,
    leader_changes: Counter,
}

impl Monitor {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster_id: handles.own.cluster_id,
            topology: handles.config.topology,
            quota_bytes: handles.config.limits.quota_bytes,
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            applier: handles.applier.clone(),
            checkpoints: handles.checkpoints.clone(),
            snapshots: handles.snapshots.clone(),
            stores: Arc::clone(&handles.world.stores),
            disk: Arc::clone(&handles.world.disk),
            bytes: Arc::default(),
            measurer: ReaderPool::of(handles.world.threads, "status", 1, 0),
            quota: Quota::new(handles),
            proposer: Arc::clone(&handles.proposer),
            watches: Arc::clone(&handles.watches),
            odd_members: handles.odd_members.subscribe(),
            leader_changes: handles.leader_changes.clone(),
        }
    }

    /// Measures the live store. Listing its files blocks on a stalled disk.
    pub(super) async fn measure(&self) {
        let (stores, disk, bytes) =
            (Arc::clone(&self.stores), Arc::clone(&self.disk), Arc::clone(&self.bytes));
        let measure = move || {
            bytes[0].store(stores.live().size_bytes().unwrap_or(0), Ordering::Relaxed);
            bytes[1].store(disk.used_bytes(Path::new("member")).unwrap_or(0), Ordering::Relaxed);
        };
        let _as_before = tokio::time::timeout(STALL_MIN, self.measurer.run(measure)).await;
    }

    pub(super) fn header(&self) -> Header {
        let raft = &self.cluster.raft;
        Header { cluster_id: self.cluster_id, member_id: raft.own_id(), term: raft.term() }
    }

    pub(super) fn is_disk_nearly_full(&self) -> bool {
        self.cluster.space.volume.room().level < Level::Plenty || self.cluster.space.is_full()
    }

    pub(super) fn shortage(&self) -> Option<Shortage> {
        let room = self.cluster.space.volume.room();
        room.shortage.filter(|_| room.is_short())
    }

    pub(super) fn status(&self) -> Status {
        let view = self.cluster.view();
        let own_id = self.cluster.own_id();
        let (proposals_pending, proposals_failed) = self.proposer.counts();
        let votes = view.membership().1.is_voter(own_id);
        let own = view.members().present.get(&own_id);
        let awaits_vote = own.is_some_and(|own| own.seat_reserved);
        let differs = |id: &MemberId| match *id == own_id {
            true => self.availability.fence().is_raised(),
            false => self.odd_members.borrow().contains(id),
        };
        let [store_bytes, disk_used_bytes] =
            self.bytes.each_ref().map(|it| it.load(Ordering::Relaxed));
        let needed = view.stored_bytes() + self.cluster.space.store().overhead_bytes;
        Status {
            header: self.header(),
            topology: self.topology,
            leader: self.cluster.leader(),
            committed: self.cluster.raft.committed(),
            applied: view.at().index,
            last: self.cluster.raft.last(),
            last_term: self.cluster.raft.last_term(),
            purged: self.cluster.raft.purged(),
            checkpoint: self.checkpoints.last().map_or(Index(0), |meta| meta.applied.index),
            revision: view.revision(),
            is_learner: !votes && !awaits_vote,
            // Tools divide by these, so neither is ever zero.
            db_size: self.quota.total_bytes(&view, store_bytes.saturating_sub(needed)).max(1),
            db_size_in_use: view.in_use_bytes().max(1),
            disk_used_bytes,
            quota_bytes: self.quota_bytes,
            is_quota_nearly_used: self.quota.is_used(&view, QUOTA_WARNING_PERCENT),
            is_disk_nearly_full: self.is_disk_nearly_full(),
            ready: self.availability.is_ready(),
            hindrance: self.availability.hindrance(),
            disk_stalled: self.availability.health().disk().stalled,
            leader_changes: self.leader_changes.get(),
            proposals_pending,
            proposals_failed,
            snapshot_sent_bytes: self.snapshots.sent_bytes(),
            compaction_waited: self.applier.pins().waited(Instant::now()),
            alarms: view.alarms().clone(),
            compacted: view.compacted(),
            keys: view.count(),
            cluster_version: view.cluster_version(),
            watches: self.watches.counts(),
            pending_events: self.watches.pending_events(),
            requests: view.request_counts(),
            downgrade: view.downgrade(),
            damaged_blocks: view.damaged_count() as u64,
            repaired_blocks: self.applier.damage().repaired(),
            lost_values: view.lost_count() as u64,
            state_differs: view.membership().1.nodes.keys().map(|id| (*id, differs(id))).collect(),
        }
    }
}
