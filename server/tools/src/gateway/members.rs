//! The members behind a gateway. They take turns; one that refuses a connection is tried last for a while.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Endpoint;

/// How long it may take to connect to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The members to which connections are forwarded.
pub(super) struct Members {
    pub(super) endpoints: Vec<Endpoint>,
    /// For each member, when it refused a connection, unless it has accepted one since.
    refused: Mutex<Vec<Option<Instant>>>,
    unhealthy: Vec<AtomicBool>,
    turn: AtomicUsize,
    retry_delay: Duration,
}

impl Members {
    pub(super) fn new(endpoints: &[Endpoint], retry_delay: Duration) -> Self {
        let refused = Mutex::new(vec![None; endpoints.len()]);
        let unhealthy = endpoints.iter().map(|_| AtomicBool::new(false)).collect();
        Self {
            endpoints: endpoints.to_vec(),
            refused,
            unhealthy,
            turn: AtomicUsize::new(0),
            retry_delay,
        }
    }

    /// The place of the member with this name.
    pub(super) fn named(&self, name: &str) -> Option<usize> {
        let name = Some(name.to_ascii_lowercase());
        self.endpoints.iter().position(|endpoint| endpoint.name == name)
    }

    /// Waits for a connection to a member, and remembers if there is none.
    pub(super) async fn reach<T>(
        &self,
        place: usize,
        connecting: impl Future<Output = io::Result<T>>,
    ) -> Option<T> {
        let connected = timeout(CONNECT_TIMEOUT, connecting).await;
        let connected = connected.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()));
        let before = self.note(place, connected.is_err().then(Instant::now));
        if let (Err(error), None) = (&connected, before) {
            let member = self.endpoints[place].url.address();
            tracing::warn!(%error, member, "a member refused a connection and is tried last for a while");
        }
        connected.ok()
    }

    /// Records the answer to a health check.
    pub(super) fn note_health(&self, place: usize, health: anyhow::Result<()>) {
        let member = self.endpoints[place].url.address();
        match (self.unhealthy[place].swap(health.is_err(), Ordering::Relaxed), health) {
            (false, Err(error)) => {
                tracing::warn!(%error, member, "a member is unhealthy and is tried last")
            }
            (true, Ok(())) => tracing::info!(member, "a member is healthy again"),
            _ => {}
        }
    }

    /// The member that the next client begins with.
    pub(super) fn turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// The order in which to try the members, with those last that are unhealthy or refused recently.
    pub(super) fn order(&self, first: usize) -> Vec<usize> {
        let count = self.endpoints.len();
        let mut order: Vec<usize> =
            (0..count).map(|next| first.wrapping_add(next) % count).collect();
        let refused = self.refused.lock();
        order.sort_by_key(|place| {
            let has_refused = refused[*place].is_some_and(|at| at.elapsed() < self.retry_delay);
            (self.unhealthy[*place].load(Ordering::Relaxed), has_refused)
        });
        order
    }

    /// Records whether a member refused a connection, and returns the previous record.
    pub(super) fn note(&self, place: usize, refused: Option<Instant>) -> Option<Instant> {
        let mut all = self.refused.lock();
        std::mem::replace(&mut all[place], refused)
    }
}

#[cfg(test)]
mod tests {
    use super::super::endpoint;
    use super::*;

    #[tokio::test]
    async fn who_refused_comes_last() {
        let endpoints = ["a:1", "b:1", "c:1"].map(|text| endpoint(text).unwrap());
        let members = Members::new(&endpoints, Duration::from_secs(60));
        members.note(1, Some(Instant::now()));
        let orders: Vec<_> = (0..3).map(|_| members.order(members.turn())).collect();
        assert_eq!(orders, [[0, 2, 1], [2, 0, 1], [2, 0, 1]]);
    }
}
