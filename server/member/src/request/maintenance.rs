//! Operators' requests about this member's store: snapshots, defragmentation and physical compaction.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::Meta;
use kvd_core::ids::Revision;
use kvd_core::lineage::Lineage;
use kvd_core::outcome::Lost;
use kvd_core::snapshot::Capture;
use kvd_etcd_files::Plan;
use kvd_net::shutdown::Shutdown;
use kvd_storage::space::{Level, SpaceWatch};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::backup::{Backup, Part, Sending};
use super::backup_queue::{Harm, Queue};
use super::state_reader::StateReader;
use super::{Quota, Reader};
use crate::Caller;
use crate::apply::{Applier, ApplyError};
use crate::availability::Availability;
use crate::error::{RequestError, Unavailable};
use crate::handles::Handles;
use crate::limits::{QUOTA_WARNING_PERCENT, taking_time};
use crate::peer::pool::Peers;
use crate::raft::Checkpoints;
use crate::timing::{STANDSTILL, Timing};

/// The time after which a snapshot for the member's own backup is overdue. An object store may be far slower than a client.
const OWN_LIMIT: Duration = Duration::from_secs(4 * 3600);

/// How long a stopping member waits for its last checkpoint. One of the usual size takes a fraction of that.
const LAST_CHECKPOINT_LIMIT: Duration = Duration::from_secs(3);

/// The most damaged values in one answer, and the most lost ones.
const LISTED_MAX: usize = 1000;

