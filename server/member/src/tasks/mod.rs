//! The background tasks of a member. This file starts all of them, each with the handles that it uses.

mod alarms;
mod checkpoints;
mod compactor;
mod comparison;
mod contact;
mod dictionaries;
mod founding;
mod health;
mod leadership;
mod new_voters;
mod quota;
mod ready;
mod reclaim;
mod removal;
mod reports;
mod scrub;
mod succession;
mod supervisor;
mod token_key;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kvd_core::checkpoint::Meta;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use self::checkpoints::Purge;
use self::comparison::Comparison;
use self::health::Checkup;
use self::leadership::Steward;
use self::ready::Readiness;
use self::reclaim::Reclaim;
use self::removal::Removal;
use self::scrub::Scrub;
pub(crate) use self::supervisor::Tasks;
use self::supervisor::{Done, Until};
use crate::apply::Applier;
use crate::handles::Handles;
use crate::raft::Checkpoints;
use crate::request::{Defragment, Quota, Requests};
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
    /// Notifies of each durable checkpoint.
    pub(crate) checkpoints: watch::Receiver<()>,
    pub(crate) defragments: mpsc::Receiver<Defragment>,
    /// The threads that free disk space, and their turns to build a new store.
    pub(crate) aside: ReaderPool,
    pub(crate) turns: Turns,
    /// Whether the member founds its cluster.
    pub(crate) founds: bool,
}

impl Tasks {
    /// Starts the only task that must run before consensus does: openraft replays the log when it starts, and a long
    /// replay makes checkpoints. The result is for [`Upkeep::checkpoints`].
    pub(crate) fn start_before_consensus(
        &mut self,
        applier: Applier,
        checkpoints: Checkpoints,
        durable: mpsc::Receiver<(u64, Meta)>,
    ) -> watch::Receiver<()> {
        let (noted, receiver) = watch::channel(());
        let task = checkpoints::note_durable(applier, checkpoints, durable, noted);
        self.spawn("durable checkpoints", Until::Stopped, &Handle::current(), task);
        receiver
    }

    /// Starts the tasks that serve requests. Most run on the clients' runtime: waking the callers is cheap there, unless
    /// clients have threads of their own, and watchers must not delay consensus.
    pub(crate) fn start_serving(&mut self, handles: &Handles<'_>, queues: Queues) {
        let clients = &handles.world.clients;
        let watches = || Arc::clone(&handles.watches);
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
        let Handles { config, world, .. } = handles;
        let cluster = || handles.cluster.clone();
        let availability = || Arc::clone(&handles.availability);
        let writer = || Arc::clone(&requests.writer);
        let heartbeat = Duration::from_millis(config.limits.heartbeat_ms);

        let raft = handles.cluster.raft.clone();
        self.upkeep("consensus", async move { Err::<(), _>(raft.failed().await) });
        if inputs.founds {
            self.upkeep("founding", founding::explain(cluster(), config.founders.clone()));
        }
        self.upkeep("readiness", Readiness::new(handles, requests).run());
        self.upkeep("health", Checkup::new(cluster(), handles.health.clone()).run());
        self.upkeep("cluster version", ready::set_cluster_version(cluster(), writer()));

        self.upkeep("checkpoints", checkpoints::make_regularly(handles.applier.clone()));
        self.upkeep("log purge", Purge::new(handles).run(inputs.checkpoints));
        let compression = || requests.compression.clone();
        self.upkeep("scrub", Scrub::new(handles, compression(), inputs.aside.clone()).run());
        self.upkeep("new dictionaries", dictionaries::add(cluster(), writer(), compression()));
        let (is_on, poll) = (config.limits.compresses, config.limits.compression_poll);
        self.upkeep("old dictionaries", dictionaries::remove(cluster(), writer(), is_on, poll));
        let reclaim = Reclaim::new(handles, inputs.aside, inputs.turns);
        self.upkeep("defragmentation", reclaim.run(inputs.defragments));
        if let Some(keep) = config.auto_compaction {
            self.upkeep("auto compaction", compactor::compact(cluster(), writer(), keep));
        }
        let clears_alarm = config.limits.clears_alarm;
        self.upkeep("quota", quota::watch(cluster(), writer(), Quota::new(handles), clears_alarm));
        self.upkeep("alarms", alarms::tell(cluster()));
        self.upkeep("state comparison", Comparison::new(handles, writer()).run());
        let random = Arc::clone(&world.random);
        self.upkeep("token secret", token_key::replace(cluster(), writer(), random));

        let leader_changes = handles.leader_changes.clone();
        self.upkeep(
            "leadership",
            contact::follow_leadership(cluster(), leader_changes, inputs.founds),
        );
        self.upkeep("silent members", contact::tell_silence(cluster()));
        self.upkeep("lost quorum", contact::tell_quorum(cluster()));
        self.upkeep("versions", contact::follow_versions(cluster()));
        let fence = handles.availability.fence().clone();
        self.upkeep("succession", succession::follow(cluster(), fence, heartbeat));
        self.upkeep("reports", reports::exchange(cluster()));
        self.upkeep("handover", Steward::new(cluster(), handles.health.clone()).run());
        self.upkeep("new voters", new_voters::promote(cluster(), Arc::clone(&handles.changes)));
        self.upkeep("removal", Removal::new(handles).run());
        self.upkeep("presence", removal::keep_presence(cluster(), availability()));
    }
}
