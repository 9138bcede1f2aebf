//! The signal that this member must stop, with the first error that was raised.

use std::error::Error;
use std::sync::Arc;

use tokio::sync::watch;

/// The error for which a member stops. It can come from any part of the member.
pub type FatalError = Arc<dyn Error + Send + Sync>;

/// The only error that a new start of the process can remedy. The process restarts itself, so it needs no supervisor.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Restart(pub(crate) String);

/// A handle to the signal; clones share it.
#[derive(Clone, Debug, Default)]
pub struct FatalSignal {
    error: watch::Sender<Option<FatalError>>,
}

impl FatalSignal {
    /// A signal that has not been given.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Gives the signal; only the first error counts.
    pub fn raise(&self, error: impl Into<Box<dyn Error + Send + Sync>>) {
        self.error.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert_with(|| error.into().into());
            is_first
        });
    }

    /// Returns the error once the signal was given.
    pub async fn raised(&self) -> FatalError {
        let mut receiver = self.error.subscribe();
        let raised = receiver.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        raised.expect("the sender lives in `self`, so waiting can only end with an error")
    }
}
