//! Takes a member from its data directory and flags to a running state: a new cluster, a restart, or a state fetched
//! from a peer.
//!
//! Every refusal is one line that says what is wrong and what to do.

mod addresses;
mod alone;
mod duties;
mod format;
mod founding;
mod join;
mod log;
mod parts;
mod recover;
mod roll_call;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvd_config::{AutoCompaction, Topology};
use kvd_core::checkpoint::Meta;
use kvd_core::excess::{Excess, check_name, check_urls};
use kvd_core::ids::{ClusterId, Incarnation, LogId, MemberId};
use kvd_core::members::Rules;
use kvd_core::state::{Options as StateOptions, State};
use kvd_storage::fs::Disk;
use kvd_storage::log::RaftLog;
use kvd_storage::space::Level;
use kvd_telemetry::metrics::Meters;
use kvd_telemetry::traces::Traces;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use self::addresses::directory;
pub use self::join::{Joined, ensure_not_founded, join, members_now};
use self::log::open_log;
pub use self::log::took_part;
use crate::apply::lease_clock::LeaseClock;
use crate::apply::state_samples::Samples;
use crate::apply::{Applier, Followers, Rhythm};
use crate::budget::Budgets;
use crate::fatal::FatalSignal;
use crate::fence::Fence;
use crate::node::peer_side::{self, PeerSide};
use crate::node::reclaim::{Asked, Reclaim};
use crate::node::upkeep;
use crate::node::{Node, NodeLimits};
use crate::peer::dialer::Dialer;
use crate::peer::identity::Identity;
use crate::peer::pool::Peers;
use crate::raft::{Checkpoints, Installer, Parts, Raft, RaftConfig, SnapshotSender};
use crate::shutdown::Shutdown;
use crate::stores::Stores;
use crate::threads::checkpoint_lane::{CheckpointLane, Room};
use crate::threads::log_lane::{self, Random, SyncDelay};
use crate::threads::{ReaderPool, Threads};

/// Rate limit of one snapshot transfer, in bytes per second: it leaves room on a gigabit network for other traffic.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 100 << 20;

/// How many durable checkpoints may wait to be followed up; one is in flight at most.
const DURABLE_QUEUE: usize = 16;

/// Why a member does not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The data directory or the log cannot be used.
    #[error("{0}")]
    Storage(String),
    /// The flags do not fit the cluster.
    #[error("{0}")]
    Cluster(String),
    /// Consensus cannot be recovered.
    #[error("consensus cannot start: {0}")]
    Raft(String),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// How a member is configured.
pub struct MemberConfig {
    /// Its name.
    pub name: String,
    /// Its id.
    pub member_id: MemberId,
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// The founding members with their peer URLs, or the present ones for a member that joins. Used only until the log
    /// names the members.
    pub founders: BTreeMap<MemberId, Vec<String>>,
    /// The cluster that the founding members make.
    pub founded: ClusterId,
    /// Whether to found a cluster if there is none.
    pub may_found: bool,
    /// Go on as the only member of the cluster, without the others, unless the previous start had this setting too.
    pub force_new_cluster: bool,
    /// The peer URLs that this process tells the other members.
    pub peer_urls: Vec<String>,
    /// The URLs that clients are told.
    pub client_urls: Vec<String>,
    /// Where it runs, if configured.
    pub topology: Option<Topology>,
    /// Whether it leads only while no other voter can.
    pub avoids_leadership: bool,
    /// Limits, from its flags.
    pub limits: NodeLimits,
    /// Rules for changes of the membership, from its flags.
    pub rules: Rules,
    /// The most applied entries between two checkpoints.
    pub snapshot_count: u64,
    /// Entries that the log keeps below the applied one.
    pub snapshot_catchup_entries: u64,
    /// Which history is kept; `None` keeps all, until a client compacts.
    pub auto_compaction: Option<AutoCompaction>,
}

