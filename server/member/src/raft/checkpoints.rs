//! The last two durable checkpoints of this member, and ways to wait for the next.

use std::sync::Arc;

use kvd_core::checkpoint::Meta;
use kvd_core::ids::{Index, LogId, Revision};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::apply::{Applier, ApplyError};

/// A shared record of durable checkpoints; clones share it.
#[derive(Clone)]
pub(crate) struct Checkpoints {
    inner: Arc<SharedMarks>,
}

struct SharedMarks {
    marks: Mutex<Marks>,
    /// Applied entry of the last durable checkpoint.
    durable: watch::Sender<Option<LogId>>,
}

#[derive(Default)]
struct Marks {
    /// The number of the state that the marks belong to; the first is zero.
    generation: u64,
    last: Option<Meta>,
    previous: Option<LogId>,
    /// The checkpoint to return when openraft asks for a snapshot.
    reported: Option<Meta>,
}

impl Checkpoints {
    /// Starts from the checkpoint in the store. The log before it may go, since no earlier checkpoint needs it.
    pub(crate) fn new(last: Option<Meta>) -> Self {
        let applied = last.as_ref().map(|meta| meta.applied);
        let marks = Marks { generation: 0, last, previous: applied, reported: None };
        Self {
            inner: Arc::new(SharedMarks {
                marks: Mutex::new(marks),
                durable: watch::Sender::new(applied),
            }),
        }
    }

    /// The last durable checkpoint.
    pub(crate) fn last(&self) -> Option<Meta> {
        self.lock().last.clone()
    }

    /// The generation of the current state. A caller that reads it before it takes a View gets none newer than the
    /// View's.
    pub(crate) fn generation(&self) -> u64 {
        self.lock().generation
    }

    /// The entry up to which checkpoints let the log be purged: the last entry of the checkpoint before the last, so
    /// that the member can fall back to that one if the last is broken.
    pub(crate) fn purgeable(&self) -> Option<LogId> {
        self.lock().previous
    }

    /// Notes a durable checkpoint; returns whether it belongs to the current state. The applier must be told first:
    /// otherwise a task that this wakes finds the applier still busy with the last checkpoint, and waits for ever.
    pub(crate) fn became_durable(&self, generation: u64, meta: &Meta) -> bool {
        let mut marks = self.lock();
        if marks.generation != generation {
            // The store was replaced while the checkpoint was being written.
            return false;
        }
        let before = marks.last.as_ref().map_or(0, |last| last.sequence);
        assert!(meta.sequence > before, "checkpoint {} follows {before}", meta.sequence);
        marks.previous = marks.last.as_ref().map(|last| last.applied);
        marks.last = Some(meta.clone());
        drop(marks);
        self.inner.durable.send_replace(Some(meta.applied));
        true
    }

    /// To be called before openraft is told of the last durable checkpoint: the snapshot that it then asks for is that
    /// checkpoint, not a new one, because each new one would cause the next.
    pub(crate) fn report(&self) {
        let mut marks = self.lock();
        marks.reported = marks.last.clone();
    }

    /// Notes that a received state was installed: it is the last checkpoint, and there is none before it.
    pub(crate) fn installed(&self, generation: u64, meta: &Meta) {
        let mut marks = self.lock();
        assert!(generation > marks.generation, "each state has a generation of its own");
        *marks = Marks {
            generation,
            last: Some(meta.clone()),
            previous: Some(meta.applied),
            reported: None,
        };
        drop(marks);
        self.inner.durable.send_replace(Some(meta.applied));
    }

    /// The checkpoint that openraft is to be told of; returned once.
    pub(crate) fn take_reported(&self) -> Option<Meta> {
        self.lock().reported.take()
    }

    /// Requests checkpoints until one at this index or later is durable.
    pub(crate) async fn durable_at(
        &self,
        applier: &Applier,
        index: Index,
    ) -> Result<Meta, ApplyError> {
        let mut durable = self.inner.durable.subscribe();
        loop {
            // Marked as seen before the check, so that any later checkpoint ends the wait below.
            durable.borrow_and_update();
            if let Some(meta) = self.last().filter(|meta| meta.applied.index >= index) {
                return Ok(meta);
            }
            applier.checkpoint().await?;
            durable.changed().await.map_err(|_closed| ApplyError::Stopped)?;
        }
    }

    /// Makes a checkpoint of this moment, even if no entry was applied since the last one, and returns once it is
    /// durable.
    pub(crate) async fn of_now(&self, applier: &Applier) -> Result<(), ApplyError> {
        let mut durable = self.inner.durable.subscribe();
        let stopping = |_closed| ApplyError::Stopped;
        let generation = self.lock().generation;
        let cut = loop {
            durable.borrow_and_update();
            match applier.checkpoint().await? {
                Some(meta) => break meta,
                None => durable.changed().await.map_err(stopping)?,
            }
        };
        loop {
            durable.borrow_and_update();
            if self.lock().generation != generation {
                return Err(ApplyError::Replaced);
            }
            if self.last().is_some_and(|last| last.sequence >= cut.sequence) {
                return Ok(());
            }
            durable.changed().await.map_err(stopping)?;
        }
    }

    /// Returns once a compaction that was already applied here has durably removed everything it covers.
    pub(crate) async fn compacted_to(
        &self,
        applier: &Applier,
        revision: Revision,
    ) -> Result<(), ApplyError> {
        let meta = self.durable_at(applier, applier.published().applied()).await?;
        if meta.compacted < Some(revision) {
            return Err(ApplyError::NotCompacted(revision));
        }
        if !applier.pins().is_compacting() {
            return Ok(());
        }
        applier.pins().compacted().await;
        self.of_now(applier).await
    }

    fn lock(&self) -> MutexGuard<'_, Marks> {
        // A panic aborts the process; either way the content is whole.
        self.inner.marks.lock()
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::checkpoint::conformance;

    use super::*;

    #[test]
    fn a_replaced_states_checkpoint_counts_for_nothing() {
        let meta = |sequence| conformance::checkpoint(sequence).rows(0).build().meta;
        let checkpoints = Checkpoints::new(None);
        assert!(checkpoints.became_durable(0, &meta(1)));
        checkpoints.installed(1, &meta(3));
        assert!(!checkpoints.became_durable(0, &meta(2)), "written when it was replaced");
        assert_eq!(checkpoints.last(), Some(meta(3)));
        assert_eq!(checkpoints.purgeable(), Some(meta(3).applied));
        assert!(checkpoints.became_durable(1, &meta(4)));
        assert_eq!(checkpoints.purgeable(), Some(meta(3).applied), "the one before the last");
    }
}
