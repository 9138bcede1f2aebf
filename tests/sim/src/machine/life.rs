//! The software on a machine: a member, from its data directory to serving, until it stops or its host is crashed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use kvd::credentials::Credentials;
use kvd::service;
use kvd_config::{AuthConfig, Url};
use kvd_core::ids::{ClusterId, Incarnation, MemberId};
use kvd_core::members::Rules;
use kvd_core::state::{Options as StateOptions, State as StoredState};
use kvd_member::config::{MemberConfig, NodeLimits, World};
use kvd_member::fatal::{FatalSignal, Restart};
use kvd_member::lifecycle::{self, Identified, Ids, InitialCluster, Misfit, Refusal, StartError};
use kvd_member::node::Node;
use kvd_member::stores::LiveState;
use kvd_member::threads::Threads;
use kvd_member::{Dialer, Timing};
use kvd_net::listen::{self, ConnectionLimits, Endpoint, Guard, Port};
use kvd_net::shutdown::Shutdown;
use kvd_storage::datadir::DataDir;
use kvd_storage::fs::Disk;
use kvd_storage::space::{Level, SpaceWatch};
use kvd_telemetry::metrics::{Meters, Metrics, TlsMeters};
use kvd_telemetry::traces::Traces;
use kvd_tls::{Acceptor, Connector};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use super::{CLIENT_PORT, DATA_DIR, Machine, MachineState, Stop, id, now};
use crate::encryption;
use crate::net::{NAMES, SimNet, certified};

const PEER_PORT: u16 = 2380;

pub(super) const CLUSTER: ClusterId = ClusterId(7);

/// The smallest size in the plan for a device: small, so that many segments are started and recycled.
const GRAIN_BYTES: u64 = 32 << 10;

/// How often a member checks the free space of its device.
const SPACE_POLL: Duration = Duration::from_millis(100);

