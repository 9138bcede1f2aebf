//! Assembles the running member: the applier, consensus, the parts that serve requests, and the tasks.

use std::sync::Arc;

use kvd_core::checkpoint::{CheckpointStore as _, StoreError};
use kvd_core::ids::{Index, LogId};
use kvd_core::lineage::Lineage;
use kvd_core::state::State;
use kvd_net::shutdown::Shutdown;
use kvd_storage::log::RaftLog;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{mpsc, watch};

use super::Node;
use super::status::Monitor;
use crate::apply::lease_clock::LeaseClock;
use crate::apply::state_samples::Samples;
use crate::apply::{Applier, Followers, Published, Rhythm};
use crate::availability::Availability;
use crate::budget::Budgets;
use crate::cluster::{Cluster, has_started};
use crate::config::{MemberConfig, World};
use crate::damage::Damage;
use crate::fence::Fence;
use crate::handles::Handles;
use crate::handover::{self, Handovers};
use crate::health::Health;
use crate::inquiry::Inquiries;
use crate::leases::{self, Leases};
use crate::limits::RECLAIM_ASKED_MAX;
use crate::peer::identity::Identity;
use crate::peer::pool::{Directory, Peers};
use crate::peer_side::{PeerSide, Running};
use crate::quorum::forward::Forwarder;
use crate::quorum::members::MemberChanges;
use crate::quorum::propose::Proposer;
use crate::quorum::reads::ReadRounds;
use crate::raft::{self, Checkpoints, ConsensusError, Installer, Raft, SnapshotSender};
use crate::refusals::Refusals;
use crate::request::Requests;
use crate::space::Space;
use crate::tasks::{Queues, Repair, Tasks, Upkeep};
use crate::threads::ReaderPool;
use crate::threads::checkpoint_lane::CheckpointLane;
use crate::unlogged::Unlogged;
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
    Raft(#[from] ConsensusError),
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
    pub(crate) damage: Damage,
    /// Tells the probes why the start waits.
    pub(crate) status: watch::Sender<String>,
    pub(crate) fence: Fence,
    pub(crate) health: Health,
    pub(crate) peer_side: &'a PeerSide,
    /// The member takes part in no election before its log has this entry.
    pub(crate) electable_from: LogId,
    /// Whether the member founds its cluster.
    pub(crate) founds: bool,
    /// The history that the data directory records.
    pub(crate) lineage: Lineage,
}

/// The applier, and the parts that it shares with others.
struct Applying {
    applier: Applier,
    checkpoints: Checkpoints,
    clock: LeaseClock,
    budgets: Arc<Budgets>,
}

