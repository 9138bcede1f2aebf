//! Chooses the survivor with the most data among members, stopped directories and backups, for `doctor`, the console,
//! `cluster recover` and `salvage`.
//!
//! Within one history, the newest log has every acknowledged write of the others. So the choice has two parts: order the
//! logs as Raft does, and find the survivors that are not in the history of the first one.

mod rift;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kvd_core::ids::{ClusterId, Index, LogId, MemberId, Term};
use kvd_core::lineage::Lineage;
use kvd_proto::members::{Entry, FactsReply, Part};

pub use self::rift::Rift;
use crate::survey::{Row, name};

/// The form in which data has survived. Among equal logs, a later one is preferred, because it serves sooner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A history in the scheduled backups.
    Backup,
    /// The data directory of a stopped member.
    #[default]
    Directory,
    /// A running member without a vote.
    Learner,
    /// A running member with a vote.
    Voter,
}

/// One copy of a cluster's data. Each fact that is not known has its default.
#[derive(Clone, Debug, Default)]
pub struct Survivor {
    /// For people.
    pub name: String,
    /// Its form.
    pub kind: Kind,
    /// Its cluster. Without one, it is taken to have begun with all others.
    pub cluster: Option<ClusterId>,
    /// Its member.
    pub member: MemberId,
    /// Its history.
    pub lineage: Lineage,
    /// The [marks](kvd_core::lineage::mark) of the data directories that have taken part. They identify a history that
    /// has no id yet.
    pub marks: BTreeMap<MemberId, u64>,
    /// The hashes by which backups name those members.
    pub roster: BTreeSet<u32>,
    /// The members that it knows as removed.
    pub removed: BTreeSet<MemberId>,
    /// Its last entry. Backups and members of 0.3.0 do not name the leader.
    pub last: LogId,
    /// The last entry that it knows to be committed.
    pub committed: LogId,
    /// The revision of its state.
    pub revision: i64,
    /// Some of its entries, each with its [hash](kvd_core::lineage::entry_hash).
    pub entries: BTreeMap<LogId, Option<u64>>,
    /// A hash of its state after some entries.
    pub states: BTreeMap<LogId, u64>,
}

/// The result of [`choose`]. Its numbers are positions among the survivors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The survivor with the newest log. It has the most only if there is no rival.
    pub best: usize,
    /// The survivors that may have acknowledged writes which it lacks.
    pub rivals: Vec<Rival>,
}

/// A survivor outside the history of the best one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rival {
    /// That survivor.
    pub at: usize,
    /// The newer one that does not continue it.
    pub of: usize,
    /// The reason.
    pub rift: Rift,
}

/// Compares all survivors; `None` if there is none. Their order does not change the choice.
#[must_use]
pub fn choose(survivors: &[Survivor]) -> Option<Choice> {
    let rank = |it: &Survivor| {
        let leaders =
            survivors.iter().map(|other| other.last).filter(|last| last.term == it.last.term);
        // An unknown leader must not put a longer log behind the others of its term.
        let assumed = leaders.map(|last| last.node).max().filter(|_| it.last.node == MemberId(0));
        (LogId { node: assumed.unwrap_or(it.last.node), ..it.last }, it.kind, it.member)
    };
    let mut order = Vec::from_iter(0..survivors.len());
    order.sort_by_key(|at| Reverse((rank(&survivors[*at]), &survivors[*at].name)));
    let (mut history, mut rivals) = (Vec::<usize>::new(), Vec::new());
    for at in order {
        // The newest log may not reach back far enough to show a difference.
        let rival =
            |&of: &usize| Some(Rival { at, of, rift: rift::find(&survivors[of], &survivors[at])? });
        match history.iter().find_map(rival) {
            Some(rival) => rivals.push(rival),
            None => history.push(at),
        }
    }
    Some(Choice { best: *history.first()?, rivals })
}

impl Rival {
    /// A phrase for people.
    #[must_use]
    pub fn describe(&self, survivors: &[Survivor]) -> String {
        let (own, newer) = (&survivors[self.at].name, &survivors[self.of].name);
        format!("{own} may have writes that {newer} lacks, because {}", self.rift)
    }
}

impl Survivor {
    /// A member that answers. etcd and older releases report only the end of their logs.
    #[must_use]
    pub fn of_member(row: &Row) -> Option<Self> {
        let state = row.state.as_ref().ok()?;
        let (term, index) = state.last_entry.unwrap_or((0, state.raft_index));
        let mut survivor = Self {
            name: name(row),
            kind: if row.is_learner { Kind::Learner } else { Kind::Voter },
            member: MemberId(row.id),
            last: LogId { term: Term(term), node: MemberId(0), index: Index(index) },
            revision: state.revision,
            ..Self::default()
        };
        state.facts.iter().for_each(|facts| survivor.note(facts));
        Some(survivor)
    }

    /// Adds the entries in a later response of the member.
    pub fn note_entries(&mut self, facts: &FactsReply) {
        self.entries.extend(facts.entries.iter().map(|entry| (log_id(*entry), entry.hash)));
    }

    fn note(&mut self, facts: &FactsReply) {
        self.cluster = facts.status.as_ref().and_then(|it| Some(ClusterId(it.header?.cluster_id)));
        self.lineage = Lineage::decode(&facts.lineage);
        self.last = log_id(facts.last.unwrap_or_default());
        let mut voters = facts.members.iter().filter(|it| it.part() == Part::Voter);
        let is_only_voter = voters.all(|it| it.id == self.member.0);
        self.committed =
            if is_only_voter { self.last } else { log_id(facts.committed.unwrap_or_default()) };
        self.roster = facts.roster.iter().copied().collect();
        self.removed = facts.removed.iter().copied().map(MemberId).collect();
        // A directory that was only restored has not taken part yet.
        let own = facts.own.iter().filter(|_| self.last.node != MemberId(0));
        self.marks =
            own.chain(&facts.members).filter_map(|it| Some((MemberId(it.id), it.mark?))).collect();
    }
}

fn log_id(entry: Entry) -> LogId {
    LogId { term: Term(entry.term), node: MemberId(entry.leader), index: Index(entry.index) }
}
