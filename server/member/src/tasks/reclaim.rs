//! Frees disk space while the member serves. Files of large values are merged and deleted one by one. sled never shrinks
//! by itself, so it is copied when a compaction leaves a quarter of it as garbage, or when half of it is.
//!
//! ```text
//!   sled takes much more space than its live data, or a client asks
//!     1 pack   repack sparse blocks, a few at a time; checkpoints write them
//!     2 renew  copy the store into a new one, which becomes the live one
//! ```
//! A pause of at least the same length follows each step, so that the log gets the disk and clients get the processor
//! in between. The process may die at any moment: the live store is always complete, and the next start deletes the
//! other one. Every member does this on its own.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::{CheckpointStore as _, StoreError};
use kvd_core::view::Sparse;
use kvd_storage::space::Level;
use kvd_storage::split_store::SplitStore;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use crate::apply::{Applier, Repack};
use crate::fence::Fence;
use crate::handles::Handles;
use crate::limits::{
    HISTORY_BYTES, HISTORY_REVISIONS_PER_KEY, RECLAIM_COMPACTED_PERCENT, RECLAIM_LOOK,
    RECLAIM_PAUSE, RECLAIM_RATIO_PERCENT, RECLAIM_RETRY, RECLAIM_SPARE_BYTES, RECLAIM_WORTH_BYTES,
};
use crate::raft::Checkpoints;
use crate::request::{Defragment, ReclaimError};
use crate::stores::turns::{Turn, Turns};
use crate::stores::{Renewed, Stores};
use crate::threads::ReaderPool;

/// Size of a state's part in sled, in bytes: the space it takes on disk, and its live data.
#[derive(Clone, Copy, Debug)]
struct Size {
    taken: u64,
    alive: u64,
}

impl Size {
    /// Whether enough can be freed: the state takes much more than its live data, and much more than the same amount of
    /// data took after the last rewrite. The second condition is needed because small records take more space than
    /// large ones.
    fn is_worth_it(self, last: Option<Self>, was_compacted: bool) -> bool {
        let percent = if was_compacted { RECLAIM_COMPACTED_PERCENT } else { RECLAIM_RATIO_PERCENT };
        let much =
            |usual: u64| self.taken > RECLAIM_WORTH_BYTES + usual.saturating_mul(percent) / 100;
        let then = last.map_or(0, |last| {
            // A nearly empty state says nothing about the space for each byte.
            if last.alive < RECLAIM_WORTH_BYTES {
                return last.taken;
            }
            let taken = u128::from(last.taken) * u128::from(self.alive);
            u64::try_from(taken / u128::from(last.alive.max(1))).unwrap_or(u64::MAX)
        });
        much(self.alive.max(then))
    }
}

/// Whether most of a state is older revisions of its keys, which are rarely read.
fn is_mostly_history(records: u64, keys: u64) -> bool {
    records / HISTORY_REVISIONS_PER_KEY > keys
}

/// Frees disk space.
pub(super) struct Reclaim {
    applier: Applier,
    checkpoints: Checkpoints,
    stores: Arc<dyn Stores>,
    space: watch::Receiver<Level>,
    fence: Fence,
    readers: ReaderPool,
    /// Threads that do the work, apart from those that serve reads.
    aside: ReaderPool,
    /// Ensures that only one new store is built at a time.
    turns: Turns,
}

impl Reclaim {
    pub(super) fn new(handles: &Handles<'_>, aside: ReaderPool, turns: Turns) -> Self {
        Self {
            applier: handles.applier.clone(),
            checkpoints: handles.checkpoints.clone(),
            stores: Arc::clone(&handles.world.stores),
            space: handles.world.space.clone(),
            fence: handles.availability.fence().clone(),
            readers: handles.readers.clone(),
            aside,
            turns,
        }
    }

