//! Frees disk space while the member serves. The store never shrinks by itself, so it is copied into a new one when it
//! is mostly garbage.
//!
//! ```text
//!   the state takes much more space than its live data, or a client asks
//!     1 pack   repack sparse blocks, a few at a time; checkpoints write them
//!     2 renew  copy the store into a new one, which becomes the live one
//! ```
//! A pause of at least the same length follows each step, so that the log gets the disk and clients get the processor
//! in between. The process may die at any moment: the live store is always complete, and the next start deletes the
//! other one. Every member does this on its own.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::StoreError;
use kvd_core::view::Sparse;
use kvd_storage::space::Level;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::limits::{
    HISTORY_BYTES, HISTORY_REVISIONS_PER_KEY, RECLAIM_ASKED_MAX, RECLAIM_LOOK, RECLAIM_PAUSE,
    RECLAIM_RATIO_PERCENT, RECLAIM_RETRY, RECLAIM_SPARE_BYTES, RECLAIM_WORTH_BYTES,
};
use crate::node::Node;
use crate::shutdown::Shutdown;
use crate::stores::turns::{Turn, Turns};
use crate::stores::{Renewed, Stores};
use crate::threads::ReaderPool;

/// Tells a waiting client whether disk space was freed.
pub(crate) type Asked = oneshot::Sender<Result<(), String>>;

/// Asks for disk space to be freed.
pub(crate) struct Reclaim {
    asks: mpsc::Sender<Asked>,
    turns: Turns,
    /// Threads that do the work, apart from those that serve reads.
    aside: ReaderPool,
}

impl Reclaim {
    /// `turns` ensures that only one new store is built at a time. The receiver is for [`reclaim`].
    pub(crate) fn new(turns: Turns, aside: ReaderPool) -> (Self, mpsc::Receiver<Asked>) {
        let (asks, asked) = mpsc::channel(RECLAIM_ASKED_MAX);
        (Self { asks, turns, aside }, asked)
    }

    /// Frees disk space, and returns when that is done.
    pub(crate) async fn now(&self) -> Result<(), String> {
        let stopping = || "the member is stopping".to_owned();
        let (done, answer) = oneshot::channel();
        self.asks.send(done).await.map_err(|_closed| stopping())?;
        answer.await.map_err(|_closed| stopping())?
    }
}

/// Size of a state in bytes: the space it takes on disk, and its live data.
#[derive(Clone, Copy, Debug)]
struct Size {
    taken: u64,
    alive: u64,
}

impl Size {
    fn of(node: &Node) -> Self {
        Self { taken: (node.db_size)(), alive: node.view().live_bytes() }
    }

    /// Whether enough can be freed: the state takes much more than its live data, and much more than the same amount of
    /// data took after the last rewrite. The second condition is needed because small records take more space than
    /// large ones.
    fn is_worth_it(self, last: Option<Self>) -> bool {
        let much = |usual: u64| {
            self.taken > RECLAIM_WORTH_BYTES + usual.saturating_mul(RECLAIM_RATIO_PERCENT) / 100
        };
        // A nearly empty state says nothing about the usual space.
        let last = last.filter(|last| last.alive >= RECLAIM_WORTH_BYTES);
        let then = last.map_or(0, |last| {
            let taken = u128::from(last.taken) * u128::from(self.alive);
            u64::try_from(taken / u128::from(last.alive.max(1))).unwrap_or(u64::MAX)
        });
        much(self.alive.max(then))
    }
}

/// Tells the system to drop a state that is mostly history from its page cache. Otherwise a compaction would free that
/// memory all at once: a virtual machine that returns gigabytes to its host blocks the disk meanwhile, and the log with
/// it.
async fn uncache_history(node: &Node, stores: &dyn Stores) {
    let view = node.view();
    let count = move || is_mostly_history(view.records(), view.count());
    // This must not run on the `aside` threads: counting holds a lock that writes wait for, and those threads get
    // little processor time, so they could hold it for long.
    if node.readers.run(count).await == Some(true) {
        let store = stores.live();
        node.reclaim.aside.run(move || store.expect_no_reads()).await;
    }
}

/// Whether most of a state is older revisions of its keys, which are rarely read.
fn is_mostly_history(records: u64, keys: u64) -> bool {
    records / HISTORY_REVISIONS_PER_KEY > keys
}