impl<'a> Parts<'a> {
    pub(super) async fn assemble(
        self,
        state: State,
        installer: Installer,
    ) -> Result<Node, AssemblyError> {
        let Self { config, world, .. } = self;
        let mut tasks = Tasks::default();

        let (durable, became_durable) = mpsc::channel(DURABLE_QUEUE);
        let log = self.log.clone();
        let durable_log = Arc::new(move || log.durable());
        let (volume, delay) = (Arc::clone(&world.volume), Arc::clone(&world.checkpoint_delay));
        let lane = CheckpointLane::new(
            world.threads,
            delay,
            durable_log,
            volume,
            durable,
            world.fatal.clone(),
        );
        lane.record_waits(self.health.disk_watch());
        lane.follow(&self.log);
        lane.replace(world.stores.live());
        let has_state = state.view().members().present.contains_key(&self.own.member_id);
        let applying = self.start_applying(state, lane.clone())?;
        let applier = applying.applier.clone();
        self.peer_side.serve_state(applier.clone());
        self.peers.insist_on(directory(applier.published()));
        let declarer = Arc::default();
        let repair = Repair {
            own: self.own.member_id,
            applier: applier.clone(),
            checkpoints: applying.checkpoints.clone(),
            peers: self.peers.clone(),
            log: self.log.clone(),
            disk: Arc::clone(&world.disk),
            wal: world.wal.clone(),
            stores: Arc::clone(&world.stores),
            readers: ReaderPool::of(world.threads, "repair", 1, 0),
            fatal: world.fatal.clone(),
            status: self.status.clone(),
            declarer: Arc::clone(&declarer),
        };
        let checkpoints = applying.checkpoints.clone();
        let store_changes =
            tasks.start_before_consensus(applier, checkpoints, became_durable, repair);

        let turns = installer.turns();
        let raft = self.build_consensus(&applying, installer.with_lane(lane)).await?;
        let (handles, queues) = self.connect(raft.clone(), applying);
        if has_state || has_started(&handles.cluster.view(), self.own.member_id) {
            handles.availability.note_first_state();
        }
        tasks.start_serving(&handles, queues);
        let inquiries = Inquiries::new(handles.cluster.clone());
        self.peer_side.serve_consensus(Running {
            cluster: handles.cluster.clone(),
            proposer: Arc::clone(&handles.proposer),
            changes: Arc::clone(&handles.changes),
            leases: Arc::clone(&handles.leases),
            inquiries: inquiries.clone(),
        });
        raft.run();
        if self.founds {
            raft.initialize(&config.founders).await?;
        }

        let (defragment, defragments) = mpsc::channel(RECLAIM_ASKED_MAX);
        let requests = Requests::new(&handles, defragment);
        declarer.get_or_init(|| Arc::clone(&requests.writer));
        let aside = ReaderPool::aside(world.threads);
        let upkeep = Upkeep {
            store_changes,
            defragments,
            aside,
            turns,
            founds: self.founds,
            lineage: self.lineage,
        };
        tasks.start_upkeep(&handles, &requests, upkeep);
        let stopped = Shutdown::new();
        tokio::spawn(tasks.supervise(world.shutdown.clone(), stopped.clone(), world.fatal.clone()));
        Ok(Node {
            limits: config.limits.clone(),
            traces: world.traces.clone(),
            monitor: Monitor::new(&handles),
            budgets: handles.budgets,
            cluster: handles.cluster,
            availability: handles.availability,
            requests,
            inquiries,
            stopped,
        })
    }

    fn start_applying(
        &self,
        state: State,
        lane: CheckpointLane,
    ) -> Result<Applying, AssemblyError> {
        let Self { config, world, .. } = self;
        let limits = &config.limits;
        let budgets = Arc::new(Budgets::new(
            world.memory.clone(),
            limits.answer_bytes_max,
            limits.request_timeout(),
        ));
        let clock = LeaseClock::new(limits.timing().election);
        let followers = Followers {
            leases: clock.clone(),
            samples: Samples::new(limits.state_sample_entries),
            meters: world.meters.apply.clone(),
            traces: world.traces.clone(),
            budgets: Arc::clone(&budgets),
            volume: Arc::clone(&world.volume),
            stopwatch: self.health.disk_watch().applying.clone(),
            damage: self.damage.clone(),
        };
        let send = Box::new(move |generation, checkpoint| lane.send(generation, checkpoint));
        let rhythm = Rhythm { entries_max: config.snapshot_count, member: self.own.member_id };
        let fatal = world.fatal.clone();
        let fatal = Box::new(move |reason| fatal.raise(reason));
        let applier = Applier::start(world.threads, state, send, rhythm, fatal, followers);
        let checkpoints = Checkpoints::new(world.stores.live().meta()?);
        Ok(Applying { applier, checkpoints, clock, budgets })
    }

    async fn build_consensus(
        &self,
        applying: &Applying,
        installer: Installer,
    ) -> Result<Raft, ConsensusError> {
        let parts = raft::Parts {
            own: self.own.member_id,
            log: self.log.clone(),
            applier: applying.applier.clone(),
            checkpoints: applying.checkpoints.clone(),
            installer,
            volume: Arc::clone(&self.world.volume),
            snapshot_sender: self.sender.clone(),
            peers: self.peers.clone(),
            readers: self.readers.clone(),
            electable_from: self.electable_from,
            process: self.peer_side.process(),
            log_meters: self.world.meters.log.clone(),
            traces: self.world.traces.clone(),
            fatal: self.world.fatal.clone(),
        };
        Raft::build(parts).await
    }

