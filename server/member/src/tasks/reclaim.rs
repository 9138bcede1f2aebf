//! Frees disk space while the member serves, one part of the store at a time.
//!
//! ```text
//!   files of blocks   live small records -> new blocks, which checkpoints write; other live blocks -> a new file;
//!                     the old files are deleted
//!   head              sled's file: its sparse blocks are packed, and then it is copied
//! ```
//! A pause of at least the same length follows each step, so that the log gets the disk and clients get the processor
//! in between, unless space is short. The process may die at any moment: the last checkpoint is always complete. Every
//! member does this on its own.
//!
//! Parts are copied, because writing the state anew would need a View for the whole time, which blocks compaction.
//!
//! - A file is chosen if a fifth of it is dead; 1/32 suffices if space is short, and otherwise any
//!   dead byte if a client asks (`Defragment`). The head is copied if a quarter of it is garbage, or half without a
//!   compaction.
//! - A part is copied only if its live records fit. While space is short, they may take the critical bytes and the
//!   ballast too. Otherwise `Defragment` reports the lack of space, and the part stays in use.
//! - A part is deleted when no checkpoint names it and its last reader has ended. Files are deleted in steps of a few
//!   megabytes, each durable, because a large `discard` blocks the device.
//! - The thread has the lowest priority. Steps that need only a processor rest five times their length, because all
//!   members compact at the same time.
//! - `Defragment` first replaces each dictionary whose value was compacted away by the newest value that uses it, and
//!   compresses the affected blocks anew (`reclaim/secrets.rs`).

mod choice;
mod secrets;

use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::{CheckpointStore as _, StoreError};
use kvd_core::compression::Compressor;
use kvd_core::ids::Revision;
use kvd_core::view::{BlockUse, ReadError, Sparse};
use kvd_storage::sled_store::MirroredStore;
use kvd_storage::space::{Level, Room};
use kvd_storage::split_store::{Effort, Merged, SplitStore};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use self::choice::{Head, effort, fits};
use crate::apply::{Applier, Repack};
use crate::fence::Fence;
use crate::handles::Handles;
use crate::limits::{
    HISTORY_BYTES, HISTORY_REVISIONS_PER_KEY, RECLAIM_LOOK, RECLAIM_PAUSE, RECLAIM_RETRY,
};
use crate::raft::Checkpoints;
use crate::request::{Defragment, ReclaimError, Requests, Writer};
use crate::space::Space;
use crate::stores::turns::Turns;
use crate::stores::{Renewed, Stores};
use crate::threads::ReaderPool;

/// The live store, and its part in sled if it has one.
type Live = (Arc<SplitStore>, Option<Arc<MirroredStore>>);

/// The sizes of the live store's parts.
#[derive(Default)]
struct Sizes {
    bytes: u64,
    /// Bytes of dead records in files.
    dead_in_files: u64,
    head: Head,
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
    space: Arc<Space>,
    levels: watch::Receiver<Level>,
    fence: Fence,
    readers: ReaderPool,
    writer: Arc<Writer>,
    compressor: Arc<Compressor>,
    /// Threads that do the work, apart from those that serve reads.
    aside: ReaderPool,
    /// Ensures that only one new store is built at a time.
    turns: Turns,
    /// The generation of the state and its compaction mark, when dead records were last counted.
    counted: (u64, Option<Revision>),
    /// The head after its last copy, and the compaction whose garbage that left out.
    last_head: (Option<Head>, Option<Revision>),
    /// After a failed copy of the head, the time of the next attempt.
    not_before: Instant,
}

impl Reclaim {
    pub(super) fn new(
        handles: &Handles<'_>,
        requests: &Requests,
        aside: ReaderPool,
        turns: Turns,
    ) -> Self {
        Self {
            applier: handles.applier.clone(),
            checkpoints: handles.checkpoints.clone(),
            stores: Arc::clone(&handles.world.stores),
            space: Arc::clone(&handles.cluster.space),
            levels: handles.world.levels.clone(),
            fence: handles.availability.fence().clone(),
            readers: handles.readers.clone(),
            writer: Arc::clone(&requests.writer),
            compressor: Arc::clone(&requests.compression.compressor),
            aside,
            turns,
            counted: (0, None),
            last_head: (None, handles.applier.published().view().compacted()),
            not_before: Instant::now(),
        }
    }

