//! Opens a member's data directory, and connects the member to the real disk, network and clock.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail};
use kvd_config::Config;
use kvd_core::ids::{Incarnation, MemberId};
use kvd_core::members::Rules;
use kvd_member::Dialer;
use kvd_member::config::{MemberConfig, NodeLimits, World};
use kvd_member::fatal::FatalSignal;
use kvd_member::lifecycle::{Flags, Identified, InitialCluster, check_releases, identify};
use kvd_member::limits::{COMPRESSION_POLL, STATE_COMPARE_INTERVAL, STATE_SAMPLE_ENTRIES};
use kvd_member::memory::Memory;
use kvd_member::stores::LiveState;
use kvd_member::stores::sled::SledStores;
use kvd_member::threads::Threads;
use kvd_net::listen::Port;
use kvd_net::shutdown::Shutdown;
use kvd_storage::datadir::{DataDir, DataDirError};
use kvd_storage::fs::{Disk, RealDisk};
use kvd_storage::space::{GRAIN_BYTES, Level, Room, SpaceWatch};
use kvd_telemetry::metrics::Meters;
use kvd_telemetry::traces::Traces;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::random_number;
use crate::incidents::Incidents;

/// Interval between attempts to lock a data directory that another process holds.
const LOCK_POLL: Duration = Duration::from_millis(100);

/// Interval between checks of the free disk space. Health checks must fail within a second of a full disk.
const SPACE_POLL: Duration = Duration::from_millis(250);

/// Bytes for growth from which these checks are four times as rare: few disks write as much in a second.
const AMPLE_BYTES: u64 = 2 << 30;

/// The parts that a member shares with the rest of the process.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) meters: Meters,
    pub(super) traces: Traces,
    /// The runtime that serves clients.
    pub(super) clients: Handle,
    pub(super) memory: Memory,
    pub(super) incidents: Arc<Incidents>,
    pub(super) fatal: FatalSignal,
    pub(super) shutdown: Shutdown,
}

/// Opens everything that a member needs: its ids, its environment, its state, and the ports for other members.
pub(super) async fn open_world(
    config: &Config,
    dialer: Dialer,
    shared: Shared,
    bind_peers: impl AsyncFn() -> anyhow::Result<Vec<Port>>,
) -> anyhow::Result<(Identified, World, LiveState, Vec<Port>)> {
    // A port in use is reported before anything is changed.
    drop(bind_peers().await?);
    let Shared { meters, traces, clients, memory, incidents, fatal, shutdown } = shared;
    if let Some(earlier) = data_of_earlier_image(config) {
        let earlier = earlier.display();
        bail!(
            "{earlier} has this member's data, but the working directory is another one now: start with \
             --data-dir={earlier}"
        );
    }
    make_private(&config.data_dir)
        .with_context(|| format!("cannot create data directory {}", config.data_dir.display()))?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(&config.data_dir));
    let initial = InitialCluster::of(config.clone(), dialer.clone());
    if let Some(owner) = DataDir::owner_before_upgrade(&*disk, &config.data_dir) {
        check_releases(&initial, owner, meters.peers.clone()).await?;
    }
    let mut data_dir = open_once_free(&disk, &config.data_dir).await?;
    if let Some(kept) = data_dir.set_foreign_database_aside()? {
        tracing::warn!(
            ?kept,
            "member/snap/db has none of this member's data, and is set aside: use `snapshot save` for a backup, and \
             `snapshot restore` to restore one"
        );
    }
    let log = config.wal_dir.as_ref().map(std::path::absolute).transpose()?;
    let incarnation = Incarnation(random_number()?.max(1));
    let identified = identify(
        Flags::of(config),
        &initial,
        &mut data_dir,
        log.as_deref(),
        GRAIN_BYTES,
        incarnation,
    )
    .await?;
    // Not earlier: to settle its ids, a member may ask all members, itself included. Ports that accept these calls and
    // do not respond yet would keep members that start together waiting for each other.
    let peers = bind_peers().await?;
    let markers = data_dir.markers();
    let wal = data_dir.wal().to_owned();
    let wal_disk = config.wal_dir.is_some().then(|| Arc::new(RealDisk::new(&wal)) as Arc<dyn Disk>);
    let free_bytes = meters.disk_free_bytes.clone();
    let folders = Folders { data: config.data_dir.clone(), log: config.wal_dir.clone() };
    let volume =
        SpaceWatch::new(GRAIN_BYTES, Arc::clone(&disk), "member/ballast".into(), wal_disk)?;
    if let Err(error) = volume.make_room_for_start() {
        tracing::warn!(%error, "the reserve file could not be deleted to free disk space");
    }
    let volume = Arc::new(volume);
    let missing = data_dir.state().filter(|state| !state.exists()).map(|_| "it is missing");
    // On a thread, because reading a large state takes seconds.
    let (watch, limit, counted) = (Arc::clone(&volume), memory.clone(), meters.clone());
    let opened =
        tokio::task::spawn_blocking(move || SledStores::open(data_dir, watch, &limit, &counted));
    let (stores, live) = opened.await??;
    incidents.open(&config.data_dir, identified.ids.member_id, live.broken.as_deref().or(missing));
    // Not earlier, or the reserve file could take the room that opening needs.
    let levels = watch_space(folders, Arc::clone(&volume), free_bytes, shutdown.clone());
    let world = World {
        threads: Threads::Os,
        clients,
        dialer,
        disk,
        wal,
        sync_delay: Arc::new(|| Duration::ZERO),
        checkpoint_delay: Arc::new(|| Duration::ZERO),
        pause: Arc::new(|| Duration::ZERO),
        time_of_day: || UNIX_EPOCH.elapsed().unwrap_or_default(),
        markers,
        stores: Arc::new(stores),
        memory,
        volume,
        levels,
        random: Arc::new(Mutex::new(rand::random::<u64>)),
        meters,
        traces,
        fatal,
        shutdown,
    };
    Ok((identified, world, live, peers))
}

