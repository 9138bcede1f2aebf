//! Takes this member's renewals to the leader. One question is under way and one gathers: a question costs more than the
//! leases in it.

use std::sync::Arc;

use kvd_core::ids::LeaseId;
use kvd_proto::peer;
use kvd_proto::peer::lease_renew_reply::Result as Renewal;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Leases;
use crate::limits::LEASE_RENEWALS_PER_ENTRY_MAX;
use crate::peer::link::LeaderLink;

/// A renewal that waits for the leader's answer. If it is dropped, there is none.
pub(super) struct Asked {
    id: LeaseId,
    answer: oneshot::Sender<i64>,
}

impl Leases {
    /// Has the leader renew a lease. Returns the seconds granted; `None` if there was no answer.
    pub(super) async fn renew_there(&self, id: LeaseId) -> Option<i64> {
        let (answer, renewed) = oneshot::channel();
        self.to_leader.send(Asked { id, answer }).await.ok()?;
        renewed.await.ok()
    }

    async fn ask_together(
        &self,
        leader: &mut LeaderLink<peer::LeaseRenewalsRequest>,
        together: &mut Vec<Asked>,
    ) -> Option<()> {
        // Callers that gave up no longer need an answer.
        together.retain(|asked| !asked.answer.is_closed());
        let leadership = self.parts.raft.leader().filter(|leadership| !self.is_own(*leadership))?;
        let ids = together.iter().map(|asked| asked.id.0).collect();
        let answer = leader.ask(leadership.leader, peer::LeaseRenewalsRequest { ids });
        let answer = tokio::select! {
            answer = timeout(self.parts.timeout, answer) => answer.ok()?.ok()?,
            () = self.lost(leadership) => return None,
        };
        for (asked, reply) in together.drain(..).zip(answer.renewed) {
            if let Some(Renewal::TtlSeconds(seconds)) = reply.result {
                let _gave_up = asked.answer.send(seconds);
            }
        }
        Some(())
    }
}

/// Takes the waiting renewals to the leader.
pub(super) async fn run(leases: Arc<Leases>, mut waiting: mpsc::Receiver<Asked>) {
    let mut leader = LeaderLink::new(leases.parts.peers.clone());
    let mut together = Vec::new();
    while waiting.recv_many(&mut together, LEASE_RENEWALS_PER_ENTRY_MAX).await > 0 {
        let _answered = leases.ask_together(&mut leader, &mut together).await;
        // Callers without an answer ask again.
        together.clear();
    }
}
