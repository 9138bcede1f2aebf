//! Keeps leadership away from a member that is a worse leader than another voter ([`crate::handover::choice`]).
//!
//! As a leader, it hands over. Otherwise it stands for election later than the others. It does stand in the end, because
//! it may be the only voter with the last entries.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::handover::Reason;
use crate::handover::choice::Situation;
use crate::health::{Health, Sickness};

/// Compares this member with the others, again and again.
pub(super) struct Steward {
    cluster: Cluster,
    health: Health,
    /// When this member last knew a leader.
    led_at: Instant,
    /// When its log was last seen in a stall of an election timeout or more.
    stalled_at: Option<Instant>,
    /// Why this leader should hand over.
    leaving: Lasting<Reason>,
    link_fault: Lasting<Sickness>,
    troubles: BTreeMap<MemberId, Lasting<Reason>>,
}

impl Steward {
    pub(super) fn new(cluster: Cluster, health: Health) -> Self {
        let (leaving, link_fault, troubles) = (Lasting(None), Lasting(None), BTreeMap::new());
        Self {
            cluster,
            health,
            led_at: Instant::now(),
            stalled_at: None,
            leaving,
            link_fault,
            troubles,
        }
    }

    pub(super) async fn run(mut self) {
        let election = self.cluster.raft.round_timeout();
        loop {
            // Only a leader must act quickly.
            sleep(election / if self.cluster.leads() { 40 } else { 10 }).await;
            self.cluster.handovers.conclude();
            let situation = self.cluster.handovers.situation();
            self.note_troubles(&situation);
            self.note_link_fault(&situation);
            self.consider_standing(&situation);
            self.consider_leaving(&situation).await;
        }
    }

    async fn consider_leaving(&mut self, situation: &Situation) {
        let leadership = self.cluster.raft.own_leadership();
        // The others may replace such a leader before it can hand over. A slow disk alone does not make them.
        let is_grave = |reason: &Reason| reason.is_sickness() && *reason != Reason::DiskSlow;
        if let Some(leadership) = leadership
            && let Some(reason) = situation.trouble(situation.own).filter(is_grave)
        {
            self.cluster.handovers.intend(leadership, reason);
        }
        let choice = leadership.and_then(|_| situation.choose(None));
        let lasted = self.leaving.update(choice.map(|choice| choice.reason));
        if choice.is_none_or(|choice| lasted < choice.after) {
            return;
        }
        // The others may have fallen ill together with this member, after their last reports.
        let handovers = &self.cluster.handovers;
        handovers.refresh().await;
        let choice = handovers.situation().choose(None);
        let lasted = self.leaving.update(choice.map(|choice| choice.reason));
        let Some(choice) = choice.filter(|choice| lasted >= choice.after) else { return };
        self.leaving.update(None);
        if let Err(error) = handovers.follow(choice).await {
            let (target, reason) = (choice.to, choice.reason.name());
            tracing::info!(%error, %target, reason, "leadership was not handed over");
            // An attempt keeps writes out for a while.
            sleep(situation.election).await;
        }
    }

    fn consider_standing(&mut self, situation: &Situation) {
        if self.cluster.leader().is_some() {
            self.led_at = Instant::now();
        }
        if self.health.disk_watch().log_stalled() >= situation.election {
            self.stalled_at = Some(Instant::now());
        }
        let own = situation.present.get(&situation.own);
        let stands = match situation.trouble(situation.own) {
            _ if own.is_some_and(|own| own.fitness.is_fenced) => false,
            // It could not store its own vote. And if all disks stall, the leader falls silent for want of responses,
            // but goes on as soon as they return.
            _ if self.stalled_at.is_some_and(|at| at.elapsed() < situation.election / 2) => false,
            _ if active(Mutant::SickStandsFirst) => true,
            None => true,
            // A leader is known for one election timeout after its last message; the others stand within 1.6.
            Some(_) => self.led_at.elapsed() >= situation.election * 3 / 4,
        };
        self.cluster.raft.allow_standing(stands);
    }

    /// Tells the member's health if calls between it and another member that leads fail in one direction.
    fn note_link_fault(&mut self, situation: &Situation) {
        let (own, election) = (situation.own, situation.election);
        // A former leader that cannot be called learns late of its successor.
        let known = self.cluster.raft.leader();
        let leader = self.cluster.handovers.reported_leader().filter(|it| Some(*it) >= known);
        let (fault, patience) = match leader.map(|it| it.leader) {
            // A member that hears the leader's heartbeats is reached, whatever became of the leader's probe.
            Some(from) if situation.cannot_call(from, own) && known != leader => {
                (Some(Sickness::Unreachable), election)
            }
            // If the fault is the leader's, it hands over meanwhile.
            Some(leader) if situation.cannot_call(own, leader) => {
                (Some(Sickness::CutOff), election * 3 / 2)
            }
            _ => (None, Duration::ZERO),
        };
        let lasted = self.link_fault.update(fault);
        self.health.set_link(fault.filter(|_| lasted >= patience));
    }

    /// Records the members whose sickness has lasted, for the metrics.
    fn note_troubles(&mut self, situation: &Situation) {
        self.troubles.retain(|member, _| situation.present.contains_key(member));
        let sick = situation.present.keys().filter_map(|member| {
            let trouble = situation.trouble(*member).filter(|reason| reason.is_sickness());
            let lasted = self.troubles.entry(*member).or_insert(Lasting(None)).update(trouble);
            let has_lasted =
                |it: &Reason| lasted >= situation.patience(*it).max(situation.election);
            Some((*member, trouble.filter(has_lasted)?))
        });
        self.cluster.handovers.set_sick(sick.collect());
    }
}

/// A finding, and since when it has held without a break.
struct Lasting<T>(Option<(T, Instant)>);

impl<T: Copy + PartialEq> Lasting<T> {
    /// Takes the present finding, and returns how long it has held.
    fn update(&mut self, finding: Option<T>) -> Duration {
        let same = self.0.filter(|(before, _)| Some(*before) == finding);
        self.0 = same.or_else(|| Some((finding?, Instant::now())));
        same.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}