/// The environment of a member: real in production, simulated in the simulator.
pub struct World {
    /// Where blocking work runs.
    pub threads: Threads,
    /// The runtime that serves clients: a separate one, or the one that consensus runs on.
    pub clients: Handle,
    /// Opens connections to other members.
    pub dialer: Dialer,
    /// The data directory's files.
    pub disk: Arc<dyn Disk>,
    /// Where the log is on that disk.
    pub wal: PathBuf,
    /// How long a simulated disk's syncs take.
    pub sync_delay: SyncDelay,
    /// Bytes of one segment of the log.
    pub segment_bytes: u64,
    /// The data directory's random mark.
    pub incarnation: Incarnation,
    /// The checkpoint stores.
    pub stores: Arc<dyn Stores>,
    /// Why the existing checkpoints cannot be used, if so: a state is then fetched from a peer.
    pub broken: Option<String>,
    /// How much room the device has.
    pub space: watch::Receiver<Level>,
    /// Whether a checkpoint of so many bytes can be written.
    pub room: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    /// Random numbers, also for secrets.
    pub random: Random,
    /// Metrics.
    pub meters: Meters,
    /// Records how long requests took.
    pub traces: Traces,
    /// Told why the member must stop.
    pub fatal: FatalSignal,
    /// Begun when the member is to stop.
    pub shutdown: Shutdown,
}

/// A member that is starting: its peer port can be served already.
pub struct Starting {
    config: MemberConfig,
    world: World,
    own: Identity,
    peers: Peers,
    /// Readers for consensus: the log's older entries, and snapshots between members.
    readers: ReaderPool,
    /// Readers for clients, whose reads may be large: consensus must not wait behind them.
    client_readers: ReaderPool,
    scanners: ReaderPool,
    budgets: Arc<Budgets>,
    log: RaftLog,
    sender: SnapshotSender,
    fence: Fence,
    /// Answers the peers.
    pub peer_side: Arc<PeerSide>,
}

/// Opens the log. After this the peer port may be served, so that peers can identify this member.
pub fn open(config: MemberConfig, world: World) -> Result<Starting, StartError> {
    let check = |flag: &str, checked: Result<(), Excess>| {
        checked.map_err(|excess| StartError::Cluster(format!("--{flag}: {excess}")))
    };
    check("name", check_name(&config.name))?;
    check("advertise-client-urls", check_urls(&config.client_urls))?;
    check("initial-advertise-peer-urls", check_urls(&config.peer_urls))?;
    let own = Identity {
        cluster_id: config.cluster_id,
        member_id: config.member_id,
        incarnation: world.incarnation,
    };
    let log = open_log(&world)?;
    format::follow_log(&world, &log)?;
    let readers = ReaderPool::start(world.threads)?;
    let client_readers = ReaderPool::start(world.threads)?;
    let fence = Fence::new();
    let sender = SnapshotSender::new(readers.clone(), SNAPSHOT_BYTES_PER_SECOND, fence.clone());
    let peers =
        Peers::new(own, config.peer_urls.clone(), world.dialer.clone(), world.meters.peers.clone());
    let peer_side = Arc::new(PeerSide::new(peer_side::Parts {
        own,
        process: log_lane::draw(&world.random).max(1),
        log: log.clone(),
        snapshot_sender: sender.clone(),
        space: world.space.clone(),
        fatal: world.fatal.clone(),
        fence: fence.clone(),
        meters: world.meters.peers.clone(),
    }));
    let budgets = Budgets::new(config.limits.answer_bytes_max, config.limits.request_timeout());
    Ok(Starting {
        scanners: ReaderPool::start(world.threads)?,
        budgets: Arc::new(budgets),
        config,
        world,
        own,
        peers,
        readers,
        client_readers,
        log,
        sender,
        fence,
        peer_side,
    })
}

impl Starting {
    /// Testing only: the log, to look at its entries while the member runs.
    #[cfg(any(test, feature = "testing"))]
    pub fn log(&self) -> RaftLog {
        self.log.clone()
    }

