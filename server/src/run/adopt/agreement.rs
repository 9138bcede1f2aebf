//! Decides which log of an old etcd cluster the new cluster continues. Knows no files, network or time.
//!
//! It is one election with a single term:
//!
//! 1. A voter *stands* if it has the newest log among a quorum of members that answer.
//! 2. A member *backs* a candidate whose log is newer than its own; ids decide between equal logs. It first moves etcd's
//!    files away, so that its log never changes again, and it never wins afterwards.
//! 3. A candidate with a quorum of backers *founds* the cluster, and never backs another one afterwards.
//!
//! Two quorums have a common member, and that member changes its vote only after its candidate has backed another one.
//! So there is at most one winner, however old the reports are. Every acknowledged write is in a log of each quorum, and
//! therefore in the newest of them.

use std::collections::{BTreeMap, BTreeSet};

use kvd_etcd_files::{EtcdMember, Position};
use serde::{Deserialize, Serialize};

/// The report of a member that has not joined a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) etcd: EtcdMember,
    pub(super) stage: Stage,
}

/// A member's part in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Waits,
    /// It has converted its data, and asks for votes.
    Stands,
    /// It votes for this member. Only this stage is durable.
    Backs(u64),
}

/// The result of the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Decision {
    /// The member whose log was chosen.
    pub(super) winner: u64,
    /// The end of that log.
    pub(super) last: Position,
    /// See [`EtcdMember::snapshot`].
    pub(super) snapshot: Option<u64>,
    /// The entry at which the new cluster's first state is.
    pub(super) first: Position,
}

/// The report of a member of kvd that has a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) cluster: u64,
    pub(super) id: u64,
    /// `None` if this member did not begin with etcd's data.
    pub(super) decision: Option<Decision>,
    /// The peer URLs of all members.
    pub(super) members: BTreeMap<u64, Vec<String>>,
    /// The members that have a data directory of kvd.
    pub(super) started: BTreeSet<u64>,
}

/// The responses of the cluster's other members in one round.
#[derive(Debug, Default)]
pub(super) struct Heard {
    pub(super) reports: Vec<Report>,
    pub(super) running: Vec<Running>,
    /// The peer URLs at which an etcd answers.
    pub(super) etcds: Vec<String>,
}

/// A member's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait(Obstacle),
    Refuse(Refusal),
    Stand,
    Back(u64),
    Found,
    /// Become a member of the running cluster, which has these members.
    Join(Decision, BTreeMap<u64, Vec<String>>),
}

/// Why a member waits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "etcd still runs at {}: stop etcd on all members of the old cluster, and start kvd there",
        .0.join(" and ")
    )]
    Etcd(Vec<String>),
    #[error(
        "no quorum of the old cluster runs kvd yet, so acknowledged writes could be missing: start kvd on the other \
         members; if they are lost for good, add --force-new-cluster on the one with the newest log"
    )]
    Quorum,
    #[error("member {0:x} has the newest log, and converts it")]
    Newer(u64),
    #[error(
        "this member voted for the log of member {0:x}, which has not started the cluster yet; if that member is lost \
         for good, stop all others, go back to `member.etcd` on those that have it, and start them again"
    )]
    Candidate(u64),
    #[error(
        "member {0:x} has other data than this one: after a restore, use the same snapshot on all members; otherwise \
         stop the member whose data is wrong, and replace it with `kvctl member replace`"
    )]
    OtherData(u64),
    #[error(
        "member {0:x} runs kvd, and knows this member by another data directory: restore or go back on all members, \
         or else put this member's directory of kvd back, or replace it with `kvctl member replace`"
    )]
    Started(u64),
    #[error(
        "etcd went on after member {0:x} had taken over its data, and committed entries that kvd lacks: to keep them, \
         go back to `member.etcd` on all members that run kvd; to drop them, replace this member with `kvctl member \
         replace`"
    )]
    Outrun(u64),
    #[error(
        "two nodes have the data directory of member {0:x}: give each node its own; with etcdutl, restore for each \
         with its --name and --initial-advertise-peer-urls, and the same --initial-cluster"
    )]
    Twin(u64),
}

/// Why a member does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "this member is not in the cluster any more: to take part again it needs an empty data directory and a new id \
         from `kvctl member add`"
    )]
    Removed,
    #[error(
        "--force-new-cluster makes this member the only one, but member {0:x} runs: start without the flag, or stop \
         all others for good first"
    )]
    NotAlone(u64),
}

