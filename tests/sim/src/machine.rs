//! A member's machine: disk and stores survive a crash as far as a real one's would; everything else is lost.
//!
//! It runs the real `kvd`: a member starts from its data directory with the product's own code. Only the sockets,
//! signals and threads of `kvd::run` are replaced by the simulator's.

mod clock;
mod harm;
mod life;
mod recovery;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvd_core::checkpoint::CheckpointStore as _;
use kvd_core::ids::{Index, MemberId};
use kvd_member::node::Node;
use kvd_member::stores::Stores;
use kvd_member::stores::mem::MemStores;
use kvd_storage::datadir::MarkerFiles;
use kvd_storage::fs::SimDisk;
use kvd_storage::log::RaftLog;
use parking_lot::{Mutex, MutexGuard};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use turmoil::Sim;

use self::life::peer_url;
use crate::invariant::{Entries, Glance};
use crate::net::{Gate, NAMES};
use clock::Clock;
pub use clock::Gained;
pub use harm::{Image, Part};

/// Port for clients.
pub const CLIENT_PORT: u16 = 2379;

/// The name of the data directory in messages.
const DATA_DIR: &str = "data";

/// Settings that all members of a run share.
#[derive(Clone, Copy, Debug)]
pub struct Flags {
    /// Voting members.
    pub members: usize,
    /// Election timeout in milliseconds.
    pub election_ms: u64,
    /// Heartbeat interval in milliseconds.
    pub heartbeat_ms: u64,
    /// Entries between checkpoints.
    pub snapshot_count: u64,
    /// Maximum duration of a sync in milliseconds, without a fault.
    pub sync_ms: u64,
    /// Milliseconds between two progress responses on a quiet watch.
    pub progress_ms: u64,
    /// Entries between two samples of the state's hashes.
    pub sample_entries: u64,
    /// Milliseconds between two comparisons of them.
    pub compare_ms: u64,
    /// Whether members talk to each other over TLS.
    pub encrypted: bool,
    /// Milliseconds that resolving a member's name takes.
    pub look_up_ms: u64,
}

/// One machine; clones refer to the same.
#[derive(Clone)]
pub struct Machine {
    index: usize,
    flags: Flags,
    gained: Gained,
    /// The gate in front of its peer port.
    gate: Gate,
    state: Arc<Mutex<MachineState>>,
}

/// Writes the backups of a member for as long as that runs.
pub type Backups = fn(Arc<Node>) -> LocalBoxFuture<'static, ()>;

struct MachineState {
    disk: SimDisk,
    stores: MemStores,
    /// Why the checkpoints are unusable, if they were lost.
    broken: Option<String>,
    /// The random mark of its next data directory.
    incarnation: u64,
    /// Whether it was removed from the cluster, or may have been.
    leaves: Leaves,
    /// The others are lost for good, and it starts with `--force-new-cluster`.
    goes_on_alone: bool,
    rng: StdRng,
    sync_ms: u64,
    /// Milliseconds that each sync takes in addition.
    added_ms: u64,
    /// Simulated time until which the log's device stands still.
    log_stalls_until: Duration,
    /// The same for the device of the checkpoints.
    checkpoints_stall_until: Duration,
    /// Simulated time until which its process is paused.
    paused_until: Duration,
    /// The disk at the moment of a power cut during a sync, if there was one.
    cut: Arc<Mutex<Option<SimDisk>>>,
    clock: Clock,
    /// Signals a normal stop.
    asked_to_stop: watch::Sender<bool>,
    /// Number of starts.
    lives: u64,
    /// Number of restarts for a repair of its log.
    repairs: u64,
    /// It was ended, and [`Machine::take_ended`] has not reported that yet.
    ended: bool,
    /// It asked to be restarted, because its state differs from the others'.
    wants_rebuild: bool,
    /// Its host runs without its process.
    is_idle: bool,
    stopped: Option<Stop>,
    backups: Option<Backups>,
    node: Weak<Node>,
    /// The running member's log.
    log: Option<RaftLog>,
}

impl MachineState {
    fn cut(&self) -> Option<Cut> {
        if self.cut.lock().is_some() {
            return Some(Cut::InSync);
        }
        self.stores.is_cut().then_some(Cut::InCheckpoint)
    }

