//! Whether this member may serve clients: it is ready and healthy, its state is right, and it still belongs to its cluster.

use std::time::Duration;

use kvd_net::shutdown::Shutdown;
use tokio::sync::watch;

use crate::Caller;
use crate::error::Unavailable;
use crate::fence::Fence;
use crate::health::{Condition, Health};
use crate::presence::Presence;

/// The conditions for serving clients. Tasks change them, and requests check them.
pub(crate) struct Availability {
    fence: Fence,
    health: Health,
    presence: Presence,
    /// Begun once the state is one that the cluster had while this member belonged to it.
    first_state: Shutdown,
    /// Begun once the state was compared with the other members' for the first time.
    compared: Shutdown,
    /// Whether the member founds its cluster, so that there may be no state anywhere yet.
    founds: bool,
    ready: watch::Sender<bool>,
    removed: Shutdown,
    /// Changes with the alarms.
    alarms: watch::Sender<()>,
}

impl Availability {
    /// The availability of a member that is not ready yet.
    pub(crate) fn new(fence: Fence, health: Health, presence: Presence, founds: bool) -> Self {
        let ready = watch::Sender::new(false);
        Self {
            fence,
            health,
            presence,
            first_state: Shutdown::new(),
            compared: Shutdown::new(),
            founds,
            ready,
            removed: Shutdown::new(),
            alarms: watch::Sender::new(()),
        }
    }

    pub(crate) fn fence(&self) -> &Fence {
        &self.fence
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    /// Changes when an alarm begins or ends.
    pub(crate) fn alarms(&self) -> &watch::Sender<()> {
        &self.alarms
    }

    /// Whether this member finished recovery, has the quorum's state, is healthy and is not stopping.
    pub(crate) fn is_ready(&self) -> bool {
        *self.ready.borrow()
            && !self.fence.is_raised()
            && self.health.condition() == Condition::Healthy
    }

    pub(crate) fn readiness(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.ready.send_replace(ready);
    }

    pub(crate) fn note_first_state(&self) {
        self.first_state.begin();
    }

    /// Refuses while this member has no state yet. A client would take its empty store for the cluster's.
    pub(crate) fn check_first_state(&self) -> Result<(), Unavailable> {
        if self.first_state.is_begun() { Ok(()) } else { Err(Unavailable::NoStateYet) }
    }

    /// Whether this member has no state yet, although its cluster has one.
    pub(crate) fn lacks_state(&self, has_leader: impl FnOnce() -> bool) -> bool {
        !self.first_state.is_begun() && (!self.founds || has_leader())
    }

    /// Like [`Self::check_first_state`], after a wait in which a small cluster sends its state.
    pub(crate) async fn await_first_state(&self) -> Result<(), Unavailable> {
        let begun = tokio::time::timeout(self.health.timing().unready(), self.first_state.begun());
        Box::pin(begun).await.map_err(|_elapsed| Unavailable::NoStateYet)
    }

    pub(crate) fn note_compared(&self) {
        self.compared.begin();
    }

    /// Holds an answer back until the state that it comes from was compared.
    pub(crate) async fn await_comparison(&self, limit: Duration) -> Result<(), Unavailable> {
        if !self.compared.is_begun() {
            let compared = Box::pin(tokio::time::timeout(limit, self.compared.begun()));
            compared.await.map_err(|_elapsed| Unavailable::Timeout)?;
        }
        Ok(())
    }

    /// Refuses while this member is sick.
    pub(crate) fn check_health(&self) -> Result<(), Unavailable> {
        self.health.sickness().map_or(Ok(()), |cause| Err(Unavailable::Sick(cause)))
    }

    /// Why health checks fail, apart from the cluster's alarms and its leader.
    pub(crate) fn hindrance(&self) -> Option<Unavailable> {
        self.health.condition().cause().map(Unavailable::Sick).or(self.check_first_state().err())
    }

    /// Returns once this member knows that it was removed from the cluster.
    pub(crate) async fn removed(&self) {
        self.removed.begun().await;
    }

    pub(crate) fn note_removed(&self) {
        self.removed.begin();
    }

    /// Whether this member may begin a request of this caller.
    pub(crate) fn check(&self, caller: &Caller) -> Result<(), Unavailable> {
        if caller.has_gone() {
            return Err(Unavailable::DeadlineExceeded);
        }
        self.fence.check()
    }

    /// Returns once this member is sure that it still belongs to its cluster: at once, unless the process was frozen.
    pub(crate) async fn belongs(&self) -> Result<(), Unavailable> {
        self.presence.certain().await.then_some(()).ok_or(Unavailable::Stopped)
    }
}
