//! Whether this member's state may be used. If the state differs from the majority's, the member neither serves nor
//! sends it any more, and may be rebuilt. The fence stays raised until the member restarts with another state.

use tokio::sync::watch;

use crate::error::Unavailable;

/// A handle to the fence; clones share it.
#[derive(Clone, Debug)]
pub struct Fence {
    step: watch::Sender<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The state may be used.
    Down,
    /// The state may not be used.
    Raised,
    /// The state may not be used, and the member must restart to fetch another one.
    Rebuild,
}

impl Fence {
    /// A fence that is down: the state may be used.
    #[must_use]
    pub fn new() -> Self {
        Self { step: watch::Sender::new(Step::Down) }
    }

    /// From now on the state may not be used.
    pub(crate) fn raise(&self) {
        self.step.send_modify(|step| *step = Step::Raised.max(*step));
    }

    /// Asks for a restart of the member. Call it only after everything that the member needs to find another state was
    /// noted on disk.
    pub(crate) fn ask_for_rebuild(&self) {
        self.step.send_replace(Step::Rebuild);
    }

    /// Whether the state may not be used.
    #[must_use]
    pub fn is_raised(&self) -> bool {
        *self.step.borrow() >= Step::Raised
    }

    /// Refuses if the state may not be used.
    pub(crate) fn check(&self) -> Result<(), Unavailable> {
        if self.is_raised() { Err(Unavailable::Diverged) } else { Ok(()) }
    }

    /// Returns once the state may not be used.
    pub async fn raised(&self) {
        self.reached(Step::Raised).await;
    }

    /// Returns once the member must restart.
    pub async fn rebuild_asked(&self) {
        self.reached(Step::Rebuild).await;
    }

    async fn reached(&self, wanted: Step) {
        let mut receiver = self.step.subscribe();
        // The sender lives in `self`, so waiting can only end with the step.
        let _reached = receiver.wait_for(|step| *step >= wanted).await;
    }
}

impl Default for Fence {
    fn default() -> Self {
        Self::new()
    }
}