    /// Builds the parts that serve requests by consensus and state.
    fn connect(&self, raft: Raft, applying: Applying) -> (Handles<'a>, Queues) {
        let Self { config, world, .. } = *self;
        let Applying { applier, checkpoints, clock, budgets } = applying;
        let published = applier.published().clone();
        let handovers = Handovers::new(handover::Parts {
            raft: raft.clone(),
            peers: self.peers.clone(),
            published: published.clone(),
            health: self.health.clone(),
            fence: self.fence.clone(),
            shutdown: world.shutdown.clone(),
            avoids: config.avoids_leadership,
        });
        let peers = self.peers.clone();
        let unlogged = Arc::new(Unlogged::new(raft.clone(), peers.clone()));
        let (volume, log) = (Arc::clone(&world.volume), self.log.clone());
        let space =
            Arc::new(Space::new(volume, log, raft.clone(), peers.clone(), published.clone()));
        let cluster = Cluster {
            // The replay of the log may make a checkpoint, so the first purge can come before the backups begin.
            journaled: config.writes_backups.then(|| watch::Sender::new(Index(0))),
            lineage: watch::Sender::new(self.lineage.clone()),
            raft,
            peers,
            published: published.clone(),
            handovers,
            unlogged,
            space,
            budgets: Arc::clone(&budgets),
        };
        let refusals = Refusals::default();
        let (forwarder, proposals) =
            Forwarder::new(cluster.clone(), &config.limits, refusals.clone());
        let (rounds, reads) = ReadRounds::new(cluster.clone(), world.meters.reads.clone());
        let (leases, renewals, renewals_to_leader) = Leases::new(leases::Parts {
            raft: cluster.raft.clone(),
            peers: self.peers.clone(),
            published: published.clone(),
            reads: rounds.clone(),
            log: self.log.clone(),
            clock,
            fence: self.fence.clone(),
            timeout: config.limits.request_timeout(),
            unlogged: Arc::clone(&cluster.unlogged),
        });
        // Watches have readers of their own, so that they do not wait behind large reads.
        let watches = Watches::new(
            applier.feed().clone(),
            published,
            ReaderPool::new(world.threads),
            self.damage.clone(),
            world.meters.watches.clone(),
            &budgets,
            config.limits.ends_watches,
        );
        let handles = Handles {
            config,
            world,
            own: self.own,
            availability: Arc::new(Availability::new(
                self.fence.clone(),
                self.health.clone(),
                self.peers.presence().clone(),
                self.founds,
            )),
            health: self.health.clone(),
            log: self.log.clone(),
            applier,
            checkpoints,
            snapshots: self.sender.clone(),
            proposer: Arc::new(Proposer::new(
                cluster.clone(),
                forwarder.clone(),
                &config.limits,
                world,
            )),
            refusals,
            changes: Arc::new(MemberChanges::new(cluster.clone(), forwarder, config)),
            cluster,
            rounds,
            leases,
            watches: Arc::new(watches),
            budgets,
            readers: ReaderPool::new(world.threads),
            scanners: ReaderPool::new(world.threads),
            odd_members: watch::Sender::default(),
            leader_changes: Counter::default(),
        };
        (handles, Queues { proposals, reads, renewals_to_leader, renewals })
    }
}

/// Incarnations and peer URLs from the newest View.
fn directory(published: &Published) -> Directory {
    let members = published.clone();
    let membership = published.clone();
    Directory {
        incarnation: Box::new(move |id| members.view().members().present.get(&id)?.incarnation),
        peer_urls: Box::new(move |id| membership.view().membership().1.nodes.get(&id).cloned()),
    }
}
