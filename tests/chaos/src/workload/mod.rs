//! The clients of a run.
//!
//! As in Jepsen's suite for etcd, each client stays with one member, and clients use a key only for a while. So the
//! history falls into small parts, which a search can judge however long the run is.

mod backup;
mod keys;
mod kubernetes;
mod lease;
mod lock;
mod register;
mod session;
mod set;
mod txn;
mod upkeep;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kvd_client::Options;
use rand::RngExt as _;
use tokio::sync::watch::Sender;
use tokio::task::JoinSet;

use self::keys::Lane;
pub(crate) use self::session::Session;
pub(crate) use self::upkeep::compact;
use crate::recorder::Recorder;
use crate::settings::{Orders, names};
use crate::workload_kind::Workload;

/// Clients of one workload on one member.
const CLIENTS_PER_MEMBER: usize = 2;

/// Whether the clients are to work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Working,
    /// They end, and new ones will follow.
    Paused,
    /// They end for good.
    Stopped,
}

/// What all clients share.
pub(crate) struct Shared {
    pub(crate) orders: Orders,
    pub(crate) recorder: Recorder,
    /// The endpoints of all members, and how the workloads connect.
    pub(crate) options: Options,
    /// The same with all permissions.
    pub(crate) root: Options,
    /// The directory for the members' data and backups.
    pub(crate) scratch: PathBuf,
    pub(crate) phase: Sender<Phase>,
    /// The source of unique numbers, for values, keys, leases and processes.
    pub(crate) numbers: AtomicI64,
    /// Backups that were restored and read.
    pub(crate) restores: AtomicI64,
}

impl Shared {
    /// A number that no other caller gets.
    pub(crate) fn unique(&self) -> i64 {
        self.numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether the clients are to stop.
    pub(crate) fn is_stopped(&self) -> bool {
        *self.phase.borrow() != Phase::Working
    }

    /// Waits for this time; returns false at once if the clients are to stop.
    pub(crate) async fn rest(&self, time: Duration) -> bool {
        let mut phase = self.phase.subscribe();
        tokio::time::timeout(time, phase.wait_for(|it| *it != Phase::Working)).await.is_err()
    }

    /// Changes the phase, unless the run was stopped.
    pub(crate) fn enter(&self, next: Phase) {
        self.phase
            .send_if_modified(|it| *it != Phase::Stopped && std::mem::replace(it, next) != next);
    }
}

/// The clients of one history of the cluster, each with keys that no earlier client has used.
#[derive(Default)]
pub(crate) struct Clients {
    workers: JoinSet<()>,
    witnesses: JoinSet<()>,
}

impl Clients {
    /// Starts the workloads, and a witness for each member.
    pub(crate) fn start(shared: &Arc<Shared>) -> anyhow::Result<Self> {
        shared.enter(Phase::Working);
        let mut witnesses = JoinSet::new();
        for member in 0..shared.orders.members {
            witnesses.spawn(watch::witness(Session::new(shared, member)?));
        }
        Ok(Self { workers: start(shared)?, witnesses })
    }

    /// Enters a phase in which the workloads end, and waits until each has completed its operation.
    pub(crate) async fn finish(&mut self, shared: &Shared, phase: Phase) {
        shared.enter(phase);
        std::mem::take(&mut self.workers).join_all().await;
    }

    /// Ends the witnesses too, because the cluster's history ends.
    pub(crate) async fn dismiss(&mut self, shared: &Shared) {
        self.finish(shared, Phase::Paused).await;
        self.witnesses.shutdown().await;
    }
}

fn start(shared: &Arc<Shared>) -> anyhow::Result<JoinSet<()>> {
    let (orders, mut tasks) = (&shared.orders, JoinSet::new());
    let mut lanes = Vec::new();
    for workload in orders.workloads.iter().copied() {
        let lane = Lane::new(format!("data/{}/", names(&[workload])));
        for member in 0..orders.members {
            for _ in 0..CLIENTS_PER_MEMBER {
                tasks.spawn(work(workload, Session::new(shared, member)?, Arc::clone(&lane)));
            }
            let (session, lane) = (Session::new(shared, member)?, Arc::clone(&lane));
            match workload {
                Workload::Watch => drop(tasks.spawn(watch::watch(session, lane))),
                Workload::Kubernetes => drop(tasks.spawn(kubernetes::inform(session, lane))),
                Workload::Backup if member == 0 => drop(tasks.spawn(backup::restore(session))),
                _ => {}
            }
        }
        lanes.push(lane);
    }
    tasks.spawn(upkeep::keep_small(Session::roaming(shared)?, lanes));
    Ok(tasks)
}

async fn work(workload: Workload, mut session: Session, lane: Arc<Lane>) {
    if workload == Workload::RequestId && !session.use_request_ids().await {
        return;
    }
    while pace(&mut session).await {
        let (group, session) = (lane.group(&session.shared), &mut session);
        match workload {
            Workload::Register | Workload::Watch | Workload::RequestId | Workload::Backup => {
                register::operate(session, &group, register::small).await;
            }
            Workload::Large => register::operate(session, &group, register::large).await,
            Workload::Set => set::operate(session, &group).await,
            Workload::Append => txn::operate(session, &group, txn::Kind::Append).await,
            Workload::Wr => txn::operate(session, &group, txn::Kind::Write).await,
            Workload::Lock => lock::operate(session, &group, lock::Fencing::On).await,
            Workload::LockUnfenced => lock::operate(session, &group, lock::Fencing::Off).await,
            Workload::Lease => lease::operate(session).await,
            Workload::Kubernetes => kubernetes::operate(session, &group).await,
        }
    }
}

/// The mean time between two operations of a client, in nanoseconds.
pub(crate) fn interval(orders: &Orders) -> u64 {
    let clients = (orders.workloads.len() * orders.members * CLIENTS_PER_MEMBER) as u64;
    clients * 1_000_000_000 / u64::from(orders.settings.rate)
}

/// Waits for one to three ticks. All clients have the same ticks, so their operations overlap even at a low rate.
async fn pace(session: &mut Session) -> bool {
    let tick = interval(&session.shared.orders) / 2;
    let now = session.shared.recorder.with(|it| it.now);
    let wait = tick * session.random.random_range(1..=3) - now % tick;
    session.shared.rest(Duration::from_nanos(wait)).await
}