/// Frees disk space when enough can be freed, and whenever a client asks.
pub(crate) async fn reclaim(
    node: Arc<Node>,
    mut asked: mpsc::Receiver<Asked>,
    stores: Arc<dyn Stores>,
    shutdown: Shutdown,
) {
    let (mut last, mut not_before) = (None, Instant::now());
    loop {
        let mut askers: Vec<Asked> = tokio::select! {
            asker = asked.recv() => asker.into_iter().collect(),
            () = tokio::time::sleep(RECLAIM_LOOK) => Vec::new(),
            () = shutdown.begun() => return,
        };
        let before = Size::of(&node);
        if before.taken > HISTORY_BYTES {
            uncache_history(&node, &*stores).await;
        }
        // During a compaction, the copy would include history that is about to be removed.
        let is_due = Instant::now() >= not_before
            && before.is_worth_it(last)
            && !node.applier.pins().is_compacting();
        if askers.is_empty() && !is_due || node.fence.is_raised() {
            continue;
        }
        // One run answers all clients that have asked by now.
        askers.extend(std::iter::from_fn(|| asked.try_recv().ok()));
        let began = Instant::now();
        let done = tokio::select! {
            done = pack_and_renew(&node, &*stores) => done,
            () = shutdown.begun() => return,
        };
        let after = Size::of(&node);
        match &done {
            Ok(()) => {
                last = Some(after);
                tracing::info!(
                    bytes_before = before.taken,
                    bytes_after = after.taken,
                    bytes_alive = after.alive,
                    seconds = began.elapsed().as_secs(),
                    "room was given back to the device"
                );
            }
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

async fn pack_and_renew(node: &Node, stores: &dyn Stores) -> Result<(), String> {
    pack(node).await?;
    let turn = node.reclaim.turns.take_if_free().ok_or("a snapshot is being received")?;
    renew(node, stores, turn).await
}

/// Repacks sparse blocks, from the oldest to the newest.
async fn pack(node: &Node) -> Result<(), String> {
    let mut after = None;
    loop {
        let generation = node.checkpoints.generation();
        let (view, began) = (node.view(), Instant::now());
        let read = node.reclaim.aside.run(move || view.sparse_after(after));
        let read = node.applier.beside_slow_read(read).await;
        let sparse = read.ok_or("the member is stopping")?.map_err(|error| {
            let reason = error.into_fatal().to_string();
            node.fatal.raise(reason.clone());
            reason
        })?;
        let Some(sparse) = sparse else { break };
        after = Some(Sparse::last(&sparse));
        // Larger steps than a checkpoint would delay writes.
        if node.applier.merge(generation, sparse).await.map_err(|error| error.to_string())? {
            node.checkpoints.of_now(&node.applier).await.map_err(|error| error.to_string())?;
        }
        tokio::time::sleep(began.elapsed()).await;
    }
    // The next step copies the last checkpoint, so there must be one.
    node.checkpoints.of_now(&node.applier).await.map_err(|error| error.to_string())
}

/// Copies the store into a new one, step by step.
async fn renew(node: &Node, stores: &dyn Stores, turn: Turn) -> Result<(), String> {
    let failed = |error: StoreError| {
        node.fatal.raise(error.to_string());
        error.to_string()
    };
    let level_before = *node.space.borrow();
    let spare = if level_before == Level::Plenty { RECLAIM_SPARE_BYTES } else { 0 };
    let alive = node.view().live_bytes();
    let mut renewal = match stores.renew(alive + alive / 2 + spare, turn) {
        Err(StoreError::NoSpace) => return Err("the disk has no room for a copy".to_owned()),
        other => other.map_err(failed)?,
    };
    loop {
        let began = Instant::now();
        let step = move || {
            let renewed = renewal.step();
            (renewal, renewed)
        };
        let (back, renewed) = node.reclaim.aside.run(step).await.ok_or("the member is stopping")?;
        renewal = back;
        let in_vain = match renewed.map_err(failed)? {
            Renewed::Entirely => return Ok(()),
            Renewed::Vain => "the disk has no room, or clients write too much",
            Renewed::Partly if node.reclaim.turns.is_wanted() => "a snapshot is being received",
            Renewed::Partly if *node.space.borrow() < level_before => "the disk runs low on space",
            Renewed::Partly => {
                let pause = RECLAIM_PAUSE * began.elapsed().max(Duration::from_millis(1));
                tokio::time::sleep(pause).await;
                continue;
            }
        };
        node.reclaim.aside.run(move || renewal.give_up()).await;
        return Err(in_vain.to_owned());
    }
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
        assert!(size(2000, 200).is_worth_it(None));
        assert!(!size(30, 0).is_worth_it(None), "a new store takes some room too");
        assert!(!size(300, 200).is_worth_it(None));
        // Small records take twice the space of their bytes.
        let last = Some(size(500, 200));
        assert!(!size(500, 200).is_worth_it(last) && !size(1000, 400).is_worth_it(last));
        assert!(size(1100, 200).is_worth_it(last));
        assert!(size(1000, 200).is_worth_it(Some(size(1, 0))));
    }
}
