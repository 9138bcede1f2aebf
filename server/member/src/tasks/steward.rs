//! Asks for [the verdict](crate::verdict) at each tick and at each change of the leader, and acts on it.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Fuse, FusedFuture as _};
use kvd_core::ids::Index;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::news::News;
use super::outgrown::Outgrown;
use crate::cluster::Cluster;
use crate::handover::Reason;
use crate::health::{Condition, Health, Sickness};
use crate::raft::{Lead, empty_proposal};
use crate::verdict::{Judge, Signs};

/// Judges this member again and again.
pub(super) async fn run(cluster: Cluster, health: Health, mut news: News, mut outgrown: Outgrown) {
    let Cluster { raft, peers, handovers, budgets, .. } = &cluster;
    let (mut leads, mut probed) = (raft.leadership_changes(), peers.probed());
    let (mut handing_over, mut standing) = (pin!(Fuse::terminated()), pin!(Fuse::terminated()));
    let (mut judge, mut now, mut judged_at) = (Judge::default(), Duration::ZERO, Instant::now());
    let mut giving_up = pin!(Fuse::terminated());
    // An entry that was known to be committed at this time, and is not in the log yet.
    let mut awaited: Option<(Index, Duration)> = None;
    loop {
        now += peers.presence().ran_since(std::mem::replace(&mut judged_at, Instant::now()));
        let (lead, last, committed) = (*leads.borrow_and_update(), raft.last(), raft.committed());
        awaited = awaited.into_iter().chain([(committed, now)]).find(|(index, _)| *index > last);
        let behind = awaited.map_or(Duration::ZERO, |(_, since)| now - since);
        let signs =
            Signs { now, disk: health.disk(), lead, reported: handovers.reported_leader(), behind };
        let situation = handovers.situation();
        let verdict = judge.next(&situation, &signs);

        if verdict.condition != health.condition() {
            health.set_condition(verdict.condition);
            tell(verdict.condition);
        }
        if verdict.hands_over.is_some() && handing_over.is_terminated() {
            handing_over.set(hand_over(&cluster).fuse());
        }
        // Consensus takes no message while it waits for the disk.
        if verdict.stands && standing.is_terminated() {
            standing.set(raft.stand().fuse());
        }
        // The others may replace such a leader before it can hand over. A slow disk alone does not make them.
        if let Some(leadership) = raft.own_leadership()
            && let Some(reason @ Reason::Sick(cause)) = situation.trouble(situation.own)
            && cause != Sickness::DiskSlow
        {
            handovers.intend(leadership, reason);
        }
        handovers.conclude();
        handovers.set_sick(verdict.sick);
        news.tell(lead, &situation);
        let writers =
            Vec::from_iter(peers.table().values().filter_map(|it| peers.present(it)?.writers));
        budgets.writes.note_others(writers.into_iter());
        if giving_up.is_terminated()
            && let Some(attempt) = outgrown.look(&situation, now)
        {
            giving_up.set(attempt.fuse());
        }

        let tick = situation.timing.tick();
        let next = peers.presence().next_tick(tick).min(judged_at + verdict.holds.min(tick));
        tokio::select! {
            biased;
            () = &mut handing_over => {}
            () = &mut giving_up => {}
            // If consensus has ended, its own task says why.
            _stood = &mut standing => {}
            _ = timeout_at(next, leads.changed()) => {}
            _ = probed.changed(), if !matches!(lead, Lead::Known(_)) => {}
        }
    }
}

async fn hand_over(cluster: &Cluster) {
    let handovers = &cluster.handovers;
    // The others may have fallen ill together with this member, after their last reports. A disk shows that only when
    // it is written.
    if let Some(leadership) = cluster.raft.own_leadership() {
        let written = cluster.raft.write_as(leadership, empty_proposal());
        let _in_time = timeout(2 * cluster.peers.timing().turn(), written).await;
    }
    handovers.refresh().await;
    let situation = handovers.situation();
    if let Some(choice) = situation.choose(None).filter(|_| cluster.leads())
        && let Err(error) = handovers.follow(choice).await
    {
        let (target, reason) = (choice.to, choice.reason.name());
        tracing::info!(%error, %target, reason, "leadership was not handed over");
        // An attempt keeps writes out for a while.
        sleep(situation.timing.election).await;
    }
}

fn tell(condition: Condition) {
    match condition {
        Condition::Healthy => tracing::info!("this member is healthy again and serves clients"),
        Condition::Unready(cause) => tracing::warn!(
            %cause,
            "this member is not ready, so that new clients use the other members; its requests may wait"
        ),
        Condition::Sick(cause) => tracing::warn!(
            %cause,
            "this member is sick and refuses requests, so that clients use the other members"
        ),
    }
}
