//! Reads all stored values slowly, so that damage is found before a client or a new member needs them, and compresses
//! the large ones that are still plain.
//!
//! A pass begins soon after the start, when compression becomes possible, and once a day. `repair` replaces the damaged
//! blocks that it finds.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::StoreError;
use kvd_core::codec::Format;
use kvd_core::ids::ChangeId;
use kvd_core::view::Converted;
use kvd_storage::log::RaftLog;
use kvd_storage::space::SpaceWatch;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Upkeep;
use super::reclaim::fatal;
use crate::apply::{Applier, Repack};
use crate::handles::Handles;
use crate::limits::{SCRUB_BYTES_PER_MICRO, SCRUB_INTERVAL, SCRUB_PAUSE};
use crate::raft::Checkpoints;
use crate::request::{Compression, ReclaimError};
use crate::stores::Stores;
use crate::threads::ReaderPool;

/// Verifies and converts the store.
pub(super) struct Scrub {
    applier: Applier,
    checkpoints: Checkpoints,
    stores: Arc<dyn Stores>,
    log: RaftLog,
    volume: Arc<SpaceWatch>,
    compression: Compression,
    /// Threads that do the work, apart from those that serve reads.
    aside: ReaderPool,
    /// How often it checks whether a pass is due.
    poll: Duration,
    /// See [`super::Upkeep::store_changes`].
    store_changes: watch::Sender<()>,
    leader_changes: Counter,
}

impl Scrub {
    pub(super) fn new(handles: &Handles<'_>, compression: Compression, upkeep: &Upkeep) -> Self {
        Self {
            applier: handles.applier.clone(),
            checkpoints: handles.checkpoints.clone(),
            stores: Arc::clone(&handles.world.stores),
            volume: Arc::clone(&handles.world.volume),
            log: handles.log.clone(),
            compression,
            aside: upkeep.aside.clone(),
            store_changes: upkeep.store_changes.clone(),
            leader_changes: handles.leader_changes.clone(),
            poll: handles.config.limits.compression_poll,
        }
    }

    /// Ends only if the store cannot be read or written.
    pub(super) async fn run(self) -> Result<(), ReclaimError> {
        let mut due = Instant::now();
        // The state that a whole pass has converted; a snapshot brings another one.
        let mut converted = None;
        loop {
            tokio::time::sleep(self.poll).await;
            let generation = self.checkpoints.generation();
            self.report_damage();
            self.restore_deleted().await;
            if Instant::now() >= due || (converted != Some(generation) && self.may_convert()) {
                match self.pass(generation).await {
                    Ok(is_converted) => {
                        due = Instant::now() + SCRUB_INTERVAL;
                        converted = is_converted.then_some(generation);
                    }
                    Err(error @ ReclaimError::Fatal(_)) => return Err(error),
                    Err(reason) => tracing::debug!(%reason, "the scrub will begin again"),
                }
            }
        }
    }

    /// Not every reader waits for a repair: this task and a merge of files pass over damaged blocks.
    fn report_damage(&self) {
        if self.applier.published().view().damaged_count() > 0 {
            self.applier.damage().note();
        }
    }

    /// Has the files written again that another program has deleted. Those of the state are copied like garbage.
    async fn restore_deleted(&self) {
        self.log.restore_deleted();
        let (stores, changes) = (Arc::clone(&self.stores), self.store_changes.clone());
        let restore = move || {
            let (in_files, in_sled) = (stores.live().note_deleted_files()?, stores.sled());
            if in_files | in_sled.is_some_and(|sled| sled.note_deleted_file()) {
                changes.send_replace(());
            }
            stores.restore_deleted()
        };
        let restored: Option<Result<(), StoreError>> = self.aside.run(restore).await;
        if let Some(Err(error)) = restored {
            tracing::debug!(%error, "deleted files are looked for again later");
        }
    }

    /// Verifies the second copies: the keys in each file, and sled's mirror.
    async fn verify_copies(&self) -> Result<(), ReclaimError> {
        let mut after = Some(0);
        while let Some(number) = after {
            let (began, store) = (Instant::now(), self.stores.live());
            let step = self.aside.run(move || store.verify_keys_after(number)).await;
            after = step.ok_or(ReclaimError::Stopping)?.map_err(fatal)?;
            tokio::time::sleep(SCRUB_PAUSE * began.elapsed()).await;
        }
        self.store_changes.send_replace(());
        let Some(sled) = self.stores.sled() else { return Ok(()) };
        self.aside.run(move || sled.verify_mirror()).await.unwrap_or(Ok(())).map_err(fatal)
    }

    /// Until the old blocks are freed, the new ones take more space. A leader shows that the cluster runs this release.
    fn may_convert(&self) -> bool {
        self.compression.is_on && self.leader_changes.get() > 0 && !self.volume.room().is_short()
    }

    /// Reads the state with this generation up to its present revision. Returns whether it could convert all the way.
    async fn pass(&self, generation: u64) -> Result<bool, ReclaimError> {
        let (began, last) = (Instant::now(), self.applier.published().view().revision());
        let (mut next, mut blocks) = (Some(ChangeId::default()), 1);
        let (mut may_convert, mut has_converted) = (true, false);
        while let Some(from) = next.filter(|next| next.main <= last) {
            let (step_began, view) = (Instant::now(), self.applier.published().view());
            self.report_damage();
            may_convert &= self.may_convert();
            let compressor = may_convert.then(|| Arc::clone(&self.compression.compressor));
            let step = self.aside.run(move || view.scrub(from, blocks, compressor.as_deref()));
            let step = self.applier.beside_slow_read(step).await.ok_or(ReclaimError::Stopping)?;
            let step =
                step.inspect_err(|_| tracing::error!(%from, "the scrub cannot read stored values"));
            let step = step.map_err(|error| fatal(error.into_fatal()))?;
            (next, blocks) = (step.next, step.blocks);
            self.compression.announce_wishes();
            let paced = Duration::from_micros(step.bytes as u64 / SCRUB_BYTES_PER_MICRO);
            let pause = paced.max(SCRUB_PAUSE * step_began.elapsed());
            if let Some(converted) = step.converted {
                self.replace(generation, converted).await?;
                has_converted = true;
            }
            tokio::time::sleep(pause).await;
        }
        self.report_damage();
        if has_converted {
            self.checkpoints.of_now(&self.applier).await?;
            tracing::info!(seconds = began.elapsed().as_secs(), "compressed the stored values");
        }
        self.verify_copies().await.map(|()| may_convert)
    }

    async fn replace(&self, generation: u64, converted: Converted) -> Result<(), ReclaimError> {
        let stores = Arc::clone(&self.stores);
        let required = self.aside.run(move || stores.require(Format::Fourth)).await;
        required.ok_or(ReclaimError::Stopping)?.map_err(fatal)?;
        if self.applier.repack(generation, Repack::Converted(converted)).await? {
            self.checkpoints.of_now(&self.applier).await?;
        }
        Ok(())
    }
}
