//! Operators' requests about this member's store: snapshots, defragmentation and physical compaction.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::Reader;
use super::backup::{Backup, Backups};
use super::state_reader::{StateReader, taking_time};
use crate::Caller;
use crate::apply::{Applier, ApplyError};
use crate::availability::Availability;
use crate::error::{RequestError, Unavailable};
use crate::handles::Handles;
use crate::raft::Checkpoints;

/// How long a snapshot waits for a leader to confirm which writes were acknowledged before it.
const BARRIER_LIMIT: Duration = Duration::from_secs(2);

/// Pause between two attempts to get that confirmation.
const BARRIER_PAUSE: Duration = Duration::from_millis(50);

/// The time in which the member's own backup must take a snapshot. An object store may be far slower than a client.
const OWN_LIMIT: Duration = Duration::from_secs(4 * 3600);

/// How long a stopping member waits for its last checkpoint. One of the usual size takes a fraction of that.
const LAST_CHECKPOINT_LIMIT: Duration = Duration::from_secs(3);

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
    /// A copy of the store would not fit.
    #[error("the disk has no room for a copy")]
    NoSpace,
    /// The copy came near the log's reserve.
    #[error("the disk runs low on space")]
    LowSpace,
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
    reader: Arc<Reader>,
    state_reader: StateReader,
    applier: Applier,
    checkpoints: Checkpoints,
    backups: Backups,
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
            reader,
            state_reader,
            applier: handles.applier.clone(),
            checkpoints: handles.checkpoints.clone(),
            backups: Backups::default(),
            defragments,
        }
    }

    /// This member's state as a file, with every write acknowledged before the call. Without a leader, the file has
    /// what this member has applied, because a snapshot may be needed most at such a time.
    pub async fn backup(&self, caller: &Caller) -> Result<Backup, RequestError> {
        self.availability.check(caller)?;
        self.begin_backup(taking_time).await
    }

    /// The same for the backups that this member writes itself.
    pub async fn own_backup(&self) -> Result<Backup, RequestError> {
        self.begin_backup(|bytes| taking_time(bytes).max(OWN_LIMIT)).await
    }

    async fn begin_backup(&self, limit: fn(u64) -> Duration) -> Result<Backup, RequestError> {
        let turn = self.backups.turn()?;
        let has_all = async {
            while self.reader.barrier().await.is_err() {
                tokio::time::sleep(BARRIER_PAUSE).await;
            }
        };
        let _as_it_is_here = tokio::time::timeout(BARRIER_LIMIT, has_all).await;
        let capture = self.applier.capture().await.map_err(|_stopping| Unavailable::Stopped)?;
        Ok(Backup::begin(capture, self.state_reader.clone(), turn, limit))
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
