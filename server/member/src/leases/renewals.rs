//! Writes renewals to the log. One entry is in flight and one is gathering; all waiting renewals share them.
//!
//! The same task notes the time left of leases. So in one leader's log, no note follows a renewal that it did not take
//! into account.

use std::sync::Arc;

use kvd_core::codec;
use kvd_core::command::{Command, LeaseRenew, Proposal};
use kvd_core::ids::LeaseId;
use kvd_core::outcome::Response;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::{Leases, Parts};
use crate::apply::Published;
use crate::apply::lease_clock::LeaseClock;
use crate::error::Unavailable;
use crate::limits::{LEASE_REMAINING_INTERVAL, LEASE_RENEWALS_PER_ENTRY_MAX};

/// A renewal that waits for an entry.
pub(super) struct Join {
    id: LeaseId,
    answer: oneshot::Sender<Renewed>,
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewed {
    /// Seconds granted; zero if there is no such lease.
    Granted(i64),
    /// The lease expired before the entry was proposed.
    Overdue,
    /// This member does not lead, or lost leadership before the entry was committed.
    NotLeading,
}

impl Leases {
    /// Joins the entry that has not been proposed yet.
    pub(super) async fn join(&self, id: LeaseId) -> Result<Renewed, Unavailable> {
        let (answer, renewed) = oneshot::channel();
        let join = Join { id, answer };
        self.join.send(join).await.map_err(|_closed| Unavailable::Stopped)?;
        renewed.await.map_err(|_closed| Unavailable::Stopped)
    }

    async fn renew_all(&self, batch: &mut Vec<Join>) {
        let clock = &self.parts.clock;
        // Callers that gave up no longer need an answer.
        batch.retain(|join| !join.answer.is_closed());
        let Some(leadership) = self.parts.raft.own_leadership() else {
            return answer(batch, |_| Renewed::NotLeading);
        };
        let proposed = clock.now();
        let overdue = batch.extract_if(.., |join| !clock.begin_renewal(join.id, proposed));
        answer(&mut overdue.collect(), |_| Renewed::Overdue);
        if batch.is_empty() {
            return;
        }
        let ids: Vec<LeaseId> = batch.iter().map(|join| join.id).collect();
        let command = Command::LeaseRenew(LeaseRenew { ids: ids.clone() });
        let proposal = codec::encode_proposal(&Proposal::internal(command));
        let granted = match self.parts.raft.write_as(leadership, proposal).await {
            Ok(applied) => match applied.outcome {
                Ok(Response::LeaseRenew(granted)) => Some(granted),
                _ => None,
            },
            Err(error) => {
                tracing::debug!(?error, "leases were not renewed");
                None
            }
        };
        clock.end_renewals(&ids, granted.is_some().then_some(proposed));
        match granted {
            Some(granted) => {
                assert_eq!(
                    granted.len(),
                    ids.len(),
                    "a client would be told the time of another lease"
                );
                answer(batch, |place| Renewed::Granted(granted[place]));
            }
            None => answer(batch, |_| Renewed::NotLeading),
        }
    }
}

fn answer(batch: &mut Vec<Join>, of: impl Fn(usize) -> Renewed) {
    for (place, join) in batch.drain(..).enumerate() {
        let _client_gone = join.answer.send(of(place));
    }
}

/// Writes renewals and notes.
pub(super) async fn run(leases: Arc<Leases>, mut waiting: mpsc::Receiver<Join>) {
    let mut batch = Vec::new();
    let Parts { published, clock, .. } = &leases.parts;
    let (mut noted_to, mut due) = (None, Instant::now());
    // It lives as long as the task, because each new one would stay among those that wait for the next entry.
    let mut noting = Box::pin(until_note(published, clock, due));
    loop {
        tokio::select! {
            // Takes nothing out of the channel unless this branch is chosen.
            _ = waiting.recv_many(&mut batch, LEASE_RENEWALS_PER_ENTRY_MAX) => {
                leases.renew_all(&mut batch).await;
            }
            () = &mut noting => {
                noted_to = leases.note_remaining(noted_to).await;
                clock.set_noting(&[]);
                due = Instant::now() + LEASE_REMAINING_INTERVAL;
                noting.set(until_note(published, clock, due));
            }
        }
    }
}

/// Returns at this time or later, once there is a lease.
async fn until_note(published: &Published, clock: &LeaseClock, mut due: Instant) {
    loop {
        sleep_until(due).await;
        let applied = published.applied();
        if clock.next().is_some() {
            return;
        }
        published.at_least(applied.next()).await;
        due = Instant::now() + LEASE_REMAINING_INTERVAL;
    }
}