/// The data that a container with a default or relative `--data-dir` would leave behind. The images of earlier releases
/// ran `kvd` in `/var/lib/kvd`; the image now runs `etcd` in `/var/lib/etcd`.
fn data_of_earlier_image(config: &Config) -> Option<PathBuf> {
    let here = std::env::current_dir().ok().filter(|here| here.ends_with("var/lib/etcd"))?;
    let is_default = config.data_dir == Path::new(&format!("{}.etcd", config.name));
    let renamed = is_default.then(|| config.data_dir.with_extension("kvd"));
    let has_member = |data_dir: &PathBuf| data_dir.join("member").exists();
    let mut earlier = [config.data_dir.clone()]
        .into_iter()
        .chain(renamed)
        .map(|own| here.with_file_name("kvd").join(own));
    earlier.find(has_member).filter(|_| !has_member(&config.data_dir))
}

/// Creates a directory that only this user can read. An existing one keeps its mode, because the operator may have
/// chosen it.
fn make_private(folder: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let mode = std::fs::metadata(folder)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let mode = format!("{mode:o}");
        tracing::warn!(directory = %folder.display(), mode, "other users may read the data directory; chmod 700 prevents that");
    }
    Ok(())
}

/// Opens a data directory as soon as no other process holds it. After a restart, the old process may still be ending.
async fn open_once_free(disk: &Arc<dyn Disk>, root: &Path) -> anyhow::Result<DataDir> {
    let mut was_told = false;
    loop {
        match DataDir::open(Arc::clone(disk), root) {
            Err(held @ DataDirError::Locked { .. }) => {
                if !std::mem::replace(&mut was_told, true) {
                    tracing::warn!("waiting: {held}");
                }
                tokio::time::sleep(LOCK_POLL).await;
            }
            opened => return Ok(opened?),
        }
    }
}

/// The settings of a member that starts with these members.
pub(super) fn member_config(
    config: &Config,
    founders: BTreeMap<MemberId, Vec<String>>,
) -> MemberConfig {
    MemberConfig {
        name: config.name.clone(),
        founders,
        peer_urls: config.initial_advertise_peer_urls.clone(),
        client_urls: config.advertise_client_urls.clone(),
        topology: config.topology,
        avoids_leadership: config.avoids_leadership,
        writes_backups: config.backup.is_some(),
        limits: NodeLimits {
            request_bytes_max: config.request_bytes_max,
            answer_bytes_max: config.response_bytes_max,
            txn_ops_max: config.txn_ops_max,
            quota_bytes: config.quota_bytes,
            clears_alarm: config.clears_alarm,
            compresses: config.compresses,
            compression_poll: COMPRESSION_POLL,
            election_ms: config.election_ms,
            heartbeat_ms: config.heartbeat_ms,
            watch_progress_interval: config.watch_progress_interval,
            state_sample_entries: STATE_SAMPLE_ENTRIES,
            state_compare_interval: STATE_COMPARE_INTERVAL,
            ends_watches: config.ends_watches,
        },
        rules: Rules { strict: config.strict_reconfig_check, learners_max: config.learners_max },
        snapshot_count: config.snapshot_count,
        snapshot_catchup_entries: config.snapshot_catchup_entries,
        auto_compaction: config.auto_compaction,
    }
}

/// Checks the free disk space regularly, on a thread, because writing the reserve file takes time.
fn watch_space(
    folders: Folders,
    volume: Arc<SpaceWatch>,
    free_bytes: Gauge,
    shutdown: Shutdown,
) -> watch::Receiver<Level> {
    let (levels, receiver) = watch::channel(Level::Plenty);
    tokio::spawn(async move {
        while !shutdown.is_begun() {
            let looking = Arc::clone(&volume);
            let _as_before = tokio::task::spawn_blocking(move || looking.measure()).await;
            let room = volume.room();
            free_bytes.set(i64::try_from(room.free_bytes).unwrap_or(i64::MAX));
            if levels.send_if_modified(|level| std::mem::replace(level, room.level) != room.level) {
                folders.tell(room);
            }
            tokio::time::sleep(SPACE_POLL * if room.growth_bytes() < AMPLE_BYTES { 1 } else { 4 })
                .await;
        }
    });
    receiver
}

/// The data directory and the log directory, which may be on different devices.
struct Folders {
    data: PathBuf,
    /// `None` if the log is in the data directory.
    log: Option<PathBuf>,
}

impl Folders {
    /// Logs how much space is free, and the consequences.
    fn tell(&self, room: Room) {
        let directory =
            self.log.as_ref().filter(|_| room.is_of_log).unwrap_or(&self.data).display();
        let (Room { free_bytes, low_bytes, .. }, critical_bytes) =
            (room, room.plan.critical_bytes());
        let cause = room.shortage.map(tracing::field::display);
        match room.level {
            Level::Plenty => {
                tracing::info!(%directory, free_bytes, "the disk has enough free space again")
            }
            Level::Low => tracing::warn!(
                %directory, free_bytes, low_bytes, cause,
                "the disk is nearly full: writes that add data are refused unless a quorum of other members has room"
            ),
            Level::Critical => tracing::error!(
                %directory, free_bytes, critical_bytes, cause,
                "the disk is full: this member accepts no entries until there is free space"
            ),
        }
    }
}
