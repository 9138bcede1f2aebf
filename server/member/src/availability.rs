//! Whether this member may serve clients: it is ready and healthy, its state is right, and it still belongs to its cluster.
//!
//! A process that was frozen cannot be sure of the last. The other members may have gone on without it: an operator may
//! have taken it for lost, and made a new cluster from another member with `--force-new-cluster`. So such a member
//! answers no client until it has asked the others.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvd_net::shutdown::Shutdown;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::Caller;
use crate::error::Unavailable;
use crate::fence::Fence;
use crate::health::{Condition, Health};
use crate::limits::{FIRST_STATE_WAIT, LOST_AFTER};

/// If the process did not run for longer than this, it was frozen.
const STANDSTILL: Duration = Duration::from_secs(1);

const _: () = assert!(
    STANDSTILL.as_millis() < LOST_AFTER.as_millis(),
    "--force-new-cluster waits longer for members that do not answer"
);

/// How often a running process records that it runs.
pub(crate) const PULSE: Duration = Duration::from_millis(100);

/// The conditions for serving clients. Tasks change them, and requests check them.
pub(crate) struct Availability {
    fence: Fence,
    health: Health,
    presence: Presence,
    /// Begun once the state is one that the cluster had while this member belonged to it.
    first_state: Shutdown,
    /// Whether the member founds its cluster, so that there may be no state anywhere yet.
    founds: bool,
    ready: watch::Sender<bool>,
    removed: Shutdown,
}

impl Availability {
    /// The availability of a member that is not ready yet.
    pub(crate) fn new(fence: Fence, health: Health, founds: bool) -> Self {
        let ready = watch::Sender::new(false);
        Self {
            fence,
            health,
            presence: Presence::new(),
            first_state: Shutdown::new(),
            founds,
            ready,
            removed: Shutdown::new(),
        }
    }

    pub(crate) fn fence(&self) -> &Fence {
        &self.fence
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    pub(crate) fn presence(&self) -> &Presence {
        &self.presence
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

    /// Like [`Self::check_first_state`], after a short wait.
    pub(crate) async fn await_first_state(&self) -> Result<(), Unavailable> {
        let begun = tokio::time::timeout(FIRST_STATE_WAIT, self.first_state.begun());
        Box::pin(begun).await.map_err(|_elapsed| Unavailable::NoStateYet)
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
        self.presence.certain().await
    }
}

/// Whether a process that ran at these two times, and not between them, was frozen.
pub(crate) fn is_pause(from: u64, until: u64) -> bool {
    u128::from(until.saturating_sub(from)) > STANDSTILL.as_millis()
}

/// Records when this process last ran.
pub(crate) struct Presence {
    since: Instant,
    /// Milliseconds after `since`; `u64::MAX` once the member stops without a doubt.
    ran_at: AtomicU64,
    has_ended: AtomicBool,
    changed: Notify,
}

impl Presence {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            ran_at: AtomicU64::new(0),
            has_ended: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether the process has run without a long pause.
    pub(crate) fn is_certain(&self) -> bool {
        !is_pause(self.ran_at.load(Ordering::Relaxed), self.now())
    }

    /// Records that the member belonged to its cluster at this time.
    pub(crate) fn confirm(&self, at: u64) {
        self.ran_at.store(at, Ordering::Relaxed);
        self.changed.notify_waiters();
    }

    /// The member stops, and no more times are recorded. Its last requests must not take that for a pause. But a doubt
    /// stays: a member that thaws and learns of its removal stops for that very reason.
    pub(crate) fn end(&self) {
        if self.is_certain() {
            self.ran_at.store(u64::MAX, Ordering::Relaxed);
        }
        self.has_ended.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Returns at once, unless the process was frozen. Then it returns once this member knows that it still belongs to
    /// its cluster, or stops.
    async fn certain(&self) -> Result<(), Unavailable> {
        while !self.is_certain() {
            let changed = self.changed.notified();
            if self.has_ended.load(Ordering::Acquire) {
                return Err(Unavailable::Stopped);
            }
            if !self.is_certain() {
                changed.await;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_standstill_clients_wait() {
        let presence = Presence::new();
        assert_eq!(presence.certain().await, Ok(()));
        tokio::time::advance(STANDSTILL).await;
        assert_eq!(presence.certain().await, Ok(()));
        tokio::time::advance(PULSE).await;
        let waited = tokio::time::timeout(PULSE, presence.certain()).await;
        assert!(waited.is_err(), "the other members were not asked yet");
        let confirm = async { presence.confirm(presence.now()) };
        assert_eq!(tokio::join!(presence.certain(), confirm).0, Ok(()));
        presence.end();
        tokio::time::advance(10 * STANDSTILL).await;
        assert_eq!(presence.certain().await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_stops_in_doubt_refuses_waiting_and_later_requests() {
        let presence = Presence::new();
        tokio::time::advance(STANDSTILL + PULSE).await;
        let (waiting, ()) = tokio::join!(presence.certain(), async { presence.end() });
        assert_eq!(waiting, Err(Unavailable::Stopped));
        assert_eq!(presence.certain().await, Err(Unavailable::Stopped));
    }
}
