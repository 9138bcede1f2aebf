//! The inputs of a member: its settings, and the environment that it runs in.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvd_config::{AutoCompaction, Topology};
use kvd_core::ids::MemberId;
use kvd_core::members::Rules;
use kvd_net::shutdown::Shutdown;
use kvd_storage::datadir::MarkerFiles;
use kvd_storage::fs::Disk;
use kvd_storage::space::{Level, SpaceWatch};
use kvd_telemetry::metrics::Meters;
use kvd_telemetry::traces::Traces;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::fatal::FatalSignal;
use crate::memory::Memory;
use crate::peer::dialer::Dialer;
use crate::stores::Stores;
use crate::threads::Threads;
use crate::threads::log_lane::{Random, SyncDelay};
use crate::timing::Timing;

/// How a member is configured.
pub struct MemberConfig {
    /// Its name.
    pub name: String,
    /// The founding members with their peer URLs, or the present ones for a member that joins. Used only until the log
    /// names the members.
    pub founders: BTreeMap<MemberId, Vec<String>>,
    /// The peer URLs that this process tells the other members.
    pub peer_urls: Vec<String>,
    /// The URLs that clients are told.
    pub client_urls: Vec<String>,
    /// Where it runs, if configured.
    pub topology: Option<Topology>,
    /// Whether it leads only while no other voter can.
    pub avoids_leadership: bool,
    /// Whether it writes backups. Its log then keeps all entries until the journal says which it needs.
    pub writes_backups: bool,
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

/// Limits from this member's flags.
#[derive(Clone, Debug)]
pub struct NodeLimits {
    /// Bytes of one encoded proposal.
    pub request_bytes_max: usize,
    /// Bytes of memory for one answer that cannot be sent in pieces; `None` for a part of the memory limit.
    pub answer_bytes_max: Option<u64>,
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
    /// Whether it compresses large values.
    pub compresses: bool,
    /// How often it checks whether a scrub is due and whether dictionaries are unused.
    pub compression_poll: Duration,
}

impl NodeLimits {
    /// The limits that follow from the timeout flags.
    pub(crate) fn timing(&self) -> Timing {
        Timing::new(self.heartbeat_ms, self.election_ms)
    }

    /// How long a request may take.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.timing().request()
    }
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
    /// How long a simulated disk delays the next step of a checkpoint.
    pub checkpoint_delay: SyncDelay,
    /// For how long a simulated process is paused from now on.
    pub pause: SyncDelay,
    /// The time since 1970. It only decides when ticks fall, so a wrong one does no harm.
    pub time_of_day: fn() -> Duration,
    /// The notes for the member's next start.
    pub markers: MarkerFiles,
    /// The checkpoint stores.
    pub stores: Arc<dyn Stores>,
    /// The memory limit. Something else follows its changes.
    pub memory: Memory,
    /// The free space of its devices. Something else measures it regularly.
    pub volume: Arc<SpaceWatch>,
    /// Changes with the level of that space.
    pub levels: watch::Receiver<Level>,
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
