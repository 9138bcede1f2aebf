//! Removes the last traces of compacted values before a defragmentation: a dictionary is a copy of a value.

use kvd_core::command::Command;
use kvd_core::ids::ChangeId;
use kvd_core::view::{ReadError, Sources};

use super::{Reclaim, fatal};
use crate::apply::Repack;
use crate::request::ReclaimError;

impl Reclaim {
    /// Replaces the dictionaries whose value is gone, and compresses the values anew that need a removed one.
    pub(super) async fn replace_dictionaries(&self) -> Result<(), ReclaimError> {
        for change in self.find_sources().await?.changes() {
            let written = self.writer.write_own(Command::Dictionary(change)).await;
            // Freeing space must work without a leader too.
            if let Err(error) = written {
                tracing::warn!(%error, "a dictionary was not replaced; it may keep a compacted value");
                break;
            }
        }
        // Only stored blocks are converted.
        self.checkpoints.of_now(&self.applier).await?;
        let (generation, mut next) =
            (self.checkpoints.generation(), Some((ChangeId::default(), 1)));
        // Until the old blocks are freed, the new ones take more space.
        while let Some((from, blocks)) = next.filter(|_| !self.room().is_short()) {
            let (view, compressor) = (self.applier.published().view(), self.compressor.clone());
            let step = self.readers.run(move || view.recompress(from, blocks, &compressor)).await;
            let step = step.ok_or(ReclaimError::Stopping)?.map_err(|it| fatal(it.into_fatal()))?;
            let Some(step) = step else { break };
            next = step.next.map(|next| (next, step.blocks));
            if let Some(converted) = step.converted
                && self.applier.repack(generation, Repack::Converted(converted)).await?
            {
                self.checkpoints.of_now(&self.applier).await?;
            }
        }
        Ok(self.checkpoints.of_now(&self.applier).await?)
    }

    async fn find_sources(&self) -> Result<Sources, ReclaimError> {
        let (mut sources, mut waits_since) = (Sources::new(&self.applier.published().view()), None);
        loop {
            let view = self.applier.published().view();
            let step = self.readers.run(move || (sources.step(&view), sources)).await;
            let (stepped, back) = step.ok_or(ReclaimError::Stopping)?;
            sources = back;
            match stepped {
                Ok(true) => waits_since = None,
                Ok(false) => return Ok(sources),
                Err(ReadError::Damaged(_)) => self.applier.damage().wait(&mut waits_since).await?,
                Err(error) => return Err(fatal(error.into_fatal())),
            }
        }
    }
}
