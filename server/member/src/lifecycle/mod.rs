//! Takes a member from its data directory and flags to a running state: a new cluster, a restart, or a state fetched
//! from a peer.
//!
//! Every refusal is one line that says what is wrong and what to do.

mod alone;
mod format;
mod join;
mod log;
mod recover;
mod roll_call;

use std::sync::Arc;

use kvd_core::checkpoint::Meta;
use kvd_core::excess::{Excess, check_name, check_urls};
use kvd_core::ids::LogId;
use kvd_core::state::{Options as StateOptions, State};
use kvd_storage::log::RaftLog;
use thiserror::Error;

pub use self::join::{Joined, ensure_not_founded, join, members_now};
use self::log::open_log;
pub use self::log::took_part;
use crate::config::{MemberConfig, World};
use crate::fence::Fence;
use crate::node::{AssemblyError, Node, Parts};
use crate::peer::identity::Identity;
use crate::peer::pool::Peers;
use crate::peer_side::{self, PeerSide};
use crate::raft::{Installer, SnapshotSender};
use crate::threads::{ReaderPool, log_lane};

/// Rate limit of one snapshot transfer, in bytes per second: it leaves room on a gigabit network for other traffic.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 100 << 20;

/// Why a member does not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The data directory or the log cannot be used.
    #[error("{0}")]
    Storage(String),
    /// The flags do not fit the cluster.
    #[error("{0}")]
    Cluster(String),
    /// The parts of the member cannot be started.
    #[error(transparent)]
    Node(#[from] AssemblyError),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A member that is starting: its peer port can be served already.
pub struct Starting {
    config: MemberConfig,
    world: World,
    own: Identity,
    peers: Peers,
    /// Readers for consensus: the log's older entries, and snapshots between members.
    readers: ReaderPool,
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
    Ok(Starting { config, world, own, peers, readers, log, sender, fence, peer_side })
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
        let parts = Parts {
            config: &self.config,
            world: &self.world,
            own: self.own,
            log: self.log,
            peers: self.peers,
            readers: self.readers,
            sender: self.sender,
            fence: self.fence,
            peer_side: &self.peer_side,
            electable_from,
            founds: is_new && self.config.may_found,
            went_on_alone: self.config.force_new_cluster,
        };
        Ok(Node::start(parts, state, installer).await?)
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
}
