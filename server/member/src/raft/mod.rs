//! Consensus in kvd's own types. Only this module names openraft.

mod checkpoints;
mod election;
mod handover;
mod lead;
mod log_store;
mod membership;
mod network;
mod offline;
mod order;
mod payload;
mod read_index;
mod receipts;
mod server;
mod settings;
mod snapshot;
mod state_machine;
#[cfg(test)]
mod suite;
mod tickets;
mod types;
mod wire;
mod write;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Once};

use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_telemetry::metrics::LogMeters;
use kvd_telemetry::traces::Traces;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use tokio::time::Instant;

pub(crate) use self::checkpoints::Checkpoints;
use self::handover::Admission;
pub(crate) use self::handover::HandoverError;
use self::lead::Leads;
pub(crate) use self::lead::{Lead, Leadership};
pub(crate) use self::log_store::LogStore;
use self::network::{Calls, NetworkFactory, Purging};
pub use self::offline::UnreadableLog;
pub(crate) use self::offline::{
    alone, ballot, format, is_followed, missed_vote, newest_format, newest_membership, took_part,
};
use self::order::Order;
pub(crate) use self::receipts::{Receipt, Receipts};
pub(crate) use self::server::Incoming;
use self::settings::openraft_config;
pub(crate) use self::snapshot::{Installer, Sender as SnapshotSender, SnapshotError};
use self::state_machine::StateMachine;
pub(crate) use self::tickets::Arrivals;
pub(crate) use self::types::Proposed;
use self::types::{PeerNode, TypeConfig};
pub(crate) use self::write::{WriteError, empty_proposal};
use crate::apply::Applier;
use crate::fatal::FatalSignal;
use crate::peer::pool::Peers;
use crate::threads::ReaderPool;
use kvd_net::shutdown::Shutdown;

type Openraft = openraft::Raft<TypeConfig, StateMachine>;
type Roles = openraft::metrics::RaftServerMetrics<TypeConfig>;

/// Why consensus does not start, or has stopped. It hides openraft's error, whose kinds make no difference to callers.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ConsensusError(Box<dyn Error + Send + Sync>);

impl ConsensusError {
    fn new(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}

/// All that consensus needs to run.
pub(crate) struct Parts {
    pub(crate) own: MemberId,
    pub(crate) log: kvd_storage::log::RaftLog,
    pub(crate) volume: Arc<kvd_storage::space::SpaceWatch>,
    pub(crate) applier: Applier,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) installer: Installer,
    pub(crate) snapshot_sender: SnapshotSender,
    pub(crate) peers: Peers,
    pub(crate) readers: ReaderPool,
    /// As a voter, this member refuses candidates that lack this entry; as a candidate, it asks for no votes while it
    /// lacks the entry itself. Its log may lack entries that it acknowledged, if its disk was set back.
    pub(crate) electable_from: LogId,
    /// A random number of this process.
    pub(crate) process: u64,
    pub(crate) log_meters: LogMeters,
    pub(crate) traces: Traces,
    pub(crate) fatal: FatalSignal,
}

/// A handle to consensus; clones share it.
#[derive(Clone)]
pub(crate) struct Raft {
    inner: Openraft,
    own: MemberId,
    peers: Peers,
    leads: Arc<Leads>,
    calls: Arc<Calls>,
    started: Instant,
    admission: Admission,
    receipts: Receipts,
    arrivals: Arrivals,
    installer: Installer,
    applier: Applier,
    purging: Purging,
    /// See [`Parts::electable_from`].
    electable_from: LogId,
    /// Logs only the first refusal of a candidate that lacks this entry.
    refusal_told: Arc<Once>,
    /// Begun before consensus stops: later calls are refused here, because openraft would treat them as an error.
    stopping: Shutdown,
}

impl Raft {
    /// Recovers from log and checkpoint. Nothing runs before [`Raft::run`].
    pub(crate) async fn build(parts: Parts) -> Result<Self, ConsensusError> {
        let config = openraft_config(parts.peers.timing()).map_err(ConsensusError::new)?;
        let purging = Purging::new(parts.log.clone(), parts.volume);
        let calls = Arc::new(Calls::default());
        let network = NetworkFactory {
            peers: parts.peers.clone(),
            calls: Arc::clone(&calls),
            snapshot_sender: parts.snapshot_sender,
            purging: purging.clone(),
            electable_from: parts.electable_from,
        };
        let published = parts.applier.published().clone();
        let order = Order::new(parts.log.clone(), parts.checkpoints.clone(), published);
        let log_store = LogStore::new(parts.log, parts.readers, parts.traces)
            .in_order(order)
            .restarting(parts.fatal);
        let installer = parts.installer.clone();
        let receipts = Receipts::new(parts.process ^ parts.own.0);
        let state_machine = StateMachine::new(
            parts.applier.clone(),
            parts.checkpoints,
            parts.installer,
            parts.log_meters,
            receipts.clone(),
        );
        let id = parts.own.0;
        let inner = Openraft::build(id, Arc::new(config), network, log_store, state_machine)
            .await
            .map_err(ConsensusError::new)?;
        Ok(Self {
            inner,
            own: parts.own,
            peers: parts.peers,
            leads: Arc::default(),
            calls,
            started: Instant::now(),
            admission: Admission::default(),
            receipts,
            arrivals: Arrivals::default(),
            installer,
            applier: parts.applier,
            purging,
            electable_from: parts.electable_from,
            refusal_told: Arc::new(Once::new()),
            stopping: Shutdown::new(),
        })
    }

