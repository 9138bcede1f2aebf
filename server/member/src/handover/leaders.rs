//! The last leaders that this member has known, and why each one's predecessor ended.

use std::collections::BTreeMap;

use kvd_proto::peer::SeenLeader;
use tokio::time::Instant;

use super::Reason;
use crate::health::Sickness::{CutOff, DiskFull, DiskSlow, DiskStalled, Unreachable};
use crate::limits::LEADERS_REMEMBERED;
use crate::raft::Leadership;

/// Why a leadership ended, or why there was none before. A later variant says more: a leader that has handed over may
/// stop afterwards, and every leader that has ended is silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ending {
    /// The cluster was founded.
    Founded,
    /// Nothing is known, so an election timeout has passed.
    Silent,
    /// The leader's host refused connections to it.
    Gone,
    HandedOver(Reason),
}

impl Ending {
    /// A phrase for people, and its rank among the reasons of all members.
    fn told(self) -> (u32, String) {
        let why = match self {
            Self::Founded => return (1, "the first election".to_owned()),
            Self::Silent => return (2, "no leader was heard for an election timeout".to_owned()),
            Self::Gone => return (3, "the previous leader's process ended".to_owned()),
            Self::HandedOver(Reason::Requested) => "on request",
            Self::HandedOver(Reason::Avoided) => "because it runs with --avoid-leadership",
            Self::HandedOver(Reason::Sick(DiskSlow)) => "because its disk was slow",
            Self::HandedOver(Reason::Sick(DiskFull)) => "because its disk was full",
            Self::HandedOver(Reason::Sick(CutOff)) => "because it could not call other members",
            Self::HandedOver(Reason::Sick(Unreachable)) => {
                "because other members could not call it"
            }
            Self::HandedOver(Reason::Sick(DiskStalled)) => "because its disk stalled",
            Self::HandedOver(Reason::Diverged) => "because its state differed from the quorum's",
            Self::HandedOver(Reason::Removed) => "before its removal",
            Self::HandedOver(Reason::Stopping) => "before it stopped",
        };
        (4, format!("the previous leader handed over {why}"))
    }
}

/// The leaders since this process started.
#[derive(Debug, Default)]
pub(super) struct Leaders {
    /// When each was first known, and whether it was the first of a cluster that this member founded.
    seen: BTreeMap<Leadership, (Instant, bool)>,
    /// An ending may be known before or after the successor.
    endings: BTreeMap<Leadership, Ending>,
}

impl Leaders {
    pub(super) fn note(&mut self, leadership: Leadership, now: Instant, founds: bool) {
        let is_first = founds && self.seen.is_empty();
        self.seen.entry(leadership).or_insert((now, is_first));
        if self.seen.len() > LEADERS_REMEMBERED {
            self.seen.pop_first();
        }
    }

    pub(super) fn note_ending(&mut self, leadership: Leadership, ending: Ending) {
        let known = self.endings.entry(leadership).or_insert(ending);
        *known = ending.max(*known);
        if self.endings.len() > LEADERS_REMEMBERED {
            self.endings.pop_first();
        }
    }

    /// The oldest first. Each reason is about the leader before it in this list.
    pub(super) fn list(&self, now: Instant) -> Vec<SeenLeader> {
        let mut previous = None;
        let seen = self.seen.iter().map(|(leadership, (since, is_first))| {
            let ending = match previous.replace(leadership) {
                Some(previous) => self.endings.get(previous).copied().or(Some(Ending::Silent)),
                None => is_first.then_some(Ending::Founded),
            };
            let (specificity, reason) = ending.map(Ending::told).unwrap_or_default();
            let age_ms = crate::presence::millis(now - *since);
            let (term, leader) = (leadership.term.0, leadership.leader.0);
            SeenLeader { term, leader, age_ms, reason, specificity }
        });
        seen.collect()
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{MemberId, Term};

    use super::*;

    #[test]
    fn the_most_specific_ending_explains_the_next_leader() {
        let (mut leaders, now) = (Leaders::default(), Instant::now());
        let of = |term| Leadership { term: Term(term), leader: MemberId(1) };
        leaders.note_ending(of(2), Ending::Gone);
        [1, 2, 4, 5, 5].into_iter().for_each(|term| leaders.note(of(term), now, true));
        leaders.note_ending(of(4), Ending::HandedOver(Reason::Stopping));
        leaders.note_ending(of(4), Ending::Gone);
        let ranks = |leaders: &Leaders| -> Vec<_> {
            leaders.list(now).iter().map(|it| (it.term, it.specificity)).collect()
        };
        assert_eq!(ranks(&leaders), [(1, 1), (2, 2), (4, 3), (5, 4)]);
        (6..1000).for_each(|term| leaders.note(of(term), now, true));
        assert_eq!((ranks(&leaders).len(), ranks(&leaders)[0]), (LEADERS_REMEMBERED, (936, 0)));
    }
}
