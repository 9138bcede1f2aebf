//! Runs a member: opens the data directory, starts the parts in order, and serves until told to stop.
//!
//! Consensus and the peer port have a runtime of their own, so that a busy client port cannot delay heartbeats.

mod adopt;
mod memory;
mod peer_port;
mod ports;
pub mod process;
mod recovery;
mod systemd;
mod world;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures_util::FutureExt as _;
use kvd_config::{Config, ETCD_VERSION, Topology};
use kvd_member::fatal::{FatalError, FatalSignal, Restart};
use kvd_member::lifecycle::{self, Ids};
use kvd_member::node::Node;
use kvd_member::threads::give_way;
use kvd_net::encryption::Encryption;
use kvd_net::listen::{self, ConnectionLimits, Endpoint, Guard};
use kvd_net::shutdown::Shutdown;
use kvd_storage::datadir::call_off_start;
use kvd_storage::datadir::has_suspect_state;
use kvd_telemetry::logs::mute_consensus;
use kvd_telemetry::metrics::{Meters, Metrics, TlsMeters};
use kvd_telemetry::traces::Traces;
use rand::TryRng;
use tokio::runtime;
use tokio::sync::{oneshot, watch};

use self::adopt::Adopted;
use self::ports::Ports;
use self::world::{Shared, member_config, open_world};
use crate::backups::Backups;
use crate::incidents::Incidents;
use crate::service::convert::maintenance::quota_bytes;

/// Maximum time for a stop. Beyond it the process ends anyway, because a device may hang.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// The longest start during which connections wait for the member. Beyond it, probes are answered, and clients are turned
/// away to the other members.
const QUICK_START: Duration = Duration::from_secs(2);

/// The nice value of the threads that serve clients on a stacked member.
const NEIGHBOUR: i32 = 5;

/// Why a member ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The process was told to stop.
    Stopped,
    /// The member was removed from the cluster.
    Removed,
    /// The member's state differs from the majority's, or its log or a value is damaged. After a restart it fetches
    /// another state.
    Rebuild,
    /// An operator has asked the member to restart once with `--force-new-cluster`, and to skip so many revisions.
    Recover(u64),
}