    /// Starts to take part in consensus. [`Self::keep_time`] must run from now on.
    pub(crate) fn run(&self) {
        self.inner.run();
    }

    /// Stops taking part. Queued work is lost; durable data stays.
    pub(crate) async fn stop(&self) {
        self.stopping.begin();
        // An error means that consensus had already stopped.
        let _stopped_before = self.inner.shutdown().await;
    }

    /// Starts a new cluster. Founders start at different times, so each of them calls this with the same members.
    pub(crate) async fn initialize(
        &self,
        members: &BTreeMap<MemberId, Vec<String>>,
    ) -> Result<(), ConsensusError> {
        let nodes: BTreeMap<u64, PeerNode> = members
            .iter()
            .map(|(id, peer_urls)| (id.0, PeerNode { peer_urls: peer_urls.clone() }))
            .collect();
        match self.inner.initialize(nodes).await {
            Ok(()) => Ok(()),
            // Another founder's entries arrived first, so the cluster exists already.
            Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(ConsensusError::new(error)),
        }
    }

    /// Issues tickets for the proposals that this member forwards.
    pub(crate) fn receipts(&self) -> &Receipts {
        &self.receipts
    }

    /// The calls with proposals that have arrived from other members.
    pub(crate) fn arrivals(&self) -> &Arrivals {
        &self.arrivals
    }

    /// This member's own leadership, if it leads.
    pub(crate) fn own_leadership(&self) -> Option<Leadership> {
        self.leader().filter(|leadership| leadership.leader == self.own)
    }

    /// The leader: see [`Lead::Known`].
    pub(crate) fn leader(&self) -> Option<Leadership> {
        self.lead().known()
    }

    /// This member.
    pub(crate) fn own_id(&self) -> MemberId {
        self.own
    }

    /// Waits until this member knows of a newer leadership than this one.
    pub(crate) async fn superseded(&self, leadership: Leadership) -> Leadership {
        self.until_lead(|lead| lead.known() > Some(leadership)).await.known().unwrap_or(leadership)
    }

    /// This member's term.
    pub(crate) fn term(&self) -> Term {
        Term(self.inner.metrics().borrow_watched().current_term)
    }

    /// The highest index that this member knows to be committed.
    pub(crate) fn committed(&self) -> Index {
        let metrics = self.inner.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.cluster_committed.max(metrics.local_committed);
        committed.map_or(Index(0), |id| types::log_id(&id).index)
    }

    /// The last entry accepted by this member's log.
    pub(crate) fn last(&self) -> Index {
        let last = self.inner.metrics().borrow_watched().last_log_index;
        last.map_or(Index(0), |last| Index(last).next())
    }

    /// The term of that entry.
    pub(crate) fn last_term(&self) -> Term {
        let last = self.inner.data_metrics().borrow_watched().last_log;
        last.map(|id| types::log_id(&id).term).unwrap_or_default()
    }

    /// The last entry that was purged from this member's log.
    pub(crate) fn purged(&self) -> Index {
        let purged = self.inner.metrics().borrow_watched().purged;
        purged.map_or(Index(0), |id| types::log_id(&id).index)
    }

    /// As leader, sends entries to this member at once, though the last attempts failed.
    pub(crate) async fn retry_now(&self, member: MemberId) {
        let _stopped = self.inner.trigger().reset_backoff([member.0]).await;
    }

    /// Tells openraft about the durable checkpoint, so that the log below it may be purged.
    pub(crate) async fn report_checkpoint(&self) -> Result<(), ConsensusError> {
        self.inner.trigger().snapshot().await.map_err(ConsensusError::new)
    }

    /// Purges the log up to this entry, as far as openraft allows.
    pub(crate) async fn purge(&self, upto: Index) -> Result<(), ConsensusError> {
        let Some(upto) = upto.0.checked_sub(1) else {
            return Ok(());
        };
        self.purging.begin(upto + 1);
        self.inner.trigger().purge_log(upto).await.map_err(ConsensusError::new)
    }
}
