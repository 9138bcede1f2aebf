//! [`Node`], the handle to the member that services use. The modules below do the work.

pub(crate) mod agreement;
pub(crate) mod alarms;
mod attempt;
pub(crate) mod avoidance;
pub(crate) mod backup;
pub(crate) mod compactor;
pub(crate) mod contact;
pub mod door;
mod fork;
pub(crate) mod forward;
mod handover;
pub mod journal;
mod large_answers;
pub(crate) mod leases;
mod management;
pub(crate) mod members;
mod metered;
mod migration;
pub mod peer_side;
pub(crate) mod presence;
mod progress;
pub(crate) mod propose;
pub(crate) mod quota;
pub(crate) mod reads;
pub(crate) mod reclaim;
pub(crate) mod removal;
pub mod request;
pub(crate) mod screening;
mod state_reader;
pub(crate) mod succession;
pub(crate) mod token_key;
pub(crate) mod upkeep;
pub(crate) mod versions;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvd_config::Topology;
use kvd_core::command::{AlarmKind, ClusterVersion};
use kvd_core::ids::{Index, MemberId, Revision};
use kvd_core::mutants::{Mutant, active};
use kvd_core::view::{StateHash, View};
use kvd_storage::fs::Disk;
use kvd_storage::space::Level;
use kvd_telemetry::traces::Traces;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use self::backup::Backups;
pub use self::backup::{Backup, BackupPart};
pub use self::door::Needs;
pub use self::leases::LeaseFound;
use self::leases::Leases;
use self::presence::Presence;
use self::propose::Proposer;
use self::reads::ReadRounds;
use self::reclaim::Reclaim;
pub use self::request::{Consistency, Header, MoveRefused, RequestError, Status, Unavailable};
use self::screening::Ration;
use self::watch::Watches;
use crate::apply::{Applier, Published};
use crate::budget::Budgets;
use crate::fatal::FatalSignal;
use crate::fence::Fence;
use crate::peer::identity::Identity;
use crate::raft::{Checkpoints, LogStore, Raft, SnapshotSender};
use crate::shutdown::Shutdown;
use crate::threads::ReaderPool;

/// Limits from this member's flags.
#[derive(Clone, Debug)]
pub struct NodeLimits {
    /// Bytes of one encoded proposal.
    pub request_bytes_max: usize,
    /// Bytes of memory for one answer that is not sent in pieces.
    pub answer_bytes_max: u64,
    /// The most comparisons or operations in one branch of a transaction; nested transactions use up the limit of their
    /// parent.
    pub txn_ops_max: usize,
    /// Quota of the store in bytes; 0 means the default, negative means no limit.
    pub quota_bytes: i64,
    /// Whether the quota's alarm is cleared automatically once there is room again; etcd leaves that to operators.
    pub clears_alarm: bool,
    /// Election timeout in milliseconds; the shortest lease and the request timeout are derived from it.
    pub election_ms: u64,
    /// Heartbeat interval in milliseconds.
    pub heartbeat_ms: u64,
    /// Time between two progress notifications on a quiet watch.
    pub watch_progress_interval: Duration,
    /// Entries between two samples of the state's hashes; the same on all members.
    pub state_sample_entries: u64,
    /// How often the samples of all members are compared.
    pub state_compare_interval: Duration,
    /// Whether a watch ends when its user loses the right to its keys; etcd lets it run on.
    pub ends_watches: bool,
}

impl NodeLimits {
    /// How long a request may take: 5 s and two election timeouts, etcd's ReqTimeout.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_millis(5000 + 2 * self.election_ms)
    }
}

/// One member of the cluster.
pub struct Node {
    pub(crate) own: Identity,
    /// Limits from this member's flags.
    pub limits: NodeLimits,
    /// Where this member runs, if it was configured.
    pub topology: Option<Topology>,
    /// Whether `--force-new-cluster` acted at this start.
    pub went_on_alone: bool,
    pub(crate) raft: Raft,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: ReadRounds,
    pub(crate) leases: Arc<Leases>,
    /// Threads for clients' reads, operators' snapshots, and small writes to the data directory.
    pub(crate) readers: ReaderPool,
    /// Threads for clients' long reads.
    pub(crate) scanners: ReaderPool,
    pub(crate) published: Published,
    /// The log, for backups.
    pub(crate) log: LogStore,
    pub(crate) applier: Applier,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) snapshots: SnapshotSender,
    pub(crate) backups: Backups,
    /// The memory for clients' requests and answers.
    pub budgets: Arc<Budgets>,
    pub(crate) lease_lists: tokio::sync::Semaphore,
    pub(crate) roleless_writes: Ration,
    /// Bytes that the state occupies on disk.
    pub(crate) db_size: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The data directory's files.
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) reclaim: Reclaim,
    pub(crate) space: channel::Receiver<Level>,
    pub(crate) ready: channel::Sender<bool>,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) fatal: FatalSignal,
    pub(crate) watches: Arc<Watches>,
    /// Raised once this member's state is known to be wrong.
    pub(crate) fence: Fence,
    /// Given once this member knows that it was removed from the cluster.
    pub(crate) removed: Shutdown,
    /// Notices if this process was frozen for a while.
    pub(crate) presence: Presence,
    /// Other members whose state is known to be wrong.
    pub(crate) odd_members: Mutex<BTreeSet<MemberId>>,
    /// Counts reads of keys.
    pub ranges: Counter,
}

impl Node {
    /// Identifies this member in response headers.
    pub fn header(&self) -> Header {
        Header {
            cluster_id: self.own.cluster_id,
            member_id: self.own.member_id,
            term: self.raft.term(),
        }
    }