    /// The additional time of a sync that begins now, on a device that stands still until then.
    fn added_delay(&self, stalls_until: Duration) -> Duration {
        let stall = stalls_until.saturating_sub(now());
        stall + Duration::from_millis(self.added_ms)
    }

    /// The end of the log, or of the state that was just installed in its place, because the log is dropped a moment
    /// later.
    fn end_of_log(&self, end: u64, applied: u64) -> u64 {
        if applied <= end {
            return end;
        }
        let installed = self.stores.live().meta().ok().flatten();
        end.max(installed.map_or(0, |meta| meta.applied.index.0))
    }
}

/// The operation that a power cut interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// A sync.
    InSync,
    /// A checkpoint.
    InCheckpoint,
}

/// Whether a member was removed from its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaves {
    /// No removal was requested.
    No,
    /// A removal was requested, and its outcome is unknown.
    Maybe,
    /// It was removed.
    Yes,
}

/// Why a member stopped by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It was told to stop.
    Asked,
    /// It was removed from the cluster.
    Removed,
    /// It restarts its process, to repair its log.
    Again,
    /// It refused to start.
    Refused(String),
    /// It could not go on.
    Fatal(String),
}

impl Stop {
    /// Whether it stopped because it was removed.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        match self {
            Self::Removed => true,
            Self::Refused(reason) | Self::Fatal(reason) => {
                ["permanently removed", "has removed this one"].iter().any(|it| reason.contains(it))
            }
            Self::Asked | Self::Again => false,
        }
    }
}

impl Machine {
    /// A new machine with empty disks.
    #[must_use]
    pub fn new(index: usize, flags: Flags, gained: Gained, seed: u64) -> Self {
        let state = MachineState {
            disk: SimDisk::new(),
            stores: MemStores::new(),
            broken: None,
            incarnation: index as u64 + 101,
            leaves: Leaves::No,
            goes_on_alone: false,
            rng: StdRng::seed_from_u64(seed),
            sync_ms: flags.sync_ms,
            added_ms: 0,
            log_stalls_until: Duration::ZERO,
            checkpoints_stall_until: Duration::ZERO,
            paused_until: Duration::ZERO,
            cut: Arc::default(),
            clock: Clock::default(),
            asked_to_stop: watch::Sender::new(false),
            lives: 0,
            repairs: 0,
            ended: false,
            wants_rebuild: false,
            is_idle: false,
            stopped: None,
            backups: None,
            node: Weak::new(),
            log: None,
        };
        Self { index, flags, gained, gate: Gate::default(), state: Arc::new(Mutex::new(state)) }
    }

    /// Adds it to a simulation, as the host with its name.
    pub fn start_in(&self, sim: &mut Sim<'_>) {
        let machine = self.clone();
        sim.host(NAMES[self.index], move || {
            let machine = machine.clone();
            async move {
                machine.run().await;
                Ok(())
            }
        });
    }

    /// Runs the member until its host is crashed. If the member stops by itself, that is recorded, and the host stays
    /// idle.
    async fn run(self) {
        if self.state().is_idle {
            return std::future::pending().await;
        }
        let keeps_time = self.clone().keep_time();
        let stop = tokio::select! {
            biased;
            stop = self.serve() => stop,
            () = keeps_time => unreachable!("time does not end"),
        };
        tracing::info!(?stop, "stopped");
        self.state().repairs += u64::from(stop == Stop::Again);
        self.state().stopped = Some(stop);
        std::future::pending().await
    }

    /// Whether its host starts without the member. Such a host refuses connections; a crashed one is silent.
    pub fn set_idle(&self, is_idle: bool) {
        self.state().is_idle = is_idle;
    }

    /// Sets how it writes backups from its next start on.
    pub fn write_backups(&self, backups: Option<Backups>) {
        self.state().backups = backups;
    }

    /// Lets its process find that it was paused until this time. The caller holds its messages back meanwhile.
    pub fn pause_until(&self, until: Duration) {
        self.state().paused_until = until;
    }

    /// Why it stopped by itself, if it did and its power was not cut.
    #[must_use]
    pub fn stopped(&self) -> Option<Stop> {
        let state = self.state();
        if state.cut().is_some() { None } else { state.stopped.clone() }
    }

    /// The operation that its power cut interrupted, if any.
    #[must_use]
    pub fn cut(&self) -> Option<Cut> {
        self.state().cut()
    }

