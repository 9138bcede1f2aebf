//! Notices if this process was frozen. Meanwhile the other members may have gone on without it: an operator may have
//! taken it for lost, and made a new cluster from another member with `--force-new-cluster`. So this member answers no
//! client until it has asked the other members.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::limits::LOST_AFTER;
use crate::node::Node;
use crate::shutdown::Shutdown;
use crate::tasks::removal;

/// If the process did not run for longer than this, it was frozen.
const STANDSTILL: Duration = Duration::from_secs(1);

const _: () = assert!(
    STANDSTILL.as_millis() < LOST_AFTER.as_millis(),
    "--force-new-cluster waits longer for members that do not answer"
);

/// How often a running process records that it runs.
const LOOK: Duration = Duration::from_millis(100);

/// Records when this process last ran.
pub(crate) struct Presence {
    since: Instant,
    /// Milliseconds after `since`; `u64::MAX` once the member stops, because then the time is no longer recorded.
    ran_at: AtomicU64,
    returned: Notify,
}

impl Presence {
    pub(crate) fn new() -> Self {
        Self { since: Instant::now(), ran_at: AtomicU64::new(0), returned: Notify::new() }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn is_certain(&self) -> bool {
        let absent = self.now().saturating_sub(self.ran_at.load(Ordering::Relaxed));
        u128::from(absent) <= STANDSTILL.as_millis()
    }

    fn confirm(&self, at: u64) {
        self.ran_at.store(at, Ordering::Relaxed);
        self.returned.notify_waiters();
    }

    /// Returns at once, unless the process was frozen. Then it returns once this member knows that it still belongs to
    /// its cluster.
    pub(crate) async fn certain(&self) {
        while !self.is_certain() {
            let returned = self.returned.notified();
            if !self.is_certain() {
                returned.await;
            }
        }
    }
}

/// Records that the process runs, and asks the other members after it was frozen.
pub(crate) async fn keep(node: Arc<Node>, shutdown: Shutdown) {
    let presence = &node.presence;
    loop {
        tokio::select! {
            () = sleep(LOOK) => {}
            () = shutdown.begun() => return presence.confirm(u64::MAX),
        }
        if !presence.is_certain() {
            tracing::warn!(
                "this process stood still; asking the other members whether this one was removed"
            );
            let members = node.view().membership().1.nodes.clone();
            removal::ask(&node, &members).await;
        }
        if !node.proposer.peers.is_removed() {
            presence.confirm(presence.now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_standstill_clients_wait() {
        let presence = Presence::new();
        presence.certain().await;
        tokio::time::advance(STANDSTILL).await;
        presence.certain().await;
        tokio::time::advance(LOOK).await;
        let waited = tokio::time::timeout(LOOK, presence.certain()).await;
        assert!(waited.is_err(), "the other members were not asked yet");
        let (_, ()) = tokio::join!(presence.certain(), async { presence.confirm(presence.now()) });
        presence.confirm(u64::MAX);
        tokio::time::advance(10 * STANDSTILL).await;
        presence.certain().await;
    }
}
