//! Takes over the data directory of an etcd that ran here before (`--adopt-etcd-data`), or that `etcdutl` has restored.
//!
//! The members of the old cluster choose one log. Its member converts it to the new cluster's first state, and the
//! others fetch that state when they start. So a cluster has one first state, and keeps etcd's ids.
//!
//! ```text
//!   1 read    ids, last entry, members, and every set of voters that may be in force (etcd-files/data_dir/member)
//!   2 stand   the voter with the newest log of a quorum converts it to the first state, beside etcd's files
//!   3 back    a member with an older log moves etcd's files away, notes its vote, and only then reports it
//!   4 found   with a quorum of backers, the candidate puts its state in the place of etcd's files, and starts
//!   5 join    all others begin a log after the first state, and fetch a state like a member with a broken checkpoint
//! ```
//!
//! `agreement.rs` decides, and shows that there is one winner; `election.rs` executes.
//!
//! - etcd cannot continue the log of a backer or of the winner, and these are a quorum. So etcd commits nothing after
//!   the decision.
//! - Running members report the decision to latecomers. A latecomer refuses it if its own log has committed entries
//!   beyond the chosen one.
//! - Directories from `etcdutl` have equal logs, and take part only together with those of the same snapshot.

mod agreement;
mod directory;
mod election;
mod empty;
mod reports;

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use kvd_config::Config;
use kvd_core::ids::MemberId;
use kvd_etcd_files::{EtcdMember, Seat, SnapshotFile};
use kvd_member::lifecycle::{self, Flags, Takeover};
use kvd_member::peer_side::PeerSide;
use kvd_net::encryption::Encryption;
use kvd_net::listen;
use kvd_storage::datadir::{Adoption, DataDirError, ETCD_BACKUP, MarkerFiles};
use kvd_telemetry::metrics::TlsMeters;
use tokio::sync::watch;
use tokio::time::Instant;

use self::agreement::{Decision, Report, Stage};
use self::directory::{Directory, Joined, parse_note};
use self::election::{Election, urls_of_others};
use super::ports::bind_peers;

/// Interval between two rounds of questions to the other members.
const POLL: Duration = Duration::from_millis(200);

/// Interval of the warnings of a member that keeps waiting for the same reason.
const WARNING_INTERVAL: Duration = Duration::from_secs(15);

/// The next step of the takeover; `None` if there is nothing to take over.
pub(super) fn next_step(config: &Config) -> anyhow::Result<Option<Takeover>> {
    Ok(lifecycle::takeover(Flags::of(config), Directory::of(config).markers().read()?))
}

/// Executes a takeover that begins with this step, and returns once the member can start from its data directory.
/// `status` says what the member does meanwhile.
pub(super) async fn adopt(
    first: Takeover,
    config: &Config,
    encryption: &Encryption,
    meters: &TlsMeters,
    status: watch::Sender<String>,
) -> anyhow::Result<()> {
    let directory = Directory::of(config);
    let dialer = super::ports::dialer(config, encryption);
    let mut progress = Progress { status, since: Instant::now() };
    let mut ports = bind_peers(config, encryption, meters).await?;
    if let Takeover::AwaitOthers = first {
        empty::wait(config, &dialer, &mut ports, &mut progress).await;
        return Ok(());
    }
    let adopted = async {
        let _lock = directory.lock()?;
        // Each step is planned under the lock, because another process may have made some before.
        loop {
            let (report, file) = match next_step(config)? {
                None | Some(Takeover::AwaitOthers) => return anyhow::Ok(()),
                Some(Takeover::CompleteMove) => {
                    directory.complete_move()?;
                    continue;
                }
                Some(Takeover::BeginLog(cluster)) => {
                    complete(config, parse_note(&cluster)?).await?;
                    continue;
                }
                Some(Takeover::ResumeElection(report)) => (parse_note(&report)?, None),
                Some(Takeover::Elect { takes_used_data }) => {
                    progress.works("reading etcd's data");
                    let (file, etcd) = read_etcd(config, takes_used_data).await?;
                    (Report { etcd, stage: Stage::Waits }, Some(file))
                }
            };
            // The flags add no voter, but they can lead to members that this log lacks, or to a copy of this directory.
            let urls = urls_of_others(&report.etcd, report.etcd.id).chain(urls_in_flags(config));
            let urls = urls.collect();
            let seats = report.etcd.members.values().cloned().collect();
            let (report, shown) = watch::channel(alone_if_meant(config, report));
            let is_forced = config.force_new_cluster;
            let election =
                Election { directory: directory.clone(), report, file, seats, urls, is_forced };
            tokio::select! {
                ended = election.run(&dialer, &mut progress) => ended?,
                never = listen::serve_meanwhile(&mut ports, reports::while_adopting(shown)) => match never {},
            }
        }
    };
    adopted.await.with_context(|| format!("taking over {}", config.data_dir.display()))?;
    progress.status.send_replace("starting with etcd's data".to_owned());
    Ok(())
}