/// Runs one member until it ends. Errors fit on one line.
///
/// The caller stops the member with `told_to_stop`. This works until the end, even if the member is about to restart.
pub fn run(config: Config, told_to_stop: Shutdown) -> anyhow::Result<Ending> {
    let shutdown = Shutdown::new();
    let services = new_runtime()?;
    let (fatal, incidents) = (FatalSignal::new(), Arc::new(Incidents::default()));
    let mut has_served = false;
    let ending = services.block_on(async {
        let memory = memory::limit(&config);
        tell_start(&config, memory.limit_bytes());
        tokio::spawn(listen::tick());
        let meters = Meters::new(config.slow_apply);
        // First, so that a port in use is reported before anything is changed.
        let (mut ports, encryption) = open_ports(&config, &meters.tls, &shutdown).await?;
        let traces = config.traces.as_ref().map(Traces::start).transpose();
        let traces = traces.map_err(|error| anyhow!("{error}"))?.unwrap_or_default();
        let shared = Shared {
            meters: meters.clone(),
            traces: traces.clone(),
            clients: runtime::Handle::current(),
            memory,
            incidents: Arc::clone(&incidents),
            fatal: fatal.clone(),
            shutdown: shutdown.clone(),
        };
        let node = tokio::select! {
            // The start fails too if consensus reads a damaged entry, but only this reason asks for a restart.
            biased;
            reason = fatal.raised() => return ending_for(&reason, &config, &told_to_stop),
            node = start(&config, &mut ports, encryption, shared) => node?,
            never = systemd::keep_alive() => match never {},
            // No client was served yet, and the durable state is unchanged.
            () = told_to_stop.begun() => {
                call_off(&config, &shutdown);
                return Ok(Ending::Stopped);
            }
        };
        refuse_lone_data(&config, &node).await?;
        let metrics = Arc::new(metrics(&config, &node, &meters));
        let stop_listening = Shutdown::new();
        let mut serving =
            ports.serve(&config, &node, &metrics, &incidents, &shutdown, &stop_listening)?;
        let backups = Backups::start(config.backup.as_ref(), &node, &meters.backups)?;
        // This thread serves clients. Consensus has its own thread, which was started before and keeps its priority.
        give_way(nice_of_clients(&config));
        tokio::spawn(systemd::tell(Arc::clone(&node), shutdown.clone()));
        has_served = true;
        let (mut removed, mut restart) = (false, Ending::Rebuild);
        tokio::select! {
            () = told_to_stop.begun() => {}
            () = node.fence().rebuild_asked() => {}
            () = node.removed() => removed = true,
            () = Arc::clone(&incidents).observe(Arc::clone(&node)) => {}
            skipped = recovery::requested(&node, &config.data_dir) => {
                restart = Ending::Recover(skipped);
            }
            reason = fatal.raised() => return ending_for(&reason, &config, &told_to_stop),
        }
        if removed || told_to_stop.is_begun() {
            systemd::stopping();
        }
        // Ends open streams and the member's background tasks.
        shutdown.begin();
        tracing::info!("stopping: handing over leadership and finishing requests in flight");
        let stopped = async {
            node.drain().await;
            stop_listening.begin();
            while serving.join_next().await.is_some() {}
            backups.stop().await;
            mute_consensus();
            node.stop().await;
            traces.stop().await;
        };
        in_time(stopped, &fatal).await?;
        Ok(match (removed, told_to_stop.is_begun()) {
            (true, _) => Ending::Removed,
            (false, true) => Ending::Stopped,
            (false, false) => restart,
        })
    });
    // A start that is refused or called off changes no file.
    if has_served || matches!(ending, Ok(Ending::Rebuild)) {
        services.block_on(incidents.end(&why_it_ends(&ending, &fatal)));
    }
    // Other threads serve clients until the process ends, so it must not wait for work on a device that hangs.
    services.shutdown_background();
    ending
}

/// The reason for the record of incidents.
fn why_it_ends(ending: &anyhow::Result<Ending>, fatal: &FatalSignal) -> String {
    match (ending, fatal.raised().now_or_never()) {
        (Err(error), _) => format!("it failed: {error:#}"),
        (Ok(Ending::Stopped), _) => "it was told to stop".to_owned(),
        (Ok(Ending::Removed), _) => "it was removed".to_owned(),
        (Ok(Ending::Recover(_)), _) => "`kvctl cluster recover` restarted it".to_owned(),
        (Ok(Ending::Rebuild), Some(reason)) => format!("it restarted for a repair: {reason}"),
        (Ok(Ending::Rebuild), None) => "it restarted to fetch the state of the others".to_owned(),
    }
}

/// A runtime with one thread. A thread for blocking work outlasts the intervals at which free space and certificates are
/// polled, because starting it costs more than these polls.
fn new_runtime() -> std::io::Result<runtime::Runtime> {
    let mut builder = runtime::Builder::new_current_thread();
    builder.enable_all().thread_keep_alive(Duration::from_millis(1500)).build()
}

/// How the process ends after a fatal error.
fn ending_for(
    reason: &FatalError,
    config: &Config,
    told_to_stop: &Shutdown,
) -> anyhow::Result<Ending> {
    if told_to_stop.is_begun() {
        bail!("{reason}");
    } else if reason.is::<Restart>() {
        tracing::warn!(%reason, "restarting to go on with the data of the other members");
    } else if has_suspect_state(&config.data_dir) {
        tracing::error!(%reason, "restarting to repair the state");
    } else {
        bail!("{reason}");
    }
    Ok(Ending::Rebuild)
}

/// Waits until the member has stopped, but not for ever.
async fn in_time(stopped: impl Future<Output = ()>, fatal: &FatalSignal) -> anyhow::Result<()> {
    tokio::select! {
        () = stopped => {}
        never = systemd::keep_alive() => match never {},
        () = tokio::time::sleep(STOP_LIMIT) => {
            tracing::warn!("the shutdown timed out; all acknowledged writes are durable");
        }
        reason = fatal.raised() => bail!("{reason}"),
    }
    Ok(())
}

