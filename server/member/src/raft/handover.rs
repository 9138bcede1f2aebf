//! Transfer of leadership to another member. No step waits for this member's own disk: the other voters commit the
//! writes in flight, and elect the successor.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvd_core::ids::{Index, MemberId};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;

use super::{ConsensusError, Leadership, Raft};

/// Why leadership was not handed over.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("no other voter can take over")]
    NoSuccessor,
    #[error("no other member took over in time")]
    Timeout,
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
}

/// Whether this member admits writes: it admits none during a handover. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Admission {
    handovers: Arc<AtomicUsize>,
}

/// Keeps writes out until it is dropped.
struct Closed<'a>(&'a Admission);

impl Admission {
    pub(super) fn is_open(&self) -> bool {
        self.handovers.load(Ordering::Relaxed) == 0
    }

    fn close(&self) -> Closed<'_> {
        self.handovers.fetch_add(1, Ordering::Relaxed);
        Closed(self)
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.handovers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Raft {
    /// Hands this leadership to a voter, and returns the next leader. The caller limits the time.
    ///
    /// openraft stops leading with its first offer, and never resumes. So the offer is made only once the target and a
    /// quorum have the whole log. If the future is dropped before that, this member leads on.
    pub(crate) async fn hand_over(
        &self,
        leadership: Leadership,
        target: MemberId,
    ) -> Result<MemberId, ConsensusError> {
        // A slow target catches up while writes go on.
        let last = self.last();
        self.until_acknowledged(leadership, target, || last).await;
        let _closed = self.admission.close();
        self.until_acknowledged(leadership, target, || self.last()).await;
        // The writes in flight get their answers, unless the applier hangs.
        let applied = self.applier.published().at_least(self.last());
        let timing = self.peers.timing();
        let _in_time = timeout(timing.brief() / 2, applied).await.is_ok();
        loop {
            // The offer is repeated, because openraft makes it once, and gives it up if the target's disk is slow.
            if self.own_leadership() == Some(leadership) {
                let offered = self.inner.trigger().transfer_leader(target.0).await;
                offered.map_err(ConsensusError::new)?;
            }
            if let Ok(next) = timeout(timing.brief(), self.superseded(leadership)).await {
                return Ok(next.leader);
            }
        }
    }

    /// Waits until a member and a quorum have synced the log up to `wanted`, or until this leadership is over.
    async fn until_acknowledged(
        &self,
        leadership: Leadership,
        member: MemberId,
        wanted: impl Fn() -> Index,
    ) {
        let mut metrics = self.inner.metrics();
        let acknowledged = async {
            while self
                .acknowledged_by(member)
                .is_none_or(|at| at.index.min(self.committed()) < wanted())
                && metrics.changed().await.is_ok()
            {}
        };
        tokio::select! {
            () = acknowledged => {}
            _ = self.until_lead(|lead| lead.known() != Some(leadership)) => {}
        }
    }
}