    /// Frees disk space when enough can be freed, and whenever a client asks.
    pub(super) async fn run(
        self,
        mut asked: mpsc::Receiver<Defragment>,
        mut changes: watch::Receiver<()>,
    ) -> Result<(), ReclaimError> {
        let (mut last, mut compacted) = (None, None);
        // The compaction whose garbage the last copy left out.
        let mut freed = self.applier.published().view().compacted();
        let mut not_before = Instant::now();
        let (published, mut rest) = (self.applier.published(), Duration::ZERO);
        loop {
            let (next, was_compacting) =
                (published.applied().next(), self.applier.pins().is_compacting());
            // Garbage may also appear without a sign, when an old reader ends. So the looks only become rare.
            let changed = async {
                sleep(RECLAIM_LOOK).await;
                tokio::select! {
                    biased;
                    _ = published.at_least(next) => Duration::ZERO,
                    Ok(()) = changes.changed() => Duration::ZERO,
                    () = sleep(rest) => if was_compacting { rest } else { 4 * rest + RECLAIM_LOOK },
                }
            };
            let mut askers = Vec::new();
            rest = tokio::select! {
                biased;
                Some(asker) = asked.recv() => { askers.push(asker); Duration::ZERO }
                rest = changed => rest,
            };
            if !self.applier.pins().is_compacting() && !self.fence.is_raised() {
                let mark = self.applier.published().view().compacted();
                match self.merge_files(std::mem::replace(&mut compacted, mark) != mark).await {
                    Ok(()) => {}
                    Err(error @ ReclaimError::Fatal(_)) => return Err(error),
                    Err(reason) => tracing::debug!(%reason, "files of values will be merged later"),
                }
            }
            let before = self.size().await;
            if before.taken > HISTORY_BYTES {
                self.uncache_history().await;
            }
            // During a compaction, the copy would include history that is about to be removed.
            let is_due = Instant::now() >= not_before
                && before.is_worth_it(last, compacted > freed)
                && !self.applier.pins().is_compacting();
            if askers.is_empty() && !is_due || self.fence.is_raised() {
                continue;
            }
            // One run answers all clients that have asked by now.
            askers.extend(std::iter::from_fn(|| asked.try_recv().ok()));
            let began = Instant::now();
            let done = self.pack_and_renew().await;
            let after = self.size().await;
            match &done {
                Ok(()) => {
                    (last, freed) = (Some(after), compacted);
                    tracing::info!(
                        bytes_before = before.taken,
                        bytes_after = after.taken,
                        bytes_alive = after.alive,
                        seconds = began.elapsed().as_secs(),
                        "freed disk space"
                    );
                }
                Err(ReclaimError::Fatal(_)) => return done,
                Err(reason) => {
                    not_before = Instant::now() + RECLAIM_RETRY;
                    tracing::info!(%reason, "no disk space was freed; the member will try again later");
                }
            }
            for asker in askers {
                let _asker_gone = asker.send(done.clone());
            }
        }
    }

    async fn pack_and_renew(&self) -> Result<(), ReclaimError> {
        self.pack().await?;
        self.merge_files(false).await?;
        let turn = self.turns.take_if_free().ok_or(ReclaimError::Snapshot)?;
        self.renew(turn).await
    }

    /// Merges and deletes files of values, until none is worth it.
    async fn merge_files(&self, was_compacted: bool) -> Result<(), ReclaimError> {
        let stores = Arc::clone(&self.stores);
        let has_files = move || stores.live().usage().file_bytes > 0;
        // The store learns of the last dead blocks only from a checkpoint.
        if was_compacted && self.readers.run(has_files).await == Some(true) {
            self.checkpoints.of_now(&self.applier).await?;
        }
        loop {
            while self.step(SplitStore::delete_some).await? {}
            if !self.step(SplitStore::merge).await? {
                return Ok(());
            }
            self.checkpoints.of_now(&self.applier).await?;
            tracing::debug!("merged files of values");
        }
    }

    /// Runs a step on the live store, and pauses if it says that there was work.
    async fn step(
        &self,
        step: fn(&SplitStore) -> Result<bool, StoreError>,
    ) -> Result<bool, ReclaimError> {
        let (began, stores) = (Instant::now(), Arc::clone(&self.stores));
        let step = self.aside.run(move || {
            let store = stores.live();
            // The directory of a state that a snapshot has replaced may be gone.
            step(&store).or_else(|error| {
                if Arc::ptr_eq(&store, &stores.live()) { Err(error) } else { Ok(false) }
            })
        });
        let has_worked = match step.await.ok_or(ReclaimError::Stopping)? {
            Err(StoreError::NoSpace) => return Err(ReclaimError::NoSpace),
            other => other.map_err(fatal)?,
        };
        if has_worked {
            sleep(RECLAIM_PAUSE * began.elapsed()).await;
        }
        Ok(has_worked)
    }

    /// Repacks sparse blocks, from the oldest to the newest.
    async fn pack(&self) -> Result<(), ReclaimError> {
        let mut after = None;
        loop {
            let generation = self.checkpoints.generation();
            let view = self.applier.published().view();
            let began = Instant::now();
            let read = self.aside.run(move || view.sparse_after(after));
            let read = self.applier.beside_slow_read(read).await;
            let sparse =
                read.ok_or(ReclaimError::Stopping)?.map_err(|error| fatal(error.into_fatal()))?;
            let Some(sparse) = sparse else { break };
            after = Some(Sparse::last(&sparse));
            // Larger steps than a checkpoint would delay writes.
            if self.applier.repack(generation, Repack::Sparse(sparse)).await? {
                self.checkpoints.of_now(&self.applier).await?;
            }
            sleep(began.elapsed()).await;
        }
        // The next step copies the last checkpoint, so there must be one.
        Ok(self.checkpoints.of_now(&self.applier).await?)
    }

