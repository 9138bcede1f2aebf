//! Reads from the state for as long as a client takes the result: snapshots, and large answers.

use kvd_core::outcome::Rejection;
use kvd_core::view::ReadError;

use crate::damage::Damage;
use crate::error::{RequestError, Unavailable};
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
    damage: Damage,
}

impl StateReader {
    pub(super) fn new(
        readers: ReaderPool,
        fence: Fence,
        fatal: FatalSignal,
        damage: Damage,
    ) -> Self {
        Self { readers, flow: Flow::OWN, fence, fatal, damage }
    }

    /// A reader whose reads take their turns in this flow.
    pub(super) fn of_flow(&self, flow: Flow) -> Self {
        Self { flow, ..self.clone() }
    }

    /// Takes one step of a long read, and takes it again after a repair. Returns nothing from a state that is wrong.
    pub(super) async fn step<S: Send + 'static, T: Send + 'static>(
        &self,
        mut reading: S,
        step: fn(&mut S) -> Result<T, ReadError>,
    ) -> Result<(S, T), RequestError> {
        let mut waits_since = None;
        loop {
            let run = self.readers.run_for(self.flow, move || (step(&mut reading), reading));
            let result;
            (result, reading) = run.await.ok_or(Unavailable::Stopped)?;
            self.fence.check()?;
            match result {
                Ok(read) => return Ok((reading, read)),
                Err(ReadError::Damaged(_)) => self.damage.wait(&mut waits_since).await?,
                Err(ReadError::Lost(lost)) => return Err(Rejection::Lost(lost).into()),
                Err(error) => {
                    self.fatal.raise(error.into_fatal());
                    return Err(Unavailable::Stopped.into());
                }
            }
        }
    }
}