    /// Frees disk space when enough can be freed, and whenever a client asks.
    pub(super) async fn run(
        mut self,
        mut asked: mpsc::Receiver<Defragment>,
        mut changes: watch::Receiver<()>,
    ) -> Result<(), ReclaimError> {
        let (published, mut rest) = (self.applier.published().clone(), Duration::ZERO);
        let (mut next, mut is_told) = (published.applied().next(), false);
        loop {
            let was_compacting = self.applier.pins().is_compacting();
            // Writes may wait for the garbage of the next compaction.
            let look = if self.room().is_short() { RECLAIM_LOOK / 20 } else { RECLAIM_LOOK };
            // Garbage may also appear without a sign, when an old reader ends. So the looks only become rare.
            let changed = async {
                sleep(look).await;
                tokio::select! {
                    biased;
                    _ = published.at_least(next) => Duration::ZERO,
                    Ok(()) = changes.changed() => Duration::ZERO,
                    () = sleep(rest) => if was_compacting { rest } else { 4 * rest + look },
                }
            };
            let mut askers = Vec::new();
            rest = tokio::select! {
                biased;
                Some(asker) = asked.recv() => { askers.push(asker); Duration::ZERO }
                Ok(()) = self.levels.changed() => Duration::ZERO,
                rest = changed => rest,
            };
            next = published.applied().next();
            // One run answers all clients that have asked by now.
            askers.extend(std::iter::from_fn(|| asked.try_recv().ok()));
            // During a compaction, a copy would include history that is about to be removed.
            let is_compacting = self.applier.pins().is_compacting();
            if self.fence.is_raised() || is_compacting && askers.is_empty() {
                continue;
            }
            let done = self.free(!askers.is_empty()).await;
            let is_stuck = matches!(done, Err(ReclaimError::NoSpace)) && self.room().is_short();
            if !std::mem::replace(&mut is_told, is_stuck) && is_stuck {
                tracing::warn!(
                    "the disk has no room to move live data: delete more keys, and compact"
                );
            }
            match &done {
                Err(ReclaimError::Fatal(_)) => return done,
                Err(reason) => tracing::debug!(%reason, "more disk space will be freed later"),
                Ok(()) => {}
            }
            for asker in askers {
                let _asker_gone = asker.send(done.clone());
            }
        }
    }

    /// Frees what is worth it, and tells the other parts of the member what it found.
    async fn free(&mut self, is_asked: bool) -> Result<(), ReclaimError> {
        if is_asked {
            self.await_sweep().await;
            self.replace_dictionaries().await?;
        }
        let mark = (self.checkpoints.generation(), self.applier.published().view().compacted());
        let is_swept = !self.applier.pins().is_compacting();
        let (began, before) = (Instant::now(), self.sizes().await?);
        if before.bytes > HISTORY_BYTES {
            self.uncache_history().await;
        }
        if self.counted != mark {
            // The store learns of dead records only from a checkpoint.
            if before.bytes > self.room().plan.negligible_bytes().min(before.head.taken) {
                self.checkpoints.of_now(&self.applier).await?;
            }
            self.counted = (mark.0, mark.1.filter(|_| is_swept));
        }
        let done = self.free_parts(is_asked).await;
        let after = self.sizes().await?;
        let needed = after.head.needed(self.last_head.0, self.room().plan);
        let garbage = after.dead_in_files + after.head.taken.saturating_sub(needed);
        let stored = self.applier.published().view().stored_bytes();
        let mut store = self.space.store();
        store.overhead_bytes = after.bytes.saturating_sub(garbage + stored);
        store.freed = Some(self.counted.1.unwrap_or_default());
        if done? {
            let (bytes_before, bytes_after, seconds) =
                (before.bytes, after.bytes, began.elapsed().as_secs());
            tracing::info!(
                bytes_before,
                bytes_after,
                bytes_alive = stored,
                seconds,
                "freed disk space"
            );
        }
        Ok(())
    }

