//! Measures how far the endpoints are, for a client that prefers a near one.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Balance, Endpoint};

/// Questions to each endpoint. The quickest answer counts: the first one includes connecting, and others may be delayed.
const SAMPLES: usize = 4;

/// Measures again and again, until the client is dropped.
pub(super) async fn run(balance: Weak<Balance>) {
    while let Some(balance) = balance.upgrade() {
        balance.move_nearer().await;
        let pause = balance.options.discovery_interval;
        drop(balance);
        sleep(pause).await;
    }
}

impl Balance {
    async fn move_nearer(&self) {
        let endpoints = self.lock().endpoints.clone();
        let mut asked = JoinSet::new();
        for (id, endpoint) in endpoints {
            asked.spawn(async move { Some((id, round_trip(endpoint).await?)) });
        }
        let round_trips = asked.join_all().await.into_iter().flatten().collect();
        let mut pool = self.lock();
        pool.picker.move_nearer(&round_trips);
        let current = pool.picker.current();
        self.now_at(&pool, current);
        // Connections that served only to measure count against the members' limits.
        let others = pool.endpoints.iter().filter(|(id, _)| **id != current);
        others.for_each(|(_, endpoint)| endpoint.disconnect());
    }
}

/// `None` if the endpoint cannot serve all requests.
async fn round_trip(endpoint: Arc<Endpoint>) -> Option<Duration> {
    let mut quickest = Duration::MAX;
    for _ in 0..SAMPLES {
        let health = endpoint.health(Instant::now()).await.ok();
        let health = health.filter(|health| health.has_leader && !health.is_learner)?;
        quickest = quickest.min(health.round_trip);
    }
    Some(quickest)
}
