//! Frees disk space while the member serves, one part of the store at a time.
//!
//! ```text
//!   files of values   live blocks -> a new file; the old ones are deleted
//!   shards            live records -> new blocks, which checkpoints write to the newest shard; the old one is deleted
//!   head              its blocks move to shards likewise, or are packed in place; then the rest is copied
//! ```
//! A pause of at least the same length follows each step, so that the log gets the disk and clients get the processor
//! in between, unless space is short. The process may die at any moment: the last checkpoint is always complete. Every
//! member does this on its own.
//!
//! Parts are copied, because writing the state anew would need a View for the whole time, which blocks compaction.
//!
//! - A file of values or a shard is chosen if a fifth of it is dead; 1/32 suffices if space is short, and otherwise any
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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::{CheckpointStore as _, StoreError};
use kvd_core::compression::Compressor;
use kvd_core::ids::Revision;
use kvd_core::view::{BlockUse, ReadError, Sparse};
use kvd_storage::sled_store::{Part, ShardUse, ShardedStore};
use kvd_storage::space::{Level, Room};
use kvd_storage::split_store::{Effort, SplitStore};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use self::choice::{Head, effort, fits, sparse_shards};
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
type Live = (Arc<SplitStore>, Option<Arc<ShardedStore>>);

/// The sizes of the live store's parts.
#[derive(Default)]
struct Sizes {
    bytes: u64,
    /// Bytes of dead blocks in files of values.
    dead_in_files: u64,
    shards: Vec<ShardUse>,
    head: Head,
    head_blocks: u64,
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
    /// For each shard, the bytes of dead records in its live blocks at that time.
    dead_bytes: BTreeMap<u64, u64>,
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
            dead_bytes: BTreeMap::new(),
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
            self.dead_bytes.clear();
            if before.bytes > before.head.taken {
                self.count_dead().await?;
            }
            self.counted = (mark.0, mark.1.filter(|_| is_swept));
        }
        let done = self.free_parts(is_asked).await;
        let after = self.sizes().await?;
        let needed = after.head.needed(self.last_head.0, self.room().plan);
        let in_shards: u64 = after.shards.iter().map(|it| it.bytes - it.live_bytes).sum();
        let garbage = after.dead_in_files + in_shards + after.head.taken.saturating_sub(needed);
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

    /// Returns whether a part in sled was freed. A part that has no room does not hold up the others: they may make it.
    async fn free_parts(&mut self, is_asked: bool) -> Result<bool, ReclaimError> {
        let unless_fatal = |done: Result<bool, ReclaimError>| match done {
            Err(error @ ReclaimError::Fatal(_)) => Err(error),
            done => Ok(done),
        };
        let lacks_head = self.stores.sled().is_some_and(|sled| sled.lacks_head());
        let files = unless_fatal(self.merge_files(is_asked).await.map(|()| false))?;
        let shards = unless_fatal(self.empty_shards(is_asked).await)?;
        Ok(self.renew_head(is_asked || lacks_head).await? | shards? | files?)
    }

    /// Counts the dead records in shards. The store learns of dead blocks only from a checkpoint, and of dead records not
    /// at all.
    async fn count_dead(&mut self) -> Result<(), ReclaimError> {
        self.checkpoints.of_now(&self.applier).await?;
        let view = self.applier.published().view();
        let Some(sled) = self.stores.sled() else { return Ok(()) };
        let count = move || {
            let mut dead_bytes = BTreeMap::new();
            view.each_block(&mut |BlockUse { id, records, dead }| {
                if dead > 0
                    && let (Part::Shard(number), bytes) = sled.part_of(id)
                {
                    *dead_bytes.entry(number).or_default() +=
                        bytes * u64::from(dead) / u64::from(records);
                }
            });
            dead_bytes
        };
        self.dead_bytes = self.readers.run(count).await.ok_or(ReclaimError::Stopping)?;
        Ok(())
    }

    /// Merges files of values, until none is worth it.
    async fn merge_files(&self, is_asked: bool) -> Result<(), ReclaimError> {
        loop {
            self.delete_unnamed().await?;
            let effort = effort(self.room(), is_asked);
            if !self.step(move |(store, _)| store.merge(effort)).await? {
                return Ok(());
            }
            self.space.store().freed = None;
            self.checkpoints.of_now(&self.applier).await?;
            tracing::debug!("merged files of values");
        }
    }

    /// Empties shards, until none is worth it. Returns whether there was one.
    async fn empty_shards(&self, is_asked: bool) -> Result<bool, ReclaimError> {
        let mut emptied = Vec::new();
        loop {
            let effort = effort(self.room(), is_asked);
            let mut sparse = sparse_shards(self.shards(self.stores.sled().as_deref()), effort);
            sparse.retain(|shard| !emptied.contains(&shard.number));
            // After another compaction, other shards may be emptier.
            let is_outdated = self.applier.published().view().compacted() != self.counted.1;
            if sparse.is_empty() || is_outdated && !is_asked && !emptied.is_empty() {
                return Ok(!emptied.is_empty());
            }
            let shard = sparse.iter().find(|shard| fits(shard.live_bytes, effort));
            let number = shard.ok_or(ReclaimError::NoSpace)?.number;
            self.empty(Part::Shard(number)).await?;
            self.delete_unnamed().await?;
            emptied.push(number);
        }
    }

    /// Copies the head if it has much garbage, or if it has blocks that belong in shards. Returns whether it did.
    async fn renew_head(&mut self, is_asked: bool) -> Result<bool, ReclaimError> {
        let Sizes { head, head_blocks, .. } = self.sizes().await?;
        let effort = effort(self.room(), is_asked);
        let (last, freed) = self.last_head;
        let is_worth_it = is_asked || head.is_worth_it(last, effort.plan, self.counted.1 > freed);
        // Moving blocks without garbage frees nothing, so it must not take the reserve.
        let gently = Effort { room_bytes: self.room().growth_bytes(), ..effort };
        let may_move = head_blocks > 0 && fits(head.alive, gently);
        if !is_asked && Instant::now() < self.not_before || !is_worth_it && !may_move {
            return Ok(false);
        }
        let close = |(_, sled): Live| sled.map_or(Ok(false), |sled| sled.close(Part::Head));
        let is_sharded = self.step(close).await?;
        if !is_worth_it && !is_sharded {
            return Ok(false);
        }
        if !fits(head.alive, effort) {
            return Err(ReclaimError::NoSpace);
        }
        self.not_before = Instant::now() + RECLAIM_RETRY;
        if is_sharded {
            self.empty(Part::Head).await?;
        } else {
            let is_wanted = move |block: BlockUse| block.is_sparse() || is_asked && block.dead > 0;
            self.pack(move |(store, _), it| is_wanted(it) && !store.has_in_file(it.id)).await?;
        }
        self.copy_head().await?;
        self.delete_unnamed().await?;
        (self.last_head, self.not_before) =
            ((Some(self.sizes().await?.head), self.counted.1), Instant::now());
        Ok(true)
    }

    /// Moves all live records out of a part.
    async fn empty(&self, part: Part) -> Result<(), ReclaimError> {
        self.step(move |(_, sled)| sled.map_or(Ok(false), |sled| sled.close(part))).await?;
        self.pack(move |(store, sled), block| {
            let is_there = sled.as_ref().is_some_and(|sled| sled.part_of(block.id).0 == part);
            is_there && !store.has_in_file(block.id)
        })
        .await
    }

    /// Packs the blocks that `is_wanted` picks into new ones, from the oldest to the newest, and makes a checkpoint.
    async fn pack(
        &self,
        is_wanted: impl Fn(&Live, BlockUse) -> bool + Copy + Send + 'static,
    ) -> Result<(), ReclaimError> {
        self.space.store().freed = None;
        let (mut after, mut waits_since) = (None, None);
        loop {
            let generation = self.checkpoints.generation();
            let (began, view, stores) =
                (Instant::now(), self.applier.published().view(), Arc::clone(&self.stores));
            let read = self.aside.run(move || {
                let live = (stores.live(), stores.sled());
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

    /// Runs a step on the live store, and pauses if it says that there was work.
    async fn step(
        &self,
        step: impl FnOnce(Live) -> Result<bool, StoreError> + Send + 'static,
    ) -> Result<bool, ReclaimError> {
        let (began, stores) = (Instant::now(), Arc::clone(&self.stores));
        let step = self.aside.run(move || {
            let store = stores.live();
            // The directory of a state that a snapshot has replaced may be gone.
            step((Arc::clone(&store), stores.sled())).or_else(|error| {
                if Arc::ptr_eq(&store, &stores.live()) { Err(error) } else { Ok(false) }
            })
        });
        let has_worked = step.await.ok_or(ReclaimError::Stopping)?.map_err(refused)?;
        if has_worked {
            self.pause(began).await;
        }
        Ok(has_worked)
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

    /// The shards, whose dead records do not count as alive.
    fn shards(&self, sled: Option<&ShardedStore>) -> Vec<ShardUse> {
        let mut shards = sled.map(ShardedStore::shards).unwrap_or_default();
        for shard in &mut shards {
            let dead = self.dead_bytes.get(&shard.number).copied().unwrap_or(0);
            shard.live_bytes = shard.live_bytes.saturating_sub(dead);
        }
        shards
    }

    async fn sizes(&self) -> Result<Sizes, ReclaimError> {
        let (stores, shards) =
            (Arc::clone(&self.stores), self.shards(self.stores.sled().as_deref()));
        let stored = self.applier.published().view().stored_bytes();
        let measure = move || {
            let store = stores.live();
            let (bytes, files) = (store.size_bytes().unwrap_or(0), store.usage());
            let whole = (bytes.saturating_sub(files.file_bytes), 1);
            let (taken, head_blocks) =
                stores.sled().and_then(|it| it.head_size().ok()).unwrap_or(whole);
            let elsewhere = files.live_bytes + shards.iter().map(|it| it.live_bytes).sum::<u64>();
            let alive =
                if head_blocks == 0 { 0 } else { stored.saturating_sub(elsewhere).min(taken) };
            let head = Head { taken, alive };
            Sizes { bytes, dead_in_files: files.dead_bytes, shards, head, head_blocks }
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