    /// Whether it runs, and was not told to stop.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let state = self.state();
        state.node.strong_count() > 0 && state.stopped.is_none() && !*state.asked_to_stop.borrow()
    }

    /// Whether an operation is still set to fail.
    #[must_use]
    pub fn disk_is_to_fail(&self) -> bool {
        self.state().disk.is_to_fail()
    }

    /// Whether its checkpoints were lost, and no new ones fetched yet.
    #[must_use]
    pub fn lacks_checkpoints(&self) -> bool {
        self.state().broken.is_some()
    }

    /// Records what is known of its removal.
    pub fn note_leaving(&self, leaves: Leaves) {
        self.state().leaves = leaves;
    }

    /// Whether it was removed.
    #[must_use]
    pub fn leaves(&self) -> Leaves {
        self.state().leaves
    }

    /// Peer URL of the member with this index.
    #[must_use]
    pub fn peer_url(&self, index: usize) -> Vec<String> {
        peer_url(index, self.flags.encrypted)
    }

    /// Its election timeout.
    #[must_use]
    pub fn election_ms(&self) -> u64 {
        self.flags.election_ms
    }

    /// Whether it was ended since the last call.
    #[must_use]
    pub fn take_ended(&self) -> bool {
        std::mem::take(&mut self.state().ended)
    }

    /// Whether it found that its state differs from the majority's, and waits to be restarted.
    #[must_use]
    pub fn wants_rebuild(&self) -> bool {
        self.state().wants_rebuild
    }

    /// How often it has restarted to repair its log.
    #[must_use]
    pub fn repairs(&self) -> u64 {
        self.state().repairs
    }

    /// How often its process has started.
    #[must_use]
    pub fn lives(&self) -> u64 {
        self.state().lives
    }

    /// How often in a row its state was rebuilt.
    #[must_use]
    pub fn rebuilds(&self) -> u32 {
        let markers = MarkerFiles::new(Arc::new(self.state().disk.clone()), DATA_DIR.as_ref());
        markers.read().map_or(0, |markers| markers.divergence.rebuilds)
    }

    /// The running member, if it is up.
    #[must_use]
    pub fn node(&self) -> Option<Arc<Node>> {
        self.state().node.upgrade()
    }

    /// Its visible values, if it is up.
    #[must_use]
    pub fn glance(&self) -> Option<Glance> {
        let node = self.node()?;
        let (status, view) = (node.status(), node.applied_state());
        let (applied, state) = (view.at(), self.state());
        let log = state.log.clone()?;
        let end = log.state().last.map_or(0, |last| last.index.0);
        Some(Glance {
            member: self.index,
            id: status.header.member_id.0,
            life: state.lives,
            repairs: state.repairs,
            term: status.header.term.0,
            leads: status.leader == Some(status.header.member_id),
            applied: applied.index.0,
            applied_of: (applied.term.0, applied.node.0),
            entries: Entries::new(move |index| {
                log.log_id_at(Index(index)).map(|id| (id.term.0, id.node.0))
            }),
            committed: status.committed.0,
            last: state.end_of_log(end, applied.index.0),
            revision: view.revision().0,
            compacted: view.compacted().map_or(0, |revision| revision.0),
            hash: view.state_hash(),
            snapshot_bytes: status.snapshot_sent_bytes,
            installs: state.stores.installs(),
            accuses: node.fence().is_raised()
                || status.state_differs.values().any(|differs| *differs)
                || !view.alarms().is_empty(),
        })
    }

    /// Whether it believes that it leads.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.node().is_some_and(|node| node.leader() == Some(node.header().member_id))
    }

    /// Whether it runs, and has applied a membership in which it votes.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.node().is_some_and(|node| {
            let (view, own) = (node.applied_state(), node.header().member_id);
            view.membership().1.voters.iter().any(|voters| voters.contains(&own))
        })
    }

    /// Whether it has a durable checkpoint.
    #[must_use]
    pub fn has_checkpoint(&self) -> bool {
        let stores = self.state().stores.clone();
        stores.live().meta().is_ok_and(|meta| meta.is_some())
    }

    fn state(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock()
    }
}

/// The simulated time.
fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// The id of the founder with this number.
#[must_use]
pub fn id(index: usize) -> MemberId {
    MemberId(index as u64 + 1)
}
