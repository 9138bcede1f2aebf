//! Writes at each member at a fixed pace, without waiting for earlier writes, and notes when each member last
//! acknowledged one. No fault touches this client's links.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvd_check::{Outcome, PutRequest, Request};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;

use super::Scene;
use super::asker::Asker;
use crate::net::NAMES;
use crate::record::now;

/// Time between two writes at one member.
const PACE: Duration = Duration::from_millis(250);

/// The probes' numbers among clients begin here.
const PROBES: u64 = 1_000;

/// When each member last acknowledged a write; clones share it.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged(Arc<[AtomicU64; NAMES.len()]>);

impl Acknowledged {
    /// The times in simulated milliseconds.
    #[must_use]
    pub fn times_ms(&self) -> [u64; NAMES.len()] {
        self.0.each_ref().map(|time| time.load(Ordering::Relaxed))
    }
}

/// Writes until the limit for recovery has passed after the last repair.
pub async fn work(scene: Scene, acknowledged: Acknowledged) {
    let connections = Asker::at(&scene, PROBES, 0);
    let (mut probes, mut number) = (JoinSet::new(), PROBES);
    while scene.is_probed() {
        for at in 0..scene.members.len() {
            number += 1;
            let (mut asker, acknowledged) = (connections.share(number, at), acknowledged.clone());
            probes.spawn(async move {
                let put = Request::Put(PutRequest::of("probe", number.to_string()));
                let outcome = asker.ask_here(&mut StdRng::seed_from_u64(number), put).await;
                if matches!(outcome, Outcome::Answered { .. }) {
                    acknowledged.0[at].store(now() / 1_000_000, Ordering::Relaxed);
                }
            });
        }
        tokio::time::sleep(PACE).await;
    }
    probes.join_all().await;
}