/// The next step of a member that takes part in the election.
pub(super) fn next_step(own: &Report, heard: &Heard) -> Step {
    if !own.etcd.members.contains_key(&own.etcd.id) {
        return Step::Refuse(Refusal::Removed);
    }
    let reports = heard.reports.iter().map(|report| report.etcd.id);
    if reports.chain(heard.running.iter().map(|running| running.id)).any(|id| id == own.etcd.id) {
        return Step::Wait(Obstacle::Twin(own.etcd.id));
    }
    // An outdated cluster may run beside the right one, so one member that admits this one is enough.
    let steps = heard.running.iter().map(|running| join(&own.etcd, running));
    if let Some(step) = steps.min_by_key(|step| !matches!(step, Step::Join(..))) {
        return step;
    }
    if !heard.etcds.is_empty() {
        return Step::Wait(Obstacle::Etcd(heard.etcds.clone()));
    }
    let (same, other): (Vec<&Report>, Vec<&Report>) =
        heard.reports.iter().partition(|report| report.etcd.snapshot == own.etcd.snapshot);
    match (elect(own, &same), other.first()) {
        (Step::Wait(Obstacle::Quorum), Some(other)) => {
            Step::Wait(Obstacle::OtherData(other.etcd.id))
        }
        (step, _) => step,
    }
}

/// The next step of a member that the operator has told to go on alone.
pub(super) fn next_step_alone(own: &Report, heard: &Heard) -> Step {
    let reports = heard.reports.iter().map(|report| report.etcd.id);
    match (reports.chain(heard.running.iter().map(|running| running.id)).next(), own.stage) {
        (Some(other), _) => Step::Refuse(Refusal::NotAlone(other)),
        _ if !heard.etcds.is_empty() => Step::Wait(Obstacle::Etcd(heard.etcds.clone())),
        (None, Stage::Backs(candidate)) => Step::Wait(Obstacle::Candidate(candidate)),
        (None, Stage::Waits | Stage::Stands) => Step::Found,
    }
}

/// A latecomer may have a newer log than the winner, but those entries were never committed, unless etcd ran again.
fn join(own: &EtcdMember, running: &Running) -> Step {
    match running.decision.filter(|decision| decision.snapshot == own.snapshot) {
        _ if running.started.contains(&own.id) => Step::Wait(Obstacle::Started(running.id)),
        None => Step::Wait(Obstacle::OtherData(running.id)),
        Some(_) if !running.members.contains_key(&own.id) => Step::Refuse(Refusal::Removed),
        Some(decision) if own.committed > decision.last => {
            Step::Wait(Obstacle::Outrun(decision.winner))
        }
        Some(decision) => Step::Join(decision, running.members.clone()),
    }
}

fn elect(own: &Report, others: &[&Report]) -> Step {
    let (newer, older): (Vec<&Report>, Vec<&Report>) =
        others.iter().partition(|other| rank(other) > rank(own));
    let backers = older.iter().filter(|other| other.stage == Stage::Backs(own.etcd.id));
    if may_win(own) && is_quorum(&own.etcd, backers) {
        return Step::Found;
    }
    if let Stage::Backs(candidate) = own.stage
        && !others.iter().any(|other| other.etcd.id == candidate && !may_win(other))
    {
        return Step::Wait(Obstacle::Candidate(candidate));
    }
    let candidates = newer.into_iter().filter(|other| may_win(other));
    match candidates.max_by_key(|other| (other.stage == Stage::Stands, rank(other))) {
        Some(best) if best.stage == Stage::Stands => Step::Back(best.etcd.id),
        Some(best) if is_quorum(&best.etcd, others.iter().chain([&own])) => {
            Step::Wait(Obstacle::Newer(best.etcd.id))
        }
        None if may_win(own) && is_quorum(&own.etcd, older.iter()) => Step::Stand,
        _ => Step::Wait(Obstacle::Quorum),
    }
}

fn rank(report: &Report) -> (Position, u64) {
    (report.etcd.last, report.etcd.id)
}

fn may_win(Report { etcd, stage }: &Report) -> bool {
    let is_voter = etcd.members.get(&etcd.id).is_some_and(|seat| !seat.is_learner);
    is_voter && !matches!(stage, Stage::Backs(_))
}

/// Whether the candidate and these members are a majority of each set of voters that may be in force.
fn is_quorum<'a>(candidate: &EtcdMember, with: impl Iterator<Item = &'a &'a Report>) -> bool {
    let ids: BTreeSet<u64> = with.map(|report| report.etcd.id).chain([candidate.id]).collect();
    candidate.voters.iter().all(|voters| 2 * voters.intersection(&ids).count() > voters.len())
}

#[cfg(test)]
mod tests;
