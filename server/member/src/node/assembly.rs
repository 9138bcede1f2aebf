//! Assembles the running member: from consensus and state to the handle that services use.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::checkpoint::StoreError;
use kvd_core::ids::LogId;
use kvd_core::state::State;
use kvd_storage::log::RaftLog;
use tokio::sync::{mpsc, watch};

use crate::apply::Applier;
use crate::apply::lease_clock::LeaseClock;
use crate::apply::state_samples::Samples;
use crate::apply::{Followers, Rhythm};
use crate::availability::Presence;
use crate::budget::Budgets;
use crate::config::{MemberConfig, World};
use crate::fatal::FatalSignal;
use crate::fence::Fence;
use crate::leases::{Leases, Parts as LeaseParts};
use crate::node::Node;
use crate::peer::identity::Identity;
use crate::peer::pool::{Directory, Peers};
use crate::peer_side::PeerSide;
use crate::quorum::forward::{Forwarder, ToLeader};
use crate::quorum::propose::Proposer;
use crate::quorum::reads::ReadRounds;
use crate::raft::{Checkpoints, ConsensusError, LogStore, Raft};
use crate::raft::{Installer, Parts as RaftParts, RaftConfig, SnapshotSender};
use crate::shutdown::Shutdown;
use crate::tasks::reclaim::Asked;
use crate::tasks::reclaim::Reclaim;
use crate::tasks::{founding, upkeep};
use crate::threads::ReaderPool;
use crate::threads::checkpoint_lane::{CheckpointLane, Room};
use crate::watch::Watches;

/// How many durable checkpoints may wait to be followed up; one is in flight at most.
const DURABLE_QUEUE: usize = 16;

/// Why the parts of a member cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum AssemblyError {
    /// The last checkpoint cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Consensus cannot be recovered.
    #[error("consensus cannot start: {0}")]
    Raft(ConsensusError),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The parts of a member that exist before its state is open, and the decisions of its start.
pub(crate) struct Parts<'a> {
    pub(crate) config: &'a MemberConfig,
    pub(crate) world: &'a World,
    pub(crate) own: Identity,
    pub(crate) log: RaftLog,
    pub(crate) peers: Peers,
    /// Readers for consensus: the log's older entries, and snapshots between members.
    pub(crate) readers: ReaderPool,
    pub(crate) sender: SnapshotSender,
    pub(crate) fence: Fence,
    pub(crate) peer_side: &'a PeerSide,
    /// The member takes part in no election before its log has this entry.
    pub(crate) electable_from: LogId,
    /// Whether the member founds its cluster.
    pub(crate) founds: bool,
    /// Whether `--force-new-cluster` acted at this start.
    pub(crate) went_on_alone: bool,
}

impl Node {
    /// Starts consensus and all tasks on this state.
    pub(crate) async fn start(
        parts: Parts<'_>,
        state: State,
        installer: Installer,
    ) -> Result<Arc<Self>, AssemblyError> {
        parts.start(state, installer).await
    }
}