/// Opens the ports for clients, and reads the certificates of all ports.
async fn open_ports(
    config: &Config,
    meters: &TlsMeters,
    shutdown: &Shutdown,
) -> anyhow::Result<(Ports, Encryption)> {
    let encryption = Encryption::open(config)?;
    let guard = Guard::new(Endpoint::Client, encryption.clients.clone(), false, meters.clone());
    let ports = Ports::bind(config, &guard).await?;
    tokio::spawn(encryption.clone().keep_fresh(meters.clone(), shutdown.clone()));
    Ok((ports, encryption))
}

/// A member with data ignores `--initial-cluster`. So hosts that each began alone would go on as separate clusters.
async fn refuse_lone_data(config: &Config, node: &Node) -> anyhow::Result<()> {
    let (listed, directory) = (config.initial_cluster.len(), config.data_dir.display());
    let is_meant = !config.is_initial_cluster_strict || config.force_new_cluster;
    anyhow::ensure!(
        is_meant || listed <= 1 || !node.has_always_been_alone().await,
        "--initial-cluster lists {listed} members, but {directory} has the data of a cluster of one. \
         To start a new cluster, move `member` out of that directory. \
         To keep the data, list only this member, and add the others with `kvctl member add`"
    );
    Ok(())
}

fn metrics(config: &Config, node: &Node, meters: &Meters) -> Metrics {
    Metrics::new(
        &node.header().member_id.to_string(),
        ETCD_VERSION,
        config.topology.map(|topology| topology.to_string()),
        meters,
        config.extensive_metrics,
        config.slow_request,
    )
}

fn tell_start(config: &Config, memory_limit_bytes: u64) {
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        name = config.name,
        data_dir = %config.data_dir.display(),
        quota_bytes = quota_bytes(config.quota_bytes),
        memory_limit_bytes,
        topology = config.topology.map(tracing::field::display),
        settings = config.changed.join(" "),
        "starting"
    );
}

/// By how much the priority of the threads that serve clients is lower than that of consensus.
fn nice_of_clients(config: &Config) -> i32 {
    if config.topology == Some(Topology::Stacked) { NEIGHBOUR } else { 0 }
}

/// Records that this start was stopped on purpose, so that it does not count as a failure to open the state.
fn call_off(config: &Config, shutdown: &Shutdown) {
    mute_consensus();
    shutdown.begin();
    if let Err(error) = call_off_start(&config.data_dir) {
        tracing::warn!(%error, "this start counts as one that failed to open the state");
    }
}

fn random_number() -> anyhow::Result<u64> {
    rand::rngs::SysRng.try_next_u64().context("the system has no random numbers")
}

/// Starts the member. Once the start waits for other members, which can take any time, probes and systemd learn why.
/// Probes are also answered if it is merely slow.
async fn start(
    config: &Config,
    ports: &mut Ports,
    encryption: Encryption,
    shared: Shared,
) -> anyhow::Result<Arc<Node>> {
    let (status, mut shown) = watch::channel("opening the data directory".to_owned());
    let started = async {
        if let Some(first) = adopt::next_step(config)? {
            status.send_replace("starting".to_owned());
            adopt::adopt(first, config, &encryption, &shared.meters.tls, status.clone()).await?;
        }
        start_member(config, encryption, shared, status.clone())?.await
    };
    let mut waits = shown.clone();
    let probes = async {
        // The clients of a quick start stay in the sockets' queues, and are served a moment later.
        let _or_slow = tokio::time::timeout(QUICK_START, shown.changed()).await;
        ports.answer_probes(shown).await
    };
    let is_extended = Cell::new(false);
    let extension = async {
        let _sender_lives = waits.changed().await;
        is_extended.set(true);
        systemd::extend_start(waits).await
    };
    tokio::select! {
        // A client that comes after the member has started must not get the answer for probes.
        biased;
        node = started => {
            // Otherwise `READY=1` is the first message, as with etcd.
            if node.is_ok() && is_extended.get() {
                systemd::clear_status();
            }
            node
        }
        never = probes => match never {},
        never = extension => match never {},
    }
}