impl Machine {
    pub(super) async fn serve(&self) -> Stop {
        let fatal = FatalSignal::new();
        let shutdown = Shutdown::new();
        let mut asked = self.state().asked_to_stop.subscribe();
        let served = async {
            let node = match Box::pin(self.start(&fatal, &shutdown)).await {
                Ok(node) => node,
                Err(reason) => return Stop::Refused(reason),
            };
            self.state().node = Arc::downgrade(&node);
            let mut stop = Stop::Asked;
            let backups = self.state().backups.map(|write| write(Arc::clone(&node)));
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(backups) => unreachable!("nothing stops the backups"),
                () = node.removed() => stop = Stop::Removed,
                // The sender lives as long as the machine.
                _asked = asked.wait_for(|asked| *asked) => {}
                () = node.fence().rebuild_asked() => {
                    self.state().wants_rebuild = true;
                    // The nemesis restarts it.
                    std::future::pending::<()>().await;
                }
            }
            node.drain().await;
            shutdown.begin();
            node.stop().await;
            stop
        };
        tokio::select! {
            biased;
            reason = fatal.raised() => match reason.is::<Restart>() {
                true => Stop::Again,
                false => Stop::Fatal(reason.to_string()),
            },
            stop = served => stop,
        }
    }

    /// Applies the clock's faults.
    pub(super) async fn keep_time(self) {
        loop {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let ahead = self.state().clock.take_ahead();
            if !ahead.is_zero() {
                self.gained.add(ahead);
                tokio::time::advance(ahead).await;
            }
        }
    }

    async fn start(&self, fatal: &FatalSignal, shutdown: &Shutdown) -> Result<Arc<Node>, String> {
        let text = |error: &dyn std::error::Error| error.to_string();
        let dialer = self.dialer();
        let (identified, data_dir) = self.identify(&dialer).await.map_err(|e| text(&e))?;
        let config = self.config(identified.ids.members.clone());
        let (acceptor, _) = self.both_ends();
        let guard = Guard::new(Endpoint::Peer, acceptor, false, TlsMeters::default());
        let bind = async |net: SimNet, urls: Vec<String>| {
            let url = Url::parse(&urls[0]).map_err(|e| text(&e))?;
            Port::bind(&net, &url, &guard).await.map_err(|e| text(&e))
        };
        let peers = bind(
            SimNet { gate: self.gate.clone(), ..SimNet::default() },
            self.peer_url(self.index),
        )
        .await?;
        let clients = bind(SimNet::default(), url(self.index, CLIENT_PORT)).await?;
        let (world, seed) = self.world(&data_dir, dialer, fatal, shutdown).map_err(|e| text(&e))?;
        let state = StoredState::open(world.stores.live(), StateOptions::DEFAULT);
        let state = state.map_err(|e| text(&e))?;
        let live = LiveState { state, broken: self.state().broken.clone() };
        let starting = lifecycle::open(identified, config, world, live).map_err(|e| text(&e))?;
        self.state().log = starting.opened_log();
        let router = kvd::peer::router(Arc::clone(&starting.peer_side));
        let limits = ConnectionLimits::of_peers();
        tokio::spawn(listen::serve(peers, router, shutdown.clone(), limits));
        let node = starting.start(watch::Sender::default()).await.map_err(|e| text(&e))?;
        let metrics = Arc::new(Metrics::new(
            NAMES[self.index],
            "3.6.0",
            None,
            &Meters::default(),
            false,
            Duration::from_secs(3600),
        ));
        let auth = AuthConfig { trusts_common_names: true, ..AuthConfig::default() };
        let credentials = Credentials::new(Arc::clone(&node), &auth);
        let credentials = Arc::new(credentials.map_err(|error| error.to_string())?);
        let services = service::services(
            Arc::clone(&node),
            metrics,
            credentials,
            service::Records::default(),
            shutdown.clone(),
            seed,
            |grpc| grpc,
        );
        let services = listen::Services::new(move |request| services.answer(certified(request)));
        let ping = Duration::from_secs(5);
        let limits = ConnectionLimits::new(u32::MAX, Some(ping), ping);
        tokio::spawn(listen::serve(clients, services, shutdown.clone(), limits));
        self.state().broken = None;
        Ok(node)
    }

    /// Encrypts connections with other members, in runs that do so.
    fn both_ends(&self) -> (Option<Arc<Acceptor>>, Option<Arc<Connector>>) {
        self.flags.encrypted.then(encryption::both_ends).unzip()
    }

    fn dialer(&self) -> Dialer {
        let net =
            SimNet { look_up: Duration::from_millis(self.flags.look_up_ms), ..SimNet::default() };
        let timing = Timing::new(self.flags.heartbeat_ms, self.flags.election_ms);
        Dialer::new(Arc::new(net), self.both_ends().1, timing)
    }

    /// Its `--initial-…` flags. Ids follow from the index instead of a hash, so that logs are easy to read.
    fn initial_cluster(&self, dialer: Dialer) -> InitialCluster {
        let indexes = 0..self.flags.members.max(self.index + 1);
        let members = indexes.clone().map(|index| (id(index), self.peer_url(index))).collect();
        InitialCluster {
            dialer,
            named: indexes.map(|index| (NAMES[index].to_owned(), self.peer_url(index))).collect(),
            own_urls: self.peer_url(self.index),
            founder: Ids { cluster_id: CLUSTER, member_id: id(self.index), members },
            verify: Box::new(|| Ok(())),
        }
    }

    /// Locks the data directory, and settles the member's ids.
    async fn identify(&self, dialer: &Dialer) -> Result<(Identified, DataDir), StartError> {
        let flags = lifecycle::Flags {
            joins: self.index >= self.flags.members,
            force_new_cluster: self.state().goes_on_alone,
            described: CLUSTER,
            ..lifecycle::Flags::default()
        };
        let initial = self.initial_cluster(dialer.clone());
        let incarnation = Incarnation(self.state().incarnation);
        let disk = Arc::new(self.state().disk.clone());
        let mut data_dir = DataDir::open(disk, DATA_DIR.as_ref())?;
        loop {
            match lifecycle::identify(
                flags,
                &initial,
                &mut data_dir,
                None,
                GRAIN_BYTES,
                incarnation,
            )
            .await
            {
                // A supervisor restarts it until it was added, and reaches a member.
                Err(StartError::Refused(Refusal::Misfit(
                    Misfit::NotAdded(_) | Misfit::NoResponse,
                ))) => {}
                identified => return Ok((identified?, data_dir)),
            }
        }
    }

    fn config(&self, founders: BTreeMap<MemberId, Vec<String>>) -> MemberConfig {
        let writes_backups = self.state().backups.is_some();
        MemberConfig {
            name: NAMES[self.index].to_owned(),
            founders,
            topology: None,
            avoids_leadership: false,
            writes_backups,
            peer_urls: self.peer_url(self.index),
            client_urls: url(self.index, CLIENT_PORT),
            limits: NodeLimits {
                request_bytes_max: 3 << 19,
                answer_bytes_max: None,
                txn_ops_max: 128,
                quota_bytes: 0,
                clears_alarm: true,
                election_ms: self.flags.election_ms,
                heartbeat_ms: self.flags.heartbeat_ms,
                watch_progress_interval: Duration::from_millis(self.flags.progress_ms),
                state_sample_entries: self.flags.sample_entries,
                state_compare_interval: Duration::from_millis(self.flags.compare_ms),
                ends_watches: true,
                // In some clusters one member does not. The others convert its plain values, and as the leader it
                // removes dictionaries that are in use.
                compresses: self.index > 0 || self.flags.snapshot_count.is_multiple_of(2),
                compression_poll: Duration::from_secs(1),
            },
            rules: Rules { strict: true, learners_max: 1 },
            snapshot_count: self.flags.snapshot_count,
            snapshot_catchup_entries: self.flags.snapshot_count / 4,
            auto_compaction: None,
        }
    }

    fn world(
        &self,
        data_dir: &DataDir,
        dialer: Dialer,
        fatal: &FatalSignal,
        shutdown: &Shutdown,
    ) -> std::io::Result<(World, u64)> {
        let mut state = self.state();
        state.lives += 1;
        let seed = state.rng.random();
        let mut random = StdRng::seed_from_u64(seed);
        let (slow, stalled) = (Arc::clone(&self.state), Arc::clone(&self.state));
        let disk = Arc::clone(data_dir.disk());
        let ((volume, levels), paused) = (watch_space(&disk)?, self.clone());
        let world = World {
            clients: tokio::runtime::Handle::current(),
            traces: Traces::default(),
            meters: Meters::default(),
            threads: Threads::Simulated,
            dialer,
            disk,
            wal: data_dir.wal().to_owned(),
            sync_delay: Arc::new(move || sync_delay(&slow)),
            checkpoint_delay: Arc::new(move || checkpoint_delay(&stalled)),
            pause: Arc::new(move || paused.state().paused_until.saturating_sub(now())),
            time_of_day: now,
            markers: data_dir.markers(),
            stores: Arc::new(state.stores.clone()),
            memory: kvd_member::memory::Memory::ample(),
            volume,
            levels,
            random: Arc::new(Mutex::new(move || random.random())),
            fatal: fatal.clone(),
            shutdown: shutdown.clone(),
        };
        Ok((world, seed))
    }
}