    /// Copies the store into a new one, step by step.
    async fn renew(&self, turn: Turn) -> Result<(), ReclaimError> {
        let level_before = *self.space.borrow();
        let spare = if level_before == Level::Plenty { RECLAIM_SPARE_BYTES } else { 0 };
        let alive = self.size().await.alive;
        let stores = Arc::clone(&self.stores);
        let begun = self.aside.run(move || stores.renew(alive + alive / 2 + spare, turn)).await;
        let mut renewal = match begun.ok_or(ReclaimError::Stopping)? {
            Err(StoreError::NoSpace) => return Err(ReclaimError::NoSpace),
            other => other.map_err(fatal)?,
        };
        loop {
            let began = Instant::now();
            let step = move || {
                let renewed = renewal.step();
                (renewal, renewed)
            };
            let (back, renewed) = self.aside.run(step).await.ok_or(ReclaimError::Stopping)?;
            renewal = back;
            let in_vain = match renewed.map_err(fatal)? {
                Renewed::Entirely => return Ok(()),
                Renewed::Vain => ReclaimError::Unfinished,
                Renewed::Unlinked(error) => {
                    tracing::warn!(%error, "cannot create hard links to the files of values");
                    ReclaimError::Unlinked(Arc::new(error))
                }
                Renewed::Partly if self.turns.is_wanted() => ReclaimError::Snapshot,
                Renewed::Partly if *self.space.borrow() < level_before => ReclaimError::LowSpace,
                Renewed::Partly => {
                    let pause = RECLAIM_PAUSE * began.elapsed().max(Duration::from_millis(1));
                    sleep(pause).await;
                    continue;
                }
            };
            self.aside.run(move || renewal.give_up()).await;
            return Err(in_vain);
        }
    }

    /// Tells the system to drop a state that is mostly history from its page cache. Otherwise a compaction would free that
    /// memory all at once: a virtual machine that returns gigabytes to its host blocks the disk meanwhile, and the log with
    /// it.
    async fn uncache_history(&self) {
        let view = self.applier.published().view();
        let count = move || is_mostly_history(view.records(), view.count());
        // This must not run on the `aside` threads: counting holds a lock that writes wait for, and those threads get
        // little processor time, so they could hold it for long.
        if self.readers.run(count).await == Some(true) {
            let store = self.stores.live();
            self.aside.run(move || store.expect_no_reads()).await;
        }
    }

    async fn size(&self) -> Size {
        let stores = Arc::clone(&self.stores);
        let measure = move || {
            let store = stores.live();
            (store.inner_bytes().unwrap_or(0), store.usage().live_bytes)
        };
        let (taken, in_files) = self.readers.run(measure).await.unwrap_or_default();
        Size {
            taken,
            alive: self.applier.published().view().stored_bytes().saturating_sub(in_files),
        }
    }
}

pub(super) fn fatal(error: impl std::error::Error + Send + Sync + 'static) -> ReclaimError {
    ReclaimError::Fatal(Arc::new(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_many_revisions_of_few_keys() {
        assert!(is_mostly_history(2_000_000, 200_000));
        assert!(!is_mostly_history(800_000, 200_000) && !is_mostly_history(0, 0));
    }

    #[test]
    fn what_cannot_be_had_smaller_is_left_as_it_is() {
        let size = |taken: u64, alive: u64| Size { taken: taken << 20, alive: alive << 20 };
        assert!(size(2000, 200).is_worth_it(None, false));
        assert!(!size(30, 0).is_worth_it(None, false), "a new store takes some room too");
        assert!(!size(300, 200).is_worth_it(None, false));
        // Small records take twice the space of their bytes.
        let last = Some(size(500, 200));
        assert!(
            !size(500, 200).is_worth_it(last, false) && !size(1000, 400).is_worth_it(last, false)
        );
        assert!(size(1100, 200).is_worth_it(last, false));
        assert!(size(1000, 200).is_worth_it(Some(size(1, 0)), false));
        assert!(!size(100, 0).is_worth_it(Some(size(100, 0)), false), "the rows of leases stay");
    }

    #[test]
    fn a_compaction_frees_a_quarter() {
        let size = |taken: u64| Size { taken: taken << 20, alive: 1000 << 20 };
        assert!(size(1400).is_worth_it(None, true) && !size(1300).is_worth_it(None, true));
        assert!(!size(1400).is_worth_it(Some(size(1400)), true), "the last copy was no smaller");
    }
}
