//! Ends expired leases while this member leads.
//!
//! Each lease is ended by its own entry, so that no entry deletes the keys of several leases. A majority confirms
//! leadership first, and each entry is written only under the confirmed leadership, so a leader that was paused ends
//! nothing. The entries are proposed in batches, one batch at a time, so that clients' writes come in between. Time
//! without a leader does not count, because clients could not renew.
//!
//! While this cluster follows another one, expired leases are renewed instead.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::codec;
use kvd_core::command::{Command, HOLD, LeaseExpire, LeaseRenew, Proposal};
use kvd_core::ids::LeaseId;
use kvd_core::lease::deadlines::Overdue;
use tokio::time::Instant;

use super::pace::{Pace, fitting};
use super::{Leases, Parts};
use crate::peer::pool::until;
use crate::raft::Leadership;

impl Leases {
    /// Ends leases until this member's state turns out to be wrong: a wrong state must not end leases.
    pub(crate) async fn end_expired(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.parts.fence.raised() => {}
            () = self.end_when_due() => {}
        }
    }

    async fn end_when_due(&self) {
        let Parts { raft, peers, clock, .. } = &self.parts;
        let (mut changes, mut pace) = (raft.leadership_changes(), Pace::new());
        // The time in which clients could not renew, up to the last look; and the leader at that look.
        let (mut outage, mut looked_at, mut known) = (Duration::ZERO, Instant::now(), None);
        loop {
            let thawed = peers.presence().thawed();
            let (at, leader) = (
                std::mem::replace(&mut looked_at, Instant::now()),
                changes.borrow_and_update().known(),
            );
            outage +=
                if known.is_some() { peers.presence().frozen_since(at) } else { at.elapsed() };
            if leader.is_some() {
                self.forgive(std::mem::take(&mut outage));
            }
            let leads = leader.is_some_and(|it| self.is_own(it));
            let next = clock.next().filter(|_| leads);
            // A new leader also begins with a batch, so that the others soon learn what it knows of earlier renewals.
            let is_new = std::mem::replace(&mut known, leader) != leader;
            if leads && (is_new || next.is_some_and(|next| next <= looked_at)) {
                let has_led = self.end_batch(&mut pace).await;
                known = known.filter(|_| has_led);
                continue;
            }
            tokio::select! {
                () = until(next) => {}
                () = clock.sooner(), if leads => {}
                _ = changes.changed() => {}
                () = thawed => {}
            }
        }
    }

    /// Extends all leases by a time without a leader, if that was longer than it takes to replace one.
    fn forgive(&self, outage: Duration) {
        if outage > 2 * self.parts.peers.timing().election {
            let ms = outage.as_millis();
            tracing::info!(ms, "all leases were extended by the time without a leader");
            self.parts.clock.forgive(outage);
        }
    }

    /// Ends a batch of expired leases. Returns whether this member led all the time. Leases that could not be ended are
    /// tried again after a while.
    async fn end_batch(&self, pace: &mut Pace) -> bool {
        let Some(leadership) = self.parts.raft.own_leadership() else {
            return false;
        };
        // Leadership is confirmed before any lease is taken, because entries applied meanwhile may have renewed some. A
        // lease that was taken is offered again only after seconds. The confirmation also waits its turn on the thread
        // that serves clients and watchers, so batches slow down while that thread is busy.
        let Ok(Some(view)) = self.confirm(leadership).await else {
            tracing::debug!("leases are not ended: leadership was not confirmed");
            tokio::time::sleep(self.parts.peers.timing().heartbeat).await;
            return false;
        };
        let mut overdue = self.parts.clock.take_overdue(pace.leases());
        let (taken, begun) = (overdue.len(), Instant::now());
        if view.lease_terms(HOLD).is_some() {
            let held = overdue.extract_if(.., |overdue| overdue.id != HOLD);
            let ids: Vec<_> = held.map(|overdue| overdue.id).collect();
            if !ids.is_empty() && !self.prolong(leadership, ids).await {
                return false;
            }
        }
        let mut rest = &overdue[..];
        while !rest.is_empty() {
            let some;
            (some, rest) = rest.split_at(fitting(rest, |lease| view.lease_answer_bytes(lease.id)));
            // Consensus appends the proposals that wait together in one step.
            let ends = some.iter().map(|overdue| self.end(leadership, *overdue));
            if join_all(ends).await.contains(&false) {
                return false;
            }
        }
        if taken > 0 {
            pace.note(taken, begun.elapsed());
        }
        true
    }

    /// Renews expired leases. Returns whether this member still leads.
    async fn prolong(&self, leadership: Leadership, ids: Vec<LeaseId>) -> bool {
        let command = Command::LeaseRenew(LeaseRenew { ids });
        let proposal = codec::encode_proposal(&Proposal::internal(command));
        self.parts.raft.write_as(leadership, proposal).await.is_ok()
    }

    /// Ends one lease. Returns whether this member still leads.
    async fn end(&self, leadership: Leadership, overdue: Overdue) -> bool {
        let Overdue { id, granted_at } = overdue;
        let command = Command::LeaseExpire(LeaseExpire { id, granted_at });
        let proposal = codec::encode_proposal(&Proposal::internal(command));
        match self.parts.raft.write_as(leadership, proposal).await {
            Ok(applied) => {
                if let Err(rejection) = applied.outcome {
                    tracing::debug!(lease = id.0, %rejection, "a lease was not ended");
                }
                true
            }
            Err(error) => {
                tracing::debug!(lease = id.0, ?error, "a lease was not ended");
                false
            }
        }
    }
}
