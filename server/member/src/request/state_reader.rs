//! Reads from the state for as long as a client takes the result: snapshots, and large answers.

use kvd_core::view::ReadError;

use crate::error::Unavailable;
use crate::fair::Flow;
use crate::fatal::FatalSignal;
use crate::fence::Fence;
use crate::threads::ReaderPool;

/// Reads on the readers' threads.
#[derive(Clone)]
pub(super) struct StateReader {
    readers: ReaderPool,
    flow: Flow,
    fence: Fence,
    fatal: FatalSignal,
}

impl StateReader {
    pub(super) fn new(readers: ReaderPool, fence: Fence, fatal: FatalSignal) -> Self {
        Self { readers, flow: Flow::OWN, fence, fatal }
    }

    /// A reader whose reads take their turns in this flow.
    pub(super) fn of_flow(&self, flow: Flow) -> Self {
        Self { flow, ..self.clone() }
    }

    /// Returns nothing from a state that is wrong.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Unavailable> {
        let result = self.readers.run_for(self.flow, read).await.ok_or(Unavailable::Stopped)?;
        if self.fence.is_raised() {
            return Err(Unavailable::Diverged);
        }
        result.map_err(|error| {
            self.fatal.raise(error.into_fatal());
            Unavailable::Stopped
        })
    }
}