    /// Waits until the last compaction has removed its records, unless a reader holds it up.
    async fn await_sweep(&self) {
        let pins = self.applier.pins();
        while pins.is_compacting() && pins.waited(Instant::now()) < RECLAIM_LOOK {
            sleep(RECLAIM_LOOK / 100).await;
        }
    }

    /// Returns whether garbage was freed. A part that has no room does not hold up the others: they may make it.
    async fn free_parts(&mut self, is_asked: bool) -> Result<bool, ReclaimError> {
        let lacks_head = self.stores.sled().is_some_and(|sled| sled.lacks_file());
        let files = self.merge_files(is_asked).await;
        if matches!(files, Err(ReclaimError::Fatal(_))) {
            return files;
        }
        Ok(self.renew_head(is_asked || lacks_head).await? | files?)
    }

    /// Merges files, until none is worth it. Returns whether blocks were packed for that.
    async fn merge_files(&self, is_asked: bool) -> Result<bool, ReclaimError> {
        if is_asked {
            // Otherwise they could take their dead records along into a new file.
            self.pack(|store, block| block.dead > 0 && !store.has_in_file(block.id)).await?;
        }
        let (files_below, mut has_packed) = (self.stores.live().next_number(), false);
        loop {
            self.delete_unnamed().await?;
            let effort = Effort { files_below, ..effort(self.room(), is_asked) };
            match self.step(move |(store, _)| store.merge(effort)).await? {
                Merged::Nothing => return Ok(has_packed),
                Merged::Staged => {
                    self.space.store().freed = None;
                    self.checkpoints.of_now(&self.applier).await?;
                    tracing::debug!("merged files of values");
                }
                Merged::Pack(files) => {
                    self.pack(move |store, block| store.needs_packing(block.id, &files)).await?;
                    has_packed = true;
                }
            }
        }
    }

    /// Copies the head if it has much garbage. Returns whether it did.
    async fn renew_head(&mut self, is_asked: bool) -> Result<bool, ReclaimError> {
        let (head, effort) = (self.sizes().await?.head, effort(self.room(), is_asked));
        let (last, freed) = self.last_head;
        let is_worth_it = head.is_worth_it(last, self.room().plan, self.counted.1 > freed);
        if !is_asked && (Instant::now() < self.not_before || !is_worth_it) {
            return Ok(false);
        }
        if !fits(head.alive, effort) {
            return Err(ReclaimError::NoSpace);
        }
        self.not_before = Instant::now() + RECLAIM_RETRY;
        self.pack(|store, block| block.is_sparse() && !store.has_in_file(block.id)).await?;
        self.copy_head().await?;
        self.delete_unnamed().await?;
        (self.last_head, self.not_before) =
            ((Some(self.sizes().await?.head), self.counted.1), Instant::now());
        Ok(true)
    }

    /// Packs the blocks that `is_wanted` picks into new ones, from the oldest to the newest, and makes a checkpoint.
    async fn pack(
        &self,
        is_wanted: impl Fn(&SplitStore, BlockUse) -> bool + Clone + Send + 'static,
    ) -> Result<(), ReclaimError> {
        self.space.store().freed = None;
        let (mut after, mut waits_since) = (None, None);
        loop {
            let generation = self.checkpoints.generation();
            let (began, view, stores) =
                (Instant::now(), self.applier.published().view(), Arc::clone(&self.stores));
            let is_wanted = is_wanted.clone();
            let read = self.aside.run(move || {
                let live = stores.live();
                view.sparse_after(after, &|block| is_wanted(&live, block))
            });
            let read = self.applier.beside_slow_read(read).await;
            let sparse = match read.ok_or(ReclaimError::Stopping)? {
                Err(ReadError::Damaged(_)) => {
                    self.applier.damage().wait(&mut waits_since).await?;
                    continue;
                }
                sparse => sparse.map_err(|error| fatal(error.into_fatal()))?,
            };
            waits_since = None;
            let Some(sparse) = sparse else { break };
            after = Some(Sparse::last(&sparse));
            // Larger steps than a checkpoint would delay writes.
            if self.applier.repack(generation, Repack::Sparse(sparse)).await? {
                self.checkpoints.of_now(&self.applier).await?;
            }
            self.pause(began).await;
            if self.room().freeing_bytes == 0 {
                return Err(ReclaimError::NoSpace);
            }
        }
        Ok(self.checkpoints.of_now(&self.applier).await?)
    }

