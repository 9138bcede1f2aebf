//! Lets those who meet a damaged block wait for its repair, which `tasks/repair` makes in rounds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvd_core::outcome::Lost;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::error::Unavailable;

/// A handle; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Damage(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// How long a client's read waits.
    patience: Duration,
    noted: Notify,
    /// The numbers of the last rounds that have begun and ended.
    begun: AtomicU64,
    ended: watch::Sender<u64>,
    blocks_applying: AtomicBool,
    repaired: AtomicU64,
    findings: Mutex<Findings>,
}

/// The values for which the last round has found no copy.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) missing: Vec<Lost>,
    /// Those that an operator has given up, although not every member has answered.
    pub(crate) given_up: Vec<Lost>,
}

impl Damage {
    pub(crate) fn new(patience: Duration) -> Self {
        Self(Arc::new(Inner { patience, ..Inner::default() }))
    }

    /// Asks for a round.
    pub(crate) fn note(&self) {
        self.0.noted.notify_one();
    }

    /// Waits for the end of a round that begins after this call. It may not have repaired the block.
    pub(crate) async fn next_round(&self) {
        let begun = self.0.begun.load(Ordering::Acquire);
        self.note();
        let mut ended = self.0.ended.subscribe();
        let _sender_lives = ended.wait_for(|ended| *ended > begun).await.is_ok();
    }

    /// The same for a client, who waits only so long. `since` is `None` for the first wait of a read.
    pub(crate) async fn wait(&self, since: &mut Option<Instant>) -> Result<(), Unavailable> {
        let deadline = *since.get_or_insert_with(Instant::now) + self.0.patience;
        timeout_at(deadline, self.next_round()).await.map_err(|_elapsed| Unavailable::Damaged)
    }

    /// Returns once a reader or a task has requested a round.
    pub(crate) async fn noted(&self) {
        self.0.noted.notified().await;
    }

    /// Runs a round.
    pub(crate) async fn round<T>(&self, round: impl Future<Output = T>) -> T {
        let number = self.0.begun.fetch_add(1, Ordering::AcqRel) + 1;
        let result = round.await;
        self.0.ended.send_replace(number);
        result
    }

    /// Whether the next entry needs a damaged value, so that no later one is applied.
    pub(crate) fn blocks_applying(&self) -> bool {
        self.0.blocks_applying.load(Ordering::Relaxed)
    }

    pub(crate) fn set_blocks_applying(&self, blocks: bool) {
        self.0.blocks_applying.store(blocks, Ordering::Relaxed);
    }

    /// The number of blocks that were repaired since the start.
    pub(crate) fn repaired(&self) -> u64 {
        self.0.repaired.load(Ordering::Relaxed)
    }

    pub(crate) fn count_repair(&self) {
        self.0.repaired.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn findings(&self) -> MutexGuard<'_, Findings> {
        self.0.findings.lock()
    }
}
