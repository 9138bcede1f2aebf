//! The background tasks of a member. This file starts all of them, each with the handles that it uses.

mod aside;
mod checkpoints;
mod compactor;
mod comparison;
mod dictionaries;
mod duties;
mod lineage;
mod news;
mod outgrown;
mod probes;
mod ready;
mod reclaim;
mod removal;
mod repair;
mod scrub;
mod steward;
mod supervisor;

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kvd_core::checkpoint::Meta;
use kvd_core::lineage::Lineage;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use self::checkpoints::Purge;
use self::comparison::Comparison;
use self::duties::Duties;
use self::news::News;
use self::outgrown::Outgrown;
use self::ready::Readiness;
use self::reclaim::Reclaim;
use self::removal::Removal;
pub(crate) use self::repair::Repair;
use self::scrub::Scrub;
pub(crate) use self::supervisor::Tasks;
use self::supervisor::{Done, Until};
use crate::apply::Applier;
use crate::handles::Handles;
use crate::raft::Checkpoints;
use crate::request::{Defragment, Requests};
use crate::stores::turns::Turns;
use crate::threads::ReaderPool;

/// The tasks behind the queues of requests, as the constructors of these queues return them.
pub(crate) struct Queues {
    pub(crate) proposals: BoxFuture<'static, ()>,
    pub(crate) reads: BoxFuture<'static, ()>,
    pub(crate) renewals_to_leader: BoxFuture<'static, ()>,
    pub(crate) renewals: BoxFuture<'static, ()>,
}

/// The inputs that only one task of the upkeep has.
pub(crate) struct Upkeep {
    /// Changes with each durable checkpoint, and when values begin to move out of sled.
    pub(crate) store_changes: watch::Sender<()>,
    pub(crate) defragments: mpsc::Receiver<Defragment>,
    /// The threads that free disk space, and their turns to build a new store.
    pub(crate) aside: ReaderPool,
    pub(crate) turns: Turns,
    /// Whether the member founds its cluster.
    pub(crate) founds: bool,
    /// The history that the data directory records.
    pub(crate) lineage: Lineage,
}

impl Tasks {
    /// Starts the tasks that must run before consensus does: openraft replays the log when it starts, and a replay may make
    /// checkpoints, or need a damaged value. The result is for [`Upkeep::store_changes`].
    pub(crate) fn start_before_consensus(
        &mut self,
        applier: Applier,
        checkpoints: Checkpoints,
        durable: mpsc::Receiver<(u64, Meta)>,
        repair: Repair,
    ) -> watch::Sender<()> {
        self.spawn("repair", Until::Stopped, &Handle::current(), repair.run());
        let noted = watch::Sender::new(());
        let task = checkpoints::note_durable(applier, checkpoints, durable, noted.clone());
        self.spawn("durable checkpoints", Until::Stopped, &Handle::current(), task);
        noted
    }

    /// Starts the tasks that serve requests. Most run on the clients' runtime: waking the callers is cheap there, unless
    /// clients have threads of their own, and watchers must not delay consensus.
    pub(crate) fn start_serving(&mut self, handles: &Handles<'_>, queues: Queues) {
        let clients = &handles.world.clients;
        let watches = || Arc::clone(&handles.watches);
        let consensus = handles.cluster.raft.clone().keep_time().map(Err::<(), _>);
        self.spawn("consensus", Until::Stopped, &Handle::current(), consensus);
        self.spawn("forwarding", Until::Stopped, clients, queues.proposals);
        self.spawn("read rounds", Until::Stopped, clients, queues.reads);
        self.spawn("watch hub", Until::Stopped, clients, watches().follow());
        self.spawn("watch catch-up", Until::Stopped, clients, watches().catch_up());
        self.spawn("renewals to the leader", Until::Shutdown, clients, queues.renewals_to_leader);
        self.upkeep("lease renewals", queues.renewals);
        self.upkeep("lease expiry", Arc::clone(&handles.leases).end_expired().map(|()| Done));
    }

    /// Starts the tasks that keep the member and its cluster in order, on the runtime of consensus.
    pub(crate) fn start_upkeep(
        &mut self,
        handles: &Handles<'_>,
        requests: &Requests,
        inputs: Upkeep,
    ) {
        let config = handles.config;
        let cluster = || handles.cluster.clone();
        let writer = || Arc::clone(&requests.writer);

        self.spawn(
            "probes",
            Until::Stopped,
            &Handle::current(),
            probes::run(
                cluster(),
                config.founders.clone(),
                Arc::clone(&handles.world.stores),
                inputs.store_changes.clone(),
            ),
        );
        let news = News::new(cluster(), handles.leader_changes.clone(), inputs.founds);
        let steward = steward::run(cluster(), handles.health.clone(), news, Outgrown::new(handles));
        self.upkeep("verdict", steward);
        self.upkeep("removal", Removal::new(handles).run());
        self.upkeep("readiness", Readiness::new(handles, requests).run());
        self.upkeep("old state", aside::run(handles));
        self.upkeep("history", lineage::run(handles, inputs.lineage.clone()));
        self.upkeep("duties", Duties::new(handles, writer()).run());
        self.upkeep("state comparison", Comparison::new(handles, writer()).run());

        let mut noted = inputs.store_changes.subscribe();
        // The replay of the log may have made a checkpoint.
        noted.mark_changed();
        self.upkeep(
            "checkpoints",
            Purge::new(handles).run(noted.clone(), handles.world.levels.clone()),
        );
        let (compression, poll) = (requests.compression.clone(), config.limits.compression_poll);
        self.upkeep("scrub", Scrub::new(handles, compression.clone(), &inputs).run());
        self.upkeep("dictionaries", dictionaries::run(cluster(), writer(), compression, poll));
        let reclaim = Reclaim::new(handles, requests, inputs.aside, inputs.turns);
        self.upkeep("defragmentation", reclaim.run(inputs.defragments, noted));
        if let Some(keep) = config.auto_compaction {
            self.upkeep("auto compaction", compactor::compact(cluster(), writer(), keep));
        }
    }
}