impl Parts<'_> {
    async fn start(&self, state: State, installer: Installer) -> Result<Arc<Node>, AssemblyError> {
        let (durable, checkpoints_durable) = mpsc::channel(DURABLE_QUEUE);
        let room: Room = Arc::clone(&self.world.room);
        let fatal = self.world.fatal.clone();
        let log = self.log.clone();
        let durable_log = Arc::new(move || log.durable());
        let lane =
            CheckpointLane::new(self.world.threads, durable_log, room, durable, fatal.clone());
        lane.follow(&self.log);
        lane.replace(self.world.stores.live())?;
        let clock = LeaseClock::new(Duration::from_millis(self.config.limits.election_ms));
        let limits = &self.config.limits;
        let budgets = Arc::new(Budgets::new(limits.answer_bytes_max, limits.request_timeout()));
        let applier =
            self.applier(state, &lane, fatal.clone(), clock.clone(), Arc::clone(&budgets))?;
        self.peer_side.serve_state(applier.clone());
        self.peers.insist_on(directory(&applier));
        let last = self.world.stores.live().meta()?;
        let checkpoints = Checkpoints::new(last);
        let noted =
            upkeep::note_checkpoints(applier.clone(), checkpoints.clone(), checkpoints_durable);
        let aside = ReaderPool::start_aside(self.world.threads)?;
        let (reclaim, asked) = Reclaim::new(installer.turns(), aside);
        let installer = installer.with_lane(lane);
        let raft = self.raft(&applier, &checkpoints, installer).await?;
        let node = self.node(raft, applier, checkpoints, clock, budgets, reclaim)?;
        self.run(&node, noted, asked).await?;
        Ok(node)
    }

    fn applier(
        &self,
        state: State,
        lane: &CheckpointLane,
        fatal: FatalSignal,
        leases: LeaseClock,
        budgets: Arc<Budgets>,
    ) -> Result<Applier, AssemblyError> {
        let lane = lane.clone();
        let send = Box::new(move |generation, checkpoint| lane.send(generation, checkpoint));
        let (entries_max, member) = (self.config.snapshot_count, self.own.member_id);
        let rhythm = Rhythm { entries_max, member };
        let fatal = Box::new(move |reason| fatal.raise(reason));
        let samples = Samples::new(self.config.limits.state_sample_entries);
        let (meters, traces) = (self.world.meters.apply.clone(), self.world.traces.clone());
        let followers = Followers { leases, samples, meters, traces, budgets };
        Ok(Applier::start(self.world.threads, state, send, rhythm, fatal, followers)?)
    }

    async fn raft(
        &self,
        applier: &Applier,
        checkpoints: &Checkpoints,
        installer: Installer,
    ) -> Result<Raft, AssemblyError> {
        let parts = RaftParts {
            config: RaftConfig {
                member_id: self.own.member_id,
                heartbeat_ms: self.config.limits.heartbeat_ms,
                election_ms: self.config.limits.election_ms,
            },
            log: self.log.clone(),
            applier: applier.clone(),
            checkpoints: checkpoints.clone(),
            installer,
            snapshot_sender: self.sender.clone(),
            peers: self.peers.clone(),
            readers: self.readers.clone(),
            electable_from: self.electable_from,
            log_meters: self.world.meters.log.clone(),
            traces: self.world.traces.clone(),
        };
        Raft::build(parts).await.map_err(AssemblyError::Raft)
    }

    /// Takes part in consensus, founds the cluster if there is none, and starts the member's background tasks.
    async fn run(
        &self,
        node: &Arc<Node>,
        checkpoints_noted: watch::Receiver<()>,
        room_asked: mpsc::Receiver<Asked>,
    ) -> Result<(), AssemblyError> {
        node.raft.run();
        let shutdown = self.world.shutdown.clone();
        if self.founds {
            let founders = self.config.founders.clone();
            node.raft.initialize(&founders).await.map_err(AssemblyError::Raft)?;
            tokio::spawn(founding::explain(Arc::clone(node), founders, shutdown.clone()));
        }
        self.take_up_duties(node, checkpoints_noted, room_asked);
        Ok(())
    }

    /// The member's handle; the tasks that serve requests run behind it.
    fn node(
        &self,
        raft: Raft,
        applier: Applier,
        checkpoints: Checkpoints,
        clock: LeaseClock,
        budgets: Arc<Budgets>,
        reclaim: Reclaim,
    ) -> std::io::Result<Arc<Node>> {
        let client_readers = ReaderPool::start(self.world.threads)?;
        // Separate readers, so that watches do not wait behind large reads.
        let watch_readers = ReaderPool::start(self.world.threads)?;
        let timeout = self.config.limits.request_timeout();
        let proposer = self.proposer(&raft, &applier, timeout);
        let reads = ReadRounds::start(
            raft.clone(),
            self.peers.clone(),
            self.world.meters.reads.clone(),
            &self.world.clients,
        );
        let parts = LeaseParts {
            raft: raft.clone(),
            peers: self.peers.clone(),
            published: applier.published().clone(),
            reads: reads.clone(),
            clock,
            fence: self.fence.clone(),
            timeout,
            outage: Duration::from_millis(2 * self.config.limits.election_ms),
        };
        let leases = Leases::start(parts, self.world.shutdown.clone(), &self.world.clients);
        let telling = self.config.limits.state_compare_interval;
        self.peer_side.serve_consensus(
            raft.clone(),
            Arc::clone(&proposer),
            Arc::clone(&leases),
            telling,
        );
        let stores = Arc::clone(&self.world.stores);
        let watches = self.watches(&applier, watch_readers, &budgets);
        Ok(Arc::new(Node {
            own: self.own,
            limits: self.config.limits.clone(),
            topology: self.config.topology,
            went_on_alone: self.went_on_alone,
            reads,
            leases,
            raft,
            proposer,
            readers: client_readers.clone(),
            scanners: ReaderPool::start(self.world.threads)?,
            published: applier.published().clone(),
            log: LogStore::new(self.log.clone(), client_readers, self.world.traces.clone()),
            applier,
            checkpoints,
            snapshots: self.sender.clone(),
            backups: crate::request::backup::Backups::default(),
            budgets,
            lease_lists: tokio::sync::Semaphore::new(crate::limits::LEASE_LISTS_MAX),
            roleless_writes: crate::request::write::Ration::default(),
            db_size: Box::new(move || stores.live().size_bytes().unwrap_or(0)),
            markers: self.world.markers.clone(),
            reclaim,
            space: self.world.space.clone(),
            ready: watch::Sender::new(false),
            leader_changes: AtomicU64::new(0),
            fatal: self.world.fatal.clone(),
            watches: Arc::new(watches),
            fence: self.fence.clone(),
            removed: Shutdown::new(),
            presence: Presence::new(),
            odd_members: Mutex::default(),
            ranges: self.world.meters.reads.ranges.clone(),
        }))
    }

    fn watches(&self, applier: &Applier, readers: ReaderPool, budgets: &Budgets) -> Watches {
        Watches::new(
            applier.feed().clone(),
            applier.published().clone(),
            readers,
            self.world.fatal.clone(),
            self.world.meters.watches.clone(),
            budgets,
        )
    }

    fn proposer(&self, raft: &Raft, applier: &Applier, timeout: Duration) -> Arc<Proposer> {
        let published = applier.published().clone();
        let to_leader = ToLeader {
            raft: raft.clone(),
            peers: self.peers.clone(),
            published: published.clone(),
            timeout,
            last_word: Duration::from_millis(self.config.limits.election_ms / 10),
        };
        let forwarder = Forwarder::start(to_leader, &self.world.clients);
        Arc::new(Proposer {
            raft: raft.clone(),
            peers: self.peers.clone(),
            forwarder,
            published,
            request_bytes_max: self.config.limits.request_bytes_max,
            rules: self.config.rules,
            timeout,
            space: self.world.space.clone(),
            in_flight: Proposer::admission(),
            counters: crate::quorum::propose::Counters::default(),
            traces: self.world.traces.clone(),
        })
    }
}

/// Incarnations and peer URLs from the newest View.
fn directory(applier: &Applier) -> Directory {
    let (members, membership) = (applier.published().clone(), applier.published().clone());
    Directory {
        incarnation: Box::new(move |id| members.view().members().present.get(&id)?.incarnation),
        peer_urls: Box::new(move |id| membership.view().membership().1.nodes.get(&id).cloned()),
    }
}
