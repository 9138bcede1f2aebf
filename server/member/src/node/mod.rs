//! [`Node`], the handle to the member that services use. The modules below do the work.

mod assembly;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvd_config::Topology;
use kvd_core::command::{AlarmKind, ClusterVersion};
use kvd_core::ids::{Index, MemberId, Revision};
use kvd_core::mutants::{Mutant, active};
use kvd_core::view::{StateHash, View};
use kvd_storage::datadir::MarkerFiles;
use kvd_storage::space::Level;
use kvd_telemetry::traces::Traces;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch as channel;
use tokio::time::Instant;

pub use self::assembly::AssemblyError;
pub(crate) use self::assembly::Parts;
pub use self::status::{Header, Status};
use crate::apply::{Applier, Published};
use crate::availability::Presence;
use crate::budget::Budgets;
use crate::config::NodeLimits;
use crate::error::Unavailable;
use crate::fatal::FatalSignal;
use crate::fence::Fence;
use crate::leases::Leases;
use crate::peer::identity::Identity;
use crate::quorum::propose::Proposer;
use crate::quorum::reads::ReadRounds;
use crate::raft::{Checkpoints, LogStore, Raft, SnapshotSender};
use crate::request::backup::Backups;
use crate::request::write::Ration;
use crate::shutdown::Shutdown;
use crate::tasks::reclaim::Reclaim;
use crate::threads::ReaderPool;
use crate::watch::Watches;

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
    pub(crate) markers: MarkerFiles,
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

    pub(crate) fn odd_members(&self) -> MutexGuard<'_, BTreeSet<MemberId>> {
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
