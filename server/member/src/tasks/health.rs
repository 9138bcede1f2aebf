//! Judges this member's health again and again, and logs each change. It asks the other members for theirs only while
//! it has a fault itself.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvd_core::ids::Index;
use tokio::time::{Instant, sleep};

use crate::agreement::verdict::is_majority;
use crate::cluster::Cluster;
use crate::health::verdict::{Signs, Verdict};
use crate::health::{Condition, Health};

/// Interval between two verdicts.
const INTERVAL: Duration = Duration::from_millis(50);

/// The same while the member is sick, which may last for days.
const SICK_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the member's condition up to date.
pub(super) struct Checkup {
    cluster: Cluster,
    health: Health,
    /// An entry that was known to be committed at this time, and is not in the log yet.
    awaited: Option<(Index, Instant)>,
}

impl Checkup {
    pub(super) fn new(cluster: Cluster, health: Health) -> Self {
        Self { cluster, health, awaited: None }
    }

    pub(super) async fn run(mut self) {
        let mut verdict = Verdict::default();
        loop {
            let before = verdict.condition;
            let is_sick = before.sickness().is_some();
            sleep(if is_sick { SICK_INTERVAL } else { INTERVAL }).await;
            let mut signs = self.signs();
            let mut others_serve = false;
            if is_sick || signs.fault().is_some() {
                others_serve = self.others_serve(&signs).await;
                // If the whole process was paused, the stall has ended by now.
                signs = self.signs();
            }
            verdict = verdict.next(&signs, others_serve, Instant::now());
            if verdict.condition != before {
                self.health.set_condition(verdict.condition);
                tell(verdict.condition, &signs);
            }
        }
    }

    fn signs(&mut self) -> Signs {
        let (last, committed) = (self.cluster.raft.last(), self.cluster.raft.committed());
        let awaited = self.awaited.filter(|(index, _)| *index > last);
        self.awaited = awaited.or((committed > last).then(|| (committed, Instant::now())));
        Signs {
            disk: self.health.disk(),
            link: self.health.link(),
            has_leader: self.cluster.leader().is_some(),
            behind: self.awaited.map_or(Duration::ZERO, |(_, since)| since.elapsed()),
            stall_limit: self.health.stall_limit(),
        }
    }

    /// Whether the voters that are better off than this member are a quorum. It does not wait for the others.
    async fn others_serve(&self, signs: &Signs) -> bool {
        let membership = self.cluster.view().membership().1.clone();
        let (own, peers) = (self.cluster.own_id(), &self.cluster.peers);
        let mut reports = FuturesUnordered::new();
        for (id, urls) in &membership.nodes {
            if *id != own && membership.is_voter(*id) {
                reports.push(async move { (*id, peers.ask(*id, urls, signs.stall_limit).await) });
            }
        }
        let mut better = Vec::new();
        while let Some((id, reply)) = reports.next().await {
            if reply.ok().and_then(|reply| reply.health).is_some_and(|it| signs.is_better(&it)) {
                better.push(id);
            }
            if is_majority(&membership.voters, &better) {
                return true;
            }
        }
        false
    }
}

fn tell(condition: Condition, signs: &Signs) {
    let waited = signs.disk.longest;
    match condition {
        Condition::Healthy => tracing::info!("this member is healthy again and serves clients"),
        Condition::Unready(cause) => tracing::warn!(
            %cause, ?waited,
            "this member is not ready; requests wait, because the other members cannot serve without it"
        ),
        Condition::Sick(cause) => tracing::warn!(
            %cause, ?waited,
            "this member is sick and refuses requests, so that clients use the other members"
        ),
    }
}
