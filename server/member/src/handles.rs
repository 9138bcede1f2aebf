//! The handles that the parts of a running member share.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvd_core::ids::MemberId;
use kvd_storage::log::RaftLog;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;

use crate::apply::Applier;
use crate::availability::Availability;
use crate::budget::Budgets;
use crate::cluster::Cluster;
use crate::config::{MemberConfig, World};
use crate::health::Health;
use crate::leases::Leases;
use crate::peer::identity::Identity;
use crate::quorum::members::MemberChanges;
use crate::quorum::propose::Proposer;
use crate::quorum::reads::ReadRounds;
use crate::raft::{Checkpoints, SnapshotSender};
use crate::refusals::Refusals;
use crate::threads::ReaderPool;
use crate::watch::Watches;

/// Exists only while a member is assembled. Each part clones the handles that it uses, and cannot keep the whole,
/// because that borrows from the start.
pub(crate) struct Handles<'a> {
    pub(crate) config: &'a MemberConfig,
    pub(crate) world: &'a World,
    pub(crate) own: Identity,
    pub(crate) cluster: Cluster,
    pub(crate) availability: Arc<Availability>,
    pub(crate) health: Health,
    pub(crate) log: RaftLog,
    pub(crate) applier: Applier,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) snapshots: SnapshotSender,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) refusals: Refusals,
    pub(crate) changes: Arc<MemberChanges>,
    pub(crate) rounds: ReadRounds,
    pub(crate) leases: Arc<Leases>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) budgets: Arc<Budgets>,
    /// Threads for clients' reads, operators' snapshots, and small writes to the data directory.
    pub(crate) readers: ReaderPool,
    /// Threads for clients' long reads.
    pub(crate) scanners: ReaderPool,
    /// Other members whose state is known to be wrong.
    pub(crate) odd_members: watch::Sender<BTreeSet<MemberId>>,
    pub(crate) leader_changes: Counter,
}