/// Why no disk space was freed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReclaimError {
    /// The member does not take the request.
    #[error(transparent)]
    Refused(#[from] Unavailable),
    /// The member is stopping.
    #[error("the member is stopping")]
    Stopping,
    /// Sparse blocks could not be repacked.
    #[error(transparent)]
    Repack(#[from] ApplyError),
    /// Only one new store is built at a time, and a snapshot goes first.
    #[error("a snapshot is being received")]
    Snapshot,
    /// The live records of a part with garbage would not fit beside it.
    #[error("the disk has no room to move live data: delete more keys, and compact")]
    NoSpace,
    /// The copy did not catch up with the store.
    #[error("the disk has no room, or clients write too much")]
    Unfinished,
    /// The store cannot be read or written, so the member stops.
    #[error(transparent)]
    Fatal(Arc<dyn std::error::Error + Send + Sync>),
}

/// A client that waits until disk space was freed.
pub(crate) type Defragment = oneshot::Sender<Result<(), ReclaimError>>;

/// Serves requests about the store.
pub struct Maintenance {
    availability: Arc<Availability>,
    peers: Peers,
    reader: Arc<Reader>,
    state_reader: StateReader,
    applier: Applier,
    checkpoints: Checkpoints,
    backups: Queue,
    quota: Quota,
    volume: Arc<SpaceWatch>,
    shutdown: Shutdown,
    lineage: watch::Receiver<Lineage>,
    defragments: mpsc::Sender<Defragment>,
}

impl Maintenance {
    pub(super) fn new(
        handles: &Handles<'_>,
        reader: Arc<Reader>,
        state_reader: StateReader,
        defragments: mpsc::Sender<Defragment>,
    ) -> Self {
        Self {
            availability: Arc::clone(&handles.availability),
            peers: handles.cluster.peers.clone(),
            reader,
            state_reader,
            applier: handles.applier.clone(),
            checkpoints: handles.checkpoints.clone(),
            backups: Queue::new(),
            quota: Quota::new(handles),
            volume: Arc::clone(&handles.world.volume),
            shutdown: handles.world.shutdown.clone(),
            lineage: handles.cluster.lineage.subscribe(),
            defragments,
        }
    }

    /// This member's state as a file, with every write acknowledged before the call. Without a leader, the file has
    /// what this member has applied, because a snapshot may be needed most at such a time.
    ///
    /// The client waits for its turn within the stream, because some clients allow only seconds for opening it.
    pub fn backup(
        &self,
        caller: &Caller,
        skips_lost: bool,
    ) -> Result<mpsc::Receiver<Part>, RequestError> {
        self.availability.check(caller)?;
        self.availability.check_first_state()?;
        let turn = self.backups.enter()?;
        let (sending, parts) = self.sending(taking_time, Some(self.backups.clone()));
        let (reader, applier) = (Arc::clone(&self.reader), self.applier.clone());
        let (shutdown, timing) = (self.shutdown.clone(), self.peers.timing());
        let lineage = self.lineage.borrow().clone();
        tokio::spawn(async move {
            let turn = tokio::select! {
                biased;
                () = sending.abandoned() => return,
                turn = turn => turn,
                () = shutdown.begun() => return sending.fail(Unavailable::Stopped).await,
            };
            match capture(&reader, &applier, timing).await {
                Ok(capture) => {
                    let capture = if skips_lost { capture.without_lost() } else { capture };
                    let plan = Plan::new(capture.without_dictionaries()).with_lineage(&lineage);
                    sending.run(plan, Some(turn)).await;
                }
                Err(reason) => sending.fail(reason).await,
            }
        });
        Ok(parts)
    }

    /// The same for the backups that this member writes itself, one at a time. They do not wait behind clients.
    pub async fn own_backup(&self) -> Result<Backup, RequestError> {
        let capture = capture(&self.reader, &self.applier, self.peers.timing()).await?;
        let Meta { applied: at, revision, .. } = *capture.meta();
        let hash = capture.view().file_hash();
        let (sending, parts) = self.sending(|bytes| taking_time(bytes).max(OWN_LIMIT), None);
        tokio::spawn(sending.run(Plan::new(capture).with_lineage(&self.lineage.borrow()), None));
        Ok(Backup { at, revision, hash, parts })
    }

    /// The values that are damaged here without a known copy, and those that are lost. With `gives_up`, it first has the
    /// former declared lost, without waiting for silent members.
    pub async fn damage(&self, gives_up: bool, lost_from: Revision) -> [Vec<Lost>; 2] {
        let damage = self.applier.damage();
        if gives_up {
            let missing = damage.findings().missing.clone();
            damage.findings().given_up = missing;
        }
        damage.next_round().await;
        let missing = damage.findings().missing.iter().take(LISTED_MAX).cloned().collect();
        [missing, self.applier.published().view().lost(lost_from, LISTED_MAX)]
    }

    /// Prepares a transfer that takes a turn of this queue, if any.
    fn sending(
        &self,
        limit: fn(u64) -> Duration,
        queue: Option<Queue>,
    ) -> (Sending, mpsc::Receiver<Part>) {
        let (applier, quota) = (self.applier.clone(), self.quota.clone());
        let volume = Arc::clone(&self.volume);
        Sending::new(self.state_reader.clone(), limit, move || {
            let is_nearly_full = volume.room().level < Level::Plenty
                || quota.is_used(&applier.published().view(), QUOTA_WARNING_PERCENT);
            Harm {
                has_waiters: queue.as_ref().is_some_and(Queue::has_waiters),
                lacks_space: is_nearly_full && !applier.pins().waited(Instant::now()).is_zero(),
            }
        })
    }

    /// Frees the disk space that the state does not need, and returns when that is done. Reads and writes continue
    /// meanwhile.
    pub async fn defragment(&self, caller: &Caller) -> Result<(), ReclaimError> {
        self.availability.check(caller)?;
        let (done, answer) = oneshot::channel();
        self.defragments.send(done).await.map_err(|_closed| ReclaimError::Stopping)?;
        answer.await.map_err(|_closed| ReclaimError::Stopping)?
    }

    /// Waits until the last compaction has removed its history from the disk, however long that takes.
    pub async fn wait_compacted(&self, caller: &Caller) -> Result<(), RequestError> {
        self.availability.check(caller)?;
        let Some(revision) = self.applier.published().view().compacted() else { return Ok(()) };
        let mut ready = self.availability.readiness();
        let done = tokio::select! {
            done = self.checkpoints.compacted_to(&self.applier, revision) => done.is_ok(),
            _ = ready.wait_for(|ready| !ready) => false,
        };
        if done { Ok(()) } else { Err(Unavailable::Stopped.into()) }
    }

    /// Makes a last checkpoint, so that the next start has little to replay. If it fails or takes too long, nothing is
    /// lost.
    pub(crate) async fn last_checkpoint(&self) {
        let last = self.checkpoints.durable_at(&self.applier, self.applier.published().applied());
        match tokio::time::timeout(LAST_CHECKPOINT_LIMIT, last).await {
            Ok(Ok(meta)) => tracing::info!(index = %meta.applied.index, "checkpoint made"),
            Ok(Err(reason)) => tracing::info!(%reason, "the final checkpoint failed"),
            Err(_elapsed) => tracing::info!("the final checkpoint timed out"),
        }
    }

    /// Testing only: this member applies its next plain put with this value instead of the proposed one. From then on
    /// its state differs from the others', but its checksums are valid, so only the comparison of states can detect it.
    /// If the member dies before its next checkpoint, it replays the put with the proposed value, and its state is
    /// right again.
    #[cfg(any(test, feature = "testing"))]
    pub fn forge_next_put(&self, value: bytes::Bytes) {
        self.applier.forge_next_put(value);
    }
}

/// The state with every acknowledged write, or as this member has it if no leader confirms that in time.
async fn capture(
    reader: &Reader,
    applier: &Applier,
    timing: Timing,
) -> Result<Capture, Unavailable> {
    let has_all = async {
        while reader.barrier().await.is_err() {
            tokio::time::sleep(timing.retry()).await;
        }
    };
    // A leader that has just failed is replaced by then, and one that was merely paused is back.
    let limit = STANDSTILL.max(timing.silence()) + STANDSTILL.max(timing.handover());
    let _as_it_is_here = tokio::time::timeout(limit, has_all).await;
    applier.capture().await.map_err(|_stopping| Unavailable::Stopped)
}
