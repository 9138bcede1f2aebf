//! Has checkpoints made regularly, and follows them up: the applier frees its copies, and the log below is purged.
//!
//! The leader keeps log for a slow follower, or for one that receives a state, up to a third of the space that log and
//! growth have together (`Room::log_bytes_max`). Beyond that, the follower gets a newer state. A member that is low on
//! space keeps no log for others.

use std::sync::Arc;

use kvd_core::checkpoint::Meta;
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::log::RaftLog;
use kvd_storage::space::{Level, Room, SpaceWatch};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::apply::{Applier, ApplyError, Published};
use crate::handles::Handles;
use crate::limits::{
    CHECKPOINT_INTERVAL, LOG_RETAINED_BYTES, LOG_RETAINED_BYTES_MIN, LOG_RETAINED_FOR_BACKUP_BYTES,
    LOG_RETAINED_PERCENT,
};
use crate::raft::{Checkpoints, ConsensusError, Raft, SnapshotSender};

/// Why checkpoints cannot be made or followed up.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) enum PurgeError {
    Apply(#[from] ApplyError),
    Consensus(#[from] ConsensusError),
}

/// etcd's default for `--snapshot-catchup-entries`.
const ENTRIES_DEFAULT: u64 = 5000;

/// The least and the most bytes of a log of this length that stay for a peer that was away. Between them, the flag's number
/// of entries decides. Fewer than the default mean that the operator wants a short log, and more a long one.
fn retained(entries: u64, state_bytes: u64, log_bytes: u64, room: Room) -> (u64, u64) {
    let (bytes_max, share) =
        (room.log_bytes_max(log_bytes), state_bytes / 100 * LOG_RETAINED_PERCENT);
    let most =
        if entries > ENTRIES_DEFAULT { bytes_max } else { LOG_RETAINED_BYTES.min(bytes_max / 4) };
    let least = share.clamp(LOG_RETAINED_BYTES_MIN, LOG_RETAINED_BYTES).min(most);
    (if entries < ENTRIES_DEFAULT { 0 } else { least }, most)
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
    volume: Arc<SpaceWatch>,
    journaled: Option<watch::Sender<Index>>,
    /// Entries below the applied one that stay; etcd's `--snapshot-catchup-entries`.
    entries: u64,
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
            volume: Arc::clone(&handles.world.volume),
            journaled: handles.cluster.journaled.clone(),
            entries: handles.config.snapshot_catchup_entries,
        }
    }

    /// Has a changed state checkpointed regularly, however little changed. Reports durable checkpoints to openraft, and
    /// purges the log below them: openraft wants a snapshot before it purges, and the checkpoint serves as one.
    pub(super) async fn run(
        self,
        mut noted: watch::Receiver<()>,
        mut levels: watch::Receiver<Level>,
    ) -> Result<(), PurgeError> {
        let (mut done, mut due) = (Index(0), Instant::now() + CHECKPOINT_INTERVAL);
        let mut old = Index(0);
        loop {
            let changed = async {
                tokio::select! {
                    biased;
                    changed = noted.changed() => changed,
                    Ok(()) = levels.changed() => Ok(()),
                }
            };
            if let Ok(Ok(())) = timeout_at(due, changed).await {
                self.checkpoints.report();
                self.raft.report_checkpoint().await?;
                if let Some(upto) = self.upto(Index(0)) {
                    self.raft.purge(upto).await?;
                }
                continue;
            }
            if self.published.applied() > done
                && let Some(meta) = self.applier.checkpoint().await?
            {
                done = meta.applied.index;
            }
            if let Some(upto) =
                self.upto(old).filter(|upto| *upto <= old && *upto > self.raft.purged())
            {
                self.raft.purge(upto).await?;
            }
            (old, due) = (done, Instant::now() + CHECKPOINT_INTERVAL);
        }
    }

    /// The entry up to which the log may be purged now. Entries for peers that were away or are being sent a snapshot
    /// stay, and so do those that the backup lacks, as far as there is room for them. Of the entries up to `old`, only the
    /// least bytes stay, so that the log shrinks after a burst.
    fn upto(&self, old: Index) -> Option<Index> {
        let (log, view, room) = (&self.log, self.published.view(), self.volume.room());
        if active(Mutant::PurgeEarly) {
            log.purge(view.at());
        }
        if room.level < Level::Plenty {
            return self.checkpoints.last().map(|last| last.applied.index).filter(|it| it.0 > 0);
        }
        let (least, most) = retained(self.entries, view.stored_bytes(), log.bytes(), room);
        let by_entries = Index(view.at().index.0.saturating_sub(self.entries));
        let by_bytes = if least == 0 { by_entries } else { log.beyond_newest(least) };
        let mut upto = by_entries.min(by_bytes).max(log.beyond_newest(most));
        if self.entries == ENTRIES_DEFAULT {
            upto = upto.max(old.min(by_bytes));
        }
        upto = upto.min(self.checkpoints.purgeable()?.index);
        let bytes_max = room.log_bytes_max(log.bytes());
        // A peer that is being sent a snapshot needs the entries after it next. Without them, a slow transfer would be
        // followed by another one.
        if let Some(sent) = self.snapshots.oldest_on_its_way() {
            upto = upto.min(sent.max(log.beyond_newest(bytes_max)));
        }
        if let Some(journaled) = &self.journaled {
            let for_backup = log.beyond_newest(LOG_RETAINED_FOR_BACKUP_BYTES.min(bytes_max));
            upto = upto.min(for_backup.max(*journaled.borrow()));
        }
        (upto > Index(0)).then_some(upto)
    }
}

#[cfg(test)]
mod tests {
    use kvd_storage::space::{GRAIN_BYTES, Removal, Volume};

    use super::*;

    #[test]
    fn the_log_is_bounded_in_bytes_and_gives_way() {
        let mib = |entries, free_mib: u64| {
            let volume =
                Volume { free_bytes: free_mib << 20, own_bytes: 400 << 20, ..Volume::default() };
            let room = Room::assess(GRAIN_BYTES, volume, None, Removal::default(), Level::Plenty);
            let (least, most) = retained(entries, 0, 0, room);
            (least >> 20, most >> 20)
        };
        assert_eq!(mib(5000, 100_000), (16, 64));
        assert_eq!(mib(4999, 100_000), (0, 64));
        assert_eq!(mib(5001, 100_000), (16, 33_238));
        assert_eq!([mib(5000, 112), mib(5001, 30)], [(5, 5), (0, 0)]);
    }
}
