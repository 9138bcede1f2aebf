//! Assembles the running member: from consensus and state to the handle that services use.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use super::Starting;
use crate::apply::Applier;
use crate::apply::lease_clock::LeaseClock;
use crate::node::Node;
use crate::node::forward::{Forwarder, ToLeader};
use crate::node::leases::{Leases, Parts as LeaseParts};
use crate::node::presence::Presence;
use crate::node::propose::Proposer;
use crate::node::reads::ReadRounds;
use crate::node::reclaim::Reclaim;
use crate::node::watch::Watches;
use crate::raft::{Checkpoints, LogStore, Raft};
use crate::shutdown::Shutdown;
use crate::threads::ReaderPool;

impl Starting {
    /// The member's handle; the tasks that serve requests run behind it.
    pub(super) fn node(
        &self,
        raft: Raft,
        applier: Applier,
        checkpoints: Checkpoints,
        clock: LeaseClock,
        watch_readers: ReaderPool,
        reclaim: Reclaim,
    ) -> Arc<Node> {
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
        self.peer_side.runs(raft.clone(), Arc::clone(&proposer), Arc::clone(&leases), telling);
        let stores = Arc::clone(&self.world.stores);
        let watches = self.watches(&applier, watch_readers);
        Arc::new(Node {
            own: self.own,
            limits: self.config.limits.clone(),
            topology: self.config.topology,
            went_on_alone: self.config.force_new_cluster,
            reads,
            leases,
            raft,
            proposer,
            readers: self.client_readers.clone(),
            scanners: self.scanners.clone(),
            published: applier.published().clone(),
            log: self.log_for_backups(),
            applier,
            checkpoints,
            snapshots: self.sender.clone(),
            backups: crate::node::backup::Backups::default(),
            budgets: Arc::clone(&self.budgets),
            lease_lists: tokio::sync::Semaphore::new(crate::limits::LEASE_LISTS_MAX),
            roleless_writes: crate::node::screening::Ration::default(),
            db_size: Box::new(move || stores.live().size_bytes().unwrap_or(0)),
            disk: Arc::clone(&self.world.disk),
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
        })
    }

    fn watches(&self, applier: &Applier, readers: ReaderPool) -> Watches {
        Watches::new(
            applier.feed().clone(),
            applier.published().clone(),
            readers,
            self.world.fatal.clone(),
            self.world.meters.watches.clone(),
            &self.budgets,
        )
    }

    fn log_for_backups(&self) -> LogStore {
        let (log, readers) = (self.log.clone(), self.client_readers.clone());
        LogStore::new(log, readers, self.world.traces.clone())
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
            counters: crate::node::propose::Counters::default(),
            traces: self.world.traces.clone(),
        })
    }
}