/// Starts the member on a runtime of its own; the current one serves clients. The future returns the member once it
/// runs.
fn start_member(
    config: &Config,
    encryption: Encryption,
    shared: Shared,
    status: watch::Sender<String>,
) -> anyhow::Result<impl Future<Output = anyhow::Result<Arc<Node>>> + use<>> {
    let (config, failed) = (config.clone(), shared.fatal.clone());
    let (started, node) = oneshot::channel();
    std::thread::Builder::new().name("raft".to_owned()).spawn(move || {
        // One thread is a condition of safety: consensus must not run between a replication task's check of its
        // leadership and its read of the commit index. Otherwise a follower could apply a replaced entry.
        let result = new_runtime().map_err(anyhow::Error::from).and_then(|runtime| {
            runtime.block_on(member(config, encryption, shared, status, started))
        });
        if let Err(error) = result {
            failed.raise(format!("{error:#}"));
        }
    })?;
    Ok(async move { node.await.map_err(|_closed| anyhow!("the member did not start"))? })
}

/// Runs the member on the runtime of consensus.
async fn member(
    config: Config,
    encryption: Encryption,
    shared: Shared,
    status: watch::Sender<String>,
    started: oneshot::Sender<anyhow::Result<Arc<Node>>>,
) -> anyhow::Result<()> {
    let starting = async {
        let meters = shared.meters.tls.clone();
        let bind = async || ports::bind_peers(&config, &encryption, &meters).await;
        let dialer = ports::dialer(&config, &encryption);
        let (identified, world, live, peers) =
            open_world(&config, dialer.clone(), shared, bind).await?;
        let Ids { cluster_id, member_id, members: mut founders } = identified.ids.clone();
        let adopted = Adopted::read(&world.markers)?;
        let in_state = live.state.membership().1.nodes.clone();
        if in_state.is_empty() {
            founders.extend(adopted.members());
        }
        // The other members call before the state is served.
        let mut known = vec![(member_id, config.initial_advertise_peer_urls.clone())];
        known.extend(founders.clone().into_iter().chain(in_state));
        // If all members have moved, only the flags name the hosts in their new certificates.
        let is_named = |urls| config.initial_cluster.values().any(|it| it == urls);
        if is_named(&known[0].1)
            && known.iter().any(|(id, urls)| *id == member_id && !is_named(urls))
        {
            known.extend(kvd_core::member_id::founders(
                &config.initial_cluster,
                &config.initial_cluster_token,
            ));
        }
        let starting = lifecycle::open(identified, member_config(&config, founders), world, live)?;
        let side = Arc::clone(&starting.peer_side);
        let router = crate::peer::router(Arc::clone(&side));
        let router = router.merge(adopted.router(Arc::clone(&side), member_id));
        let members = peer_port::members(&config, encryption, side, dialer, cluster_id, meters);
        members.learn(known);
        let peers: Vec<_> = peers.into_iter().map(|port| port.only_for(members.screen())).collect();
        anyhow::Ok((peers, router, starting))
    };
    let (peers, router, starting) = match starting.await {
        Ok(ready) => ready,
        Err(error) => {
            let _nobody_waits = started.send(Err(error));
            return Ok(());
        }
    };
    let limits = ConnectionLimits::of_peers();
    let stop = Shutdown::new();
    for listener in peers {
        tokio::spawn(listen::serve(listener, router.clone(), stop.clone(), limits.clone()));
    }
    let node = starting.start(status).await.map_err(anyhow::Error::from);
    let failed = node.is_err();
    let _nobody_waits = started.send(node);
    if !failed {
        // This thread runs consensus until the process ends.
        std::future::pending::<()>().await;
    }
    stop.begin();
    Ok(())
}