    /// Founds or rejoins the cluster, and returns the running member. `state` is that of the live store; if it cannot
    /// be used, another member's state is fetched.
    pub async fn start(mut self, state: State) -> Result<Arc<Node>, StartError> {
        self.config.force_new_cluster = self.read_marks().await?;
        let log_is_empty = self.log.state().last.is_none();
        let is_new = log_is_empty && self.world.broken.is_none();
        if log_is_empty {
            self.check_log_was_never_used()?;
            self.check_founders()?;
            self.greet_peers().await?;
        }
        let (durable, checkpoints_durable) = mpsc::channel(DURABLE_QUEUE);
        let installer = Installer::new(
            Arc::clone(&self.world.stores),
            self.log.clone(),
            self.readers.clone(),
            StateOptions::DEFAULT,
        );
        let state = self.recover(state, &installer).await?;
        if state.view().members().removed.contains(&self.own.member_id) {
            return Err(self.was_removed());
        }
        // With `--force-new-cluster` there is no other member to fetch lost entries from.
        let own = self.is_own_state()? && !self.config.force_new_cluster;
        recover::fit_log(&self.log, &self.readers, state.applied(), own)
            .await
            .map_err(StartError::Storage)?;
        let electable_from = if self.config.force_new_cluster {
            self.go_on_alone(&state).await?;
            LogId::default()
        } else if log_is_empty {
            LogId::default()
        } else {
            self.call_roll(&state).await?
        };
        let room: Room = Arc::clone(&self.world.room);
        let fatal = self.world.fatal.clone();
        let log = self.log.clone();
        let durable_log = Arc::new(move || log.durable());
        let lane =
            CheckpointLane::new(self.world.threads, durable_log, room, durable, fatal.clone());
        lane.follow(&self.log);
        lane.replace(self.world.stores.live())?;
        let clock = LeaseClock::new(Duration::from_millis(self.config.limits.election_ms));
        let applier = self.applier(state, &lane, fatal.clone(), clock.clone())?;
        self.peer_side.has_state(applier.clone());
        self.peers.insist_on(directory(&applier));
        let last = self.last_checkpoint()?;
        let checkpoints = Checkpoints::new(last);
        let noted =
            upkeep::note_checkpoints(applier.clone(), checkpoints.clone(), checkpoints_durable);
        let aside = ReaderPool::start_aside(self.world.threads)?;
        let (reclaim, asked) = Reclaim::new(installer.turns(), aside);
        let installer = installer.with_lane(lane);
        let raft = self.raft(&applier, &checkpoints, installer, electable_from).await?;
        // Separate readers, so that watches do not wait behind large reads.
        let watch_readers = ReaderPool::start(self.world.threads)?;
        let node = self.node(raft, applier, checkpoints, clock, watch_readers, reclaim);
        self.run(&node, noted, asked, is_new).await?;
        Ok(node)
    }

    fn applier(
        &self,
        state: State,
        lane: &CheckpointLane,
        fatal: FatalSignal,
        leases: LeaseClock,
    ) -> Result<Applier, StartError> {
        let lane = lane.clone();
        let send = Box::new(move |generation, checkpoint| lane.send(generation, checkpoint));
        let (entries_max, member) = (self.config.snapshot_count, self.own.member_id);
        let rhythm = Rhythm { entries_max, member };
        let fatal = Box::new(move |reason| fatal.raise(reason));
        let samples = Samples::new(self.config.limits.state_sample_entries);
        let (meters, traces) = (self.world.meters.apply.clone(), self.world.traces.clone());
        let budgets = Arc::clone(&self.budgets);
        let followers = Followers { leases, samples, meters, traces, budgets };
        Ok(Applier::start(self.world.threads, state, send, rhythm, fatal, followers)?)
    }

    fn last_checkpoint(&self) -> Result<Option<Meta>, StartError> {
        let meta = self.world.stores.live().meta();
        meta.map_err(|error| StartError::Storage(error.to_string()))
    }

    /// Whether this member applied and checkpointed the live state by itself. A state that was received or restored has
    /// had only its first checkpoint.
    fn is_own_state(&self) -> Result<bool, StartError> {
        Ok(self.last_checkpoint()?.is_some_and(|last| last.sequence > 1))
    }

    async fn raft(
        &self,
        applier: &Applier,
        checkpoints: &Checkpoints,
        installer: Installer,
        electable_from: LogId,
    ) -> Result<Raft, StartError> {
        let parts = Parts {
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
            electable_from,
            log_meters: self.world.meters.log.clone(),
            traces: self.world.traces.clone(),
        };
        Raft::build(parts).await.map_err(StartError::Raft)
    }

    /// Takes part in consensus, founds the cluster if there is none, and starts the member's background tasks.
    async fn run(
        &self,
        node: &Arc<Node>,
        checkpoints_noted: watch::Receiver<()>,
        room_asked: mpsc::Receiver<Asked>,
        is_new: bool,
    ) -> Result<(), StartError> {
        node.raft.run();
        let shutdown = self.world.shutdown.clone();
        if is_new && self.config.may_found {
            let founders = self.config.founders.clone();
            node.raft.initialize(&founders).await.map_err(StartError::Raft)?;
            tokio::spawn(founding::explain(Arc::clone(node), founders, shutdown.clone()));
        }
        self.take_up_duties(node, checkpoints_noted, room_asked);
        Ok(())
    }
}