/// How a member came by its data, if that was etcd's.
pub(super) struct Adopted(Option<Joined>);

impl Adopted {
    pub(super) fn read(markers: &MarkerFiles) -> anyhow::Result<Self> {
        Ok(Self(match markers.read()?.adoption {
            Some(Adoption::Joined(cluster)) => Some(parse_note(&cluster)?),
            _ => None,
        }))
    }

    /// The members when this one joined. It fetches its first state from them, because its flags may name none.
    pub(super) fn members(&self) -> impl Iterator<Item = (MemberId, Vec<String>)> {
        let members = self.0.iter().flat_map(|joined| &joined.members);
        members.map(|(id, urls)| (MemberId(*id), urls.clone()))
    }

    /// The route of the peer port that latecomers ask.
    pub(super) fn router(&self, side: Arc<PeerSide>, id: MemberId) -> Router {
        reports::while_running(side, id, self.0.as_ref().map(|joined| joined.decision))
    }
}

async fn read_etcd(
    config: &Config,
    takes_used_data: bool,
) -> anyhow::Result<(SnapshotFile<File>, EtcdMember)> {
    let directory = Directory::of(config);
    let root = config.data_dir.clone();
    blocking(move || {
        let (file, etcd) = directory.read_etcd()?;
        if etcd.snapshot.is_none() && !takes_used_data {
            return Err(DataDirError::Etcd { root }.into());
        }
        file.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        directory.make_room(etcd.snapshot.is_some())?;
        tracing::info!(
            member = %MemberId(etcd.id), members = etcd.members.len(), last_entry = %etcd.last,
            "found etcd's data"
        );
        Ok((file, etcd))
    })
    .await
}

/// A member that goes on alone, or was alone before, is reached at the URLs in its flags: it may have moved. Talos
/// names none after a restore, and the default would cut the member off from those that join.
fn alone_if_meant(config: &Config, mut report: Report) -> Report {
    let etcd = &mut report.etcd;
    let was_alone = etcd.members.keys().eq([&etcd.id]) && etcd.voters.len() == 1;
    if was_alone || config.force_new_cluster {
        let kept = etcd.members.get(&etcd.id).filter(|_| !config.names_peer_urls);
        let peer_urls =
            kept.map_or(&config.initial_advertise_peer_urls, |it| &it.peer_urls).clone();
        let seat = Seat { id: etcd.id, peer_urls, ..Seat::default() };
        etcd.members = BTreeMap::from([(etcd.id, seat)]);
    }
    report
}

async fn complete(config: &Config, joined: Joined) -> anyhow::Result<()> {
    let directory = Directory::of(config);
    let Decision { winner, last, .. } = joined.decision;
    blocking(move || directory.complete(&joined)).await?;
    tracing::info!(
        from = %MemberId(winner), last_entry = %last, old = %config.data_dir.join(ETCD_BACKUP).display(),
        "took over etcd's data; the old files can be deleted once you are sure to stay"
    );
    Ok(())
}

/// The peer URLs of the other members in `--initial-cluster`.
fn urls_in_flags(config: &Config) -> impl Iterator<Item = String> {
    let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
    let urls = others.flat_map(|(_, urls)| urls.clone());
    urls.filter(|url| !config.initial_advertise_peer_urls.contains(url))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Tells the operator what the member does, in the log and in its status.
struct Progress {
    status: watch::Sender<String>,
    /// When the last line was logged.
    since: Instant,
}

impl Progress {
    fn works(&self, work: &str) {
        tracing::info!("{work}");
        self.status.send_replace(work.to_owned());
    }

    /// `absent` says why each of the other members does not count.
    fn waits(&mut self, reason: String, absent: &[String]) {
        if *self.status.borrow() != reason {
            tracing::info!(reason, absent = absent.join("; "), "waiting to take over etcd's data");
            self.status.send_replace(reason);
        } else if self.since.elapsed() >= WARNING_INTERVAL {
            tracing::warn!(
                reason,
                absent = absent.join("; "),
                "still waiting to take over etcd's data"
            );
        } else {
            return;
        }
        self.since = Instant::now();
    }
}