/// Checks the free space of the device periodically, like a server.
fn watch_space(disk: &Arc<dyn Disk>) -> std::io::Result<(Arc<SpaceWatch>, watch::Receiver<Level>)> {
    let space = Arc::new(SpaceWatch::new(GRAIN_BYTES, Arc::clone(disk), "ballast".into(), None)?);
    space.make_room_for_start()?;
    let (levels, receiver) = watch::channel(Level::Plenty);
    let polled = Arc::clone(&space);
    tokio::spawn(async move {
        loop {
            let _as_before = polled.measure();
            let level = polled.room().level;
            if levels.send_if_modified(|before| std::mem::replace(before, level) != level) {
                tracing::info!(?level, "room on the device");
            }
            tokio::time::sleep(SPACE_POLL).await;
        }
    });
    Ok((space, receiver))
}

fn url(index: usize, port: u16) -> Vec<String> {
    vec![format!("http://{}:{port}", NAMES[index])]
}

pub(super) fn peer_url(index: usize, encrypted: bool) -> Vec<String> {
    let scheme = if encrypted { "https" } else { "http" };
    vec![format!("{scheme}://{}:{PEER_PORT}", NAMES[index])]
}

fn sync_delay(state: &Mutex<MachineState>) -> Duration {
    let mut state = state.lock();
    let most = state.sync_ms;
    Duration::from_millis(state.rng.random_range(0..=most))
        + state.added_delay(state.log_stalls_until)
}

fn checkpoint_delay(state: &Mutex<MachineState>) -> Duration {
    let state = state.lock();
    state.added_delay(state.checkpoints_stall_until)
}
