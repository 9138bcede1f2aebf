//! Requests to the applier, from any thread.

use kvd_core::checkpoint::Meta;
use kvd_core::command::Entry;
use kvd_core::snapshot::Capture;
use kvd_core::state::State;
use tokio::sync::oneshot;

use super::pins::Pins;
use super::{Applier, ApplyError, Committed, Published, Repack, Reply, Work};
use crate::apply::feed::Feed;
use crate::apply::state_samples::Samples;
use crate::damage::Damage;

impl Applier {
    /// Everything that is applied from now on, for watchers.
    pub(crate) fn feed(&self) -> &Feed {
        &self.feed
    }

    /// Hashes of the state at indexes that all members sample.
    pub(crate) fn samples(&self) -> &Samples {
        &self.samples
    }

    /// The progress of physical compaction.
    pub(crate) fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Has the next put applied with this value instead of its own.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn forge_next_put(&self, value: bytes::Bytes) {
        self.forge.arm(value);
    }

    /// The state that readers may see.
    pub(crate) fn published(&self) -> &Published {
        &self.published
    }

    /// Applies committed entries; returns when they are visible and answered. The next call must wait for that.
    pub(crate) async fn apply(
        &self,
        entries: Vec<(Entry, Option<Reply>)>,
    ) -> Result<(), ApplyError> {
        let mut entries = entries.into();
        if self.apply_at_once(&mut entries)? {
            return Ok(());
        }
        self.stopwatch.start();
        let applied = self.apply_on_its_thread(entries).await;
        self.stopwatch.stop();
        applied
    }

    /// An entry waits for as long as it needs a damaged value. Its answer waits for one round of the repair.
    async fn apply_on_its_thread(&self, mut entries: Committed) -> Result<(), ApplyError> {
        let mut waited_for = None;
        loop {
            entries = self.ask(|done| Work::Entries(entries, done)).await??;
            let Some((entry, reply)) = entries.front_mut() else {
                self.damage.set_blocks_applying(false);
                return Ok(());
            };
            let has_waited = waited_for.replace(entry.log_id) == Some(entry.log_id);
            match reply.take_if(|reply| has_waited && !matches!(reply, Reply::Bare(_))) {
                Some(whole) => *reply = Some(Reply::Bare(Box::new(whole))),
                None => {
                    self.damage.set_blocks_applying(has_waited);
                    self.damage.next_round().await;
                }
            }
        }
    }

    /// Waits for the repair of damaged blocks.
    pub(crate) fn damage(&self) -> &Damage {
        &self.damage
    }

    /// Requests a checkpoint. Returns its meta once it was handed over, or `None` if another one is in flight.
    pub(crate) async fn checkpoint(&self) -> Result<Option<Meta>, ApplyError> {
        self.ask(Work::Checkpoint).await
    }

    /// Tells the applier that a checkpoint became durable.
    pub(crate) async fn durable(&self, generation: u64, meta: Meta) -> Result<(), ApplyError> {
        self.send(Work::Durable(generation, meta)).await
    }

    /// Repacks blocks of the state with this generation; returns whether a checkpoint must come before the next
    /// call. Another state has other blocks, perhaps under the same names.
    pub(crate) async fn repack(&self, generation: u64, blocks: Repack) -> Result<bool, ApplyError> {
        self.ask(|done| Work::Repack(generation, blocks, done)).await?
    }

    /// Captures the state at this moment, to be sent elsewhere.
    pub(crate) async fn capture(&self) -> Result<Capture, ApplyError> {
        self.ask(Work::Capture).await
    }

    /// Replaces the state by a received one, whose checkpoints carry this generation.
    pub(crate) async fn install(&self, generation: u64, state: State) -> Result<(), ApplyError> {
        self.ask(|done| Work::Install(generation, Box::new(state), done)).await
    }

    async fn ask<T>(&self, work: impl FnOnce(oneshot::Sender<T>) -> Work) -> Result<T, ApplyError> {
        let (done, answer) = oneshot::channel();
        self.send(work(done)).await?;
        answer.await.map_err(|_closed| ApplyError::Stopped)
    }

    async fn send(&self, work: Work) -> Result<(), ApplyError> {
        self.queue.send(work).await.map_err(|_closed| ApplyError::Stopped)
    }
}