    /// Copies the head as of the last checkpoint, step by step.
    async fn copy_head(&self) -> Result<(), ReclaimError> {
        let turn = self.turns.take_if_free().ok_or(ReclaimError::Snapshot)?;
        let stores = Arc::clone(&self.stores);
        let begun = self.aside.run(move || stores.renew(turn)).await;
        let mut renewal = begun.ok_or(ReclaimError::Stopping)?.map_err(refused)?;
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
                Renewed::Partly if self.turns.is_wanted() => ReclaimError::Snapshot,
                Renewed::Partly if self.room().freeing_bytes == 0 => ReclaimError::NoSpace,
                Renewed::Partly => {
                    self.pause(began).await;
                    continue;
                }
            };
            self.aside.run(move || renewal.give_up()).await;
            return Err(in_vain);
        }
    }

    /// Deletes the parts that no checkpoint names any more.
    async fn delete_unnamed(&self) -> Result<(), ReclaimError> {
        let delete = |(store, sled): Live| {
            Ok(store.delete_some()? || sled.map_or(Ok(false), |sled| sled.delete_one())?)
        };
        if self.step(delete).await? {
            while self.step(delete).await? {}
            let volume = Arc::clone(&self.space.volume);
            let _measured_again_soon = self.readers.run(move || volume.measure()).await;
        }
        Ok(())
    }

    /// Runs a step on the live store, and pauses unless its result is the default, which says that there was no work.
    async fn step<T: Default + PartialEq + Send + 'static>(
        &self,
        step: impl FnOnce(Live) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ReclaimError> {
        let (began, stores) = (Instant::now(), Arc::clone(&self.stores));
        let step = self.aside.run(move || {
            let store = stores.live();
            // The directory of a state that a snapshot has replaced may be gone.
            step((Arc::clone(&store), stores.sled())).or_else(|error| {
                if Arc::ptr_eq(&store, &stores.live()) { Err(error) } else { Ok(T::default()) }
            })
        });
        let result = step.await.ok_or(ReclaimError::Stopping)?.map_err(refused)?;
        if result != T::default() {
            self.pause(began).await;
        }
        Ok(result)
    }

    /// Pauses after a step that began at this time, unless clients may be waiting for the space.
    async fn pause(&self, began: Instant) {
        if !self.room().is_short() {
            sleep(RECLAIM_PAUSE * began.elapsed().max(Duration::from_millis(1))).await;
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

    fn room(&self) -> Room {
        self.space.volume.room()
    }

    async fn sizes(&self) -> Result<Sizes, ReclaimError> {
        let stores = Arc::clone(&self.stores);
        let measure = move || {
            let (store, sled) = (stores.live(), stores.sled());
            let (bytes, usage) = (store.size_bytes().unwrap_or(0), store.usage());
            let taken = sled.and_then(|sled| sled.size_bytes().ok());
            let taken = taken.unwrap_or(bytes.saturating_sub(usage.file_bytes));
            let head = Head { taken, alive: usage.inner_bytes };
            Sizes { bytes, dead_in_files: usage.dead_bytes, head }
        };
        self.readers.run(measure).await.ok_or(ReclaimError::Stopping)
    }
}

/// A step without room may be tried again.
fn refused(error: StoreError) -> ReclaimError {
    if matches!(error, StoreError::NoSpace) { ReclaimError::NoSpace } else { fatal(error) }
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
}
