//! Has checkpoints made regularly, and follows them up: the applier frees its copies, and the log below is purged.

use std::sync::Arc;

use kvd_core::checkpoint::Meta;
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::log::RaftLog;
use kvd_storage::space::Level;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::apply::{Applier, ApplyError, Published};
use crate::config::FreeBytes;
use crate::handles::Handles;
use crate::limits::{
    CHECKPOINT_INTERVAL, LOG_RETAINED_BYTES, LOG_RETAINED_BYTES_MIN, LOG_RETAINED_FOR_BACKUP_BYTES,
    LOG_RETAINED_PERCENT, log_bytes_max,
};
use crate::raft::{Checkpoints, ConsensusError, Raft, SnapshotSender};

/// Why checkpoints cannot be made or followed up.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) enum PurgeError {
    Apply(#[from] ApplyError),
    Consensus(#[from] ConsensusError),
}

/// How long the log is kept for slow peers.
#[derive(Clone, Copy, Debug)]
struct Retention {
    /// Entries below the applied one that always stay; etcd's `--snapshot-catchup-entries`.
    entries: u64,
    /// Bytes that always stay, however many entries that is; zero if a short log was configured.
    bytes: u64,
}

impl Retention {
    /// Retention for this many entries. Fewer than etcd's default mean that the operator wants a short log.
    fn of_entries(entries: u64) -> Self {
        let default_entries = 5000;
        let bytes = if entries < default_entries { 0 } else { LOG_RETAINED_BYTES };
        Self { entries, bytes }
    }
}

/// Tells the applier which checkpoints became durable, so that it frees what it kept for them; then it tells `noted`.
/// The applier may block openraft until it knows of a checkpoint, so this task never waits for openraft.
pub(super) async fn note_durable(
    applier: Applier,
    checkpoints: Checkpoints,
    mut durable: mpsc::Receiver<(u64, Meta)>,
    noted: watch::Sender<()>,
) -> Result<(), ApplyError> {
    while let Some((generation, meta)) = durable.recv().await {
        applier.durable(generation, meta.clone()).await?;
        if checkpoints.became_durable(generation, &meta) {
            noted.send_replace(());
        }
    }
    Ok(())
}

/// Purges the log.
pub(super) struct Purge {
    applier: Applier,
    raft: Raft,
    published: Published,
    log: RaftLog,
    checkpoints: Checkpoints,
    snapshots: SnapshotSender,
    space: watch::Receiver<Level>,
    free_bytes: FreeBytes,
    journaled: watch::Receiver<Index>,
    retention: Retention,
}

impl Purge {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            applier: handles.applier.clone(),
            raft: handles.cluster.raft.clone(),
            published: handles.cluster.published.clone(),
            log: handles.log.clone(),
            checkpoints: handles.checkpoints.clone(),
            snapshots: handles.snapshots.clone(),
            space: handles.world.space.clone(),
            free_bytes: Arc::clone(&handles.world.free_bytes),
            journaled: handles.journaled.subscribe(),
            retention: Retention::of_entries(handles.config.snapshot_catchup_entries),
        }
    }

    /// Has a changed state checkpointed regularly, however little changed. Reports durable checkpoints to openraft, and
    /// purges the log below them: openraft wants a snapshot before it purges, and the checkpoint serves as one.
    pub(super) async fn run(self, mut noted: watch::Receiver<()>) -> Result<(), PurgeError> {
        let (mut done, mut due) = (Index(0), Instant::now() + CHECKPOINT_INTERVAL);
        loop {
            if let Ok(Ok(())) = timeout_at(due, noted.changed()).await {
                self.checkpoints.report();
                self.raft.report_checkpoint().await?;
                if let Some(upto) = self.upto() {
                    self.raft.purge(upto).await?;
                }
                continue;
            }
            if self.published.applied() > done
                && let Some(meta) = self.applier.checkpoint().await?
            {
                done = meta.applied.index;
            }
            due = Instant::now() + CHECKPOINT_INTERVAL;
        }
    }

    /// The entry up to which the log may be purged now. Everything after the checkpoint before the last stays, because a
    /// start needs it if the last checkpoint is broken. Entries and bytes for peers that were away or are being sent a
    /// snapshot stay too, and so do the entries that the backup lacks.
    fn upto(&self) -> Option<Index> {
        let Self { log, retention, .. } = self;
        if active(Mutant::PurgeEarly) {
            log.purge(self.published.view().at());
        }
        let previous = self.checkpoints.purgeable()?.index;
        let by_entries = self.published.applied().0.saturating_sub(retention.entries);
        let by_bytes = match retention.bytes {
            0 => previous,
            bytes => {
                let share = self.published.view().stored_bytes() / 100 * LOG_RETAINED_PERCENT;
                log.beyond_newest(bytes.min(share.max(LOG_RETAINED_BYTES_MIN)))
            }
        };
        let mut upto = previous.min(Index(by_entries)).min(by_bytes);
        // A peer that is being sent a snapshot needs the entries after it next. Without them, a slow transfer would be
        // followed by another one.
        if let Some(sent) = self.snapshots.oldest_on_its_way() {
            let limit = log_bytes_max(log.bytes(), (self.free_bytes)());
            upto = upto.min(sent.max(log.beyond_newest(limit)));
        }
        if *self.space.borrow() == Level::Plenty {
            let limit = log.beyond_newest(LOG_RETAINED_FOR_BACKUP_BYTES);
            upto = upto.min(limit.max(*self.journaled.borrow()));
        }
        (upto > Index(0)).then_some(upto)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_for_a_follower_may_take_a_quarter_of_the_free_space() {
        assert_eq!(log_bytes_max(0, 100 << 30), 25 << 30);
        assert_eq!(
            log_bytes_max(20 << 30, 80 << 30),
            25 << 30,
            "its own growth does not lower the limit"
        );
        assert_eq!(log_bytes_max(0, 0), 1 << 30);
    }

    #[test]
    fn only_fewer_entries_than_the_default_shorten_the_log() {
        assert_eq!(Retention::of_entries(5000).bytes, LOG_RETAINED_BYTES);
        assert_eq!(Retention::of_entries(4999).bytes, 0);
    }
}