    /// Whether this member's state may be used, and whether the member must restart to fetch another one.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Testing only: this member applies its next plain put with this value instead of the proposed one. From then on
    /// its state differs from the others', but its checksums are valid, so only the comparison of states can detect it.
    /// If the member dies before its next checkpoint, it replays the put with the proposed value, and its state is
    /// right again.
    #[cfg(any(test, feature = "testing"))]
    pub fn forge_next_put(&self, value: bytes::Bytes) {
        self.applier.forge_next_put(value);
    }

    fn odd_members(&self) -> MutexGuard<'_, BTreeSet<MemberId>> {
        // A panic aborts the process, so the content is always whole.
        self.odd_members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A View that has every write acknowledged before the call.
    ///
    /// Waiting for the entries to be applied has no limit of its own: the caller's deadline bounds it.
    pub(crate) async fn barrier(&self) -> Result<View, Unavailable> {
        let deadline = Instant::now() + self.proposer.timeout;
        let index = self.reads.index(deadline).await?;
        if active(Mutant::ApplyNotAwaited) {
            return Ok(self.published.view());
        }
        let view = tokio::select! {
            biased;
            view = self.published.at_least(index) => view,
            () = self.proposer.peers.told_removed() => return Err(Unavailable::Stopped),
        };
        self.belongs().await?;
        Ok(view)
    }

    /// Starts to serve watches on the current runtime. It must not be the runtime of consensus, which watchers would
    /// delay.
    pub fn serve_watches(&self) {
        self.watches.start(self.limits.ends_watches);
    }

    /// The state that this member has applied.
    pub(crate) fn view(&self) -> View {
        self.published.view()
    }

    /// Testing only: the state, for tests that compare members from outside.
    #[cfg(any(test, feature = "testing"))]
    pub fn applied_state(&self) -> View {
        self.published.view()
    }

    /// Whether this member leads.
    pub fn leads(&self) -> bool {
        self.leader() == Some(self.own.member_id)
    }

    /// The traces of this member's requests.
    pub fn traces(&self) -> &Traces {
        &self.proposer.traces
    }

    /// The alarms, as this member has applied them.
    pub fn alarms(&self) -> BTreeSet<(MemberId, AlarmKind)> {
        self.published.view().alarms().clone()
    }

    /// The cluster's version, once it is decided.
    pub fn cluster_version(&self) -> Option<ClusterVersion> {
        self.published.view().cluster_version()
    }

    /// The hash of the whole state, and the store's revision then.
    pub fn state_hash(&self) -> (StateHash, Revision) {
        let view = self.published.view();
        (view.state_hash(), view.revision())
    }

    /// The store's revision, as this member has applied it.
    pub fn revision(&self) -> Revision {
        self.published.view().revision()
    }

    /// The leader, if this member heard from it within an election timeout.
    pub fn leader(&self) -> Option<MemberId> {
        self.raft.leader().map(|leadership| leadership.leader)
    }

    /// Whether this member finished recovery, has the majority's state and is not stopping.
    pub fn is_ready(&self) -> bool {
        *self.ready.borrow() && !self.fence.is_raised()
    }

    /// Notifies when readiness changes.
    pub fn readiness(&self) -> channel::Receiver<bool> {
        self.ready.subscribe()
    }

    /// The status for the Status call, metrics and health probes.
    pub fn status(&self) -> Status {
        let view = self.published.view();
        let voters = &view.membership().1.voters;
        let counters = &self.proposer.counters;
        let votes = voters.iter().any(|voters| voters.contains(&self.own.member_id));
        let own = view.members().present.get(&self.own.member_id);
        let awaits_vote = own.is_some_and(|own| own.seat_reserved);
        Status {
            header: self.header(),
            leader: self.leader(),
            committed: self.raft.committed(),
            applied: view.at().index,
            last: self.raft.last(),
            purged: self.raft.purged(),
            checkpoint: self.checkpoints.last().map_or(Index(0), |meta| meta.applied.index),
            revision: view.revision(),
            is_learner: !votes && !awaits_vote,
            // Tools divide by these, so neither is ever zero. What is in use is part of what is allocated.
            db_size: (self.db_size)().max(view.in_use_bytes()).max(1),
            db_size_in_use: view.in_use_bytes().max(1),
            quota_bytes: self.limits.quota_bytes,
            is_quota_nearly_used: self.is_quota_nearly_used(&view),
            is_disk_nearly_full: self.is_disk_nearly_full(),
            ready: self.is_ready(),
            leader_changes: self.leader_changes.load(Ordering::Relaxed),
            proposals_pending: counters.pending.load(Ordering::Relaxed),
            proposals_failed: counters.failed.load(Ordering::Relaxed),
            snapshot_sent_bytes: self.snapshots.sent_bytes(),
            compaction_waited: self.applier.pins().waited(Instant::now()),
            alarms: view.alarms().clone(),
            compacted: view.compacted(),
            keys: view.count(),
            cluster_version: view.cluster_version(),
            watches: self.watches.counts(),
            requests: view.request_counts(),
            downgrade: view.downgrade(),
            state_differs: self.state_differs(&view),
        }
    }

    fn state_differs(&self, view: &View) -> BTreeMap<MemberId, bool> {
        let odd = self.odd_members();
        let differs = |id: &MemberId| match *id == self.own.member_id {
            true => self.fence.is_raised(),
            false => odd.contains(id),
        };
        view.membership().1.nodes.keys().map(|id| (*id, differs(id))).collect()
    }

    /// Whether this member has no vote and is not about to get one.
    pub fn is_learner(&self) -> bool {
        let view = self.published.view();
        view.members().present.get(&self.own.member_id).is_some_and(|own| own.is_learner)
    }

    /// Returns once this member knows that it was removed from the cluster.
    pub async fn removed(&self) {
        self.removed.begun().await;
    }
}
