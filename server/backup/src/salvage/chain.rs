//! Finds the entries that lead from one of several states to the newest one that the logs allow. Does no I/O.

use std::collections::BTreeMap;

use kvd_core::ids::{Index, LogId};

/// The entries of all logs, each with the one before it; the first entry follows the zero id.
pub(super) type Links = BTreeMap<LogId, LogId>;

/// The ids from a state to the newest entry that any of the states can reach. The first id is that state's last entry.
///
/// The greatest id belongs to the newest leader, whose log has every entry that was committed before it.
pub(super) fn longest(states: impl Iterator<Item = LogId>, links: &Links) -> Vec<LogId> {
    let mut reached = std::collections::BTreeSet::from_iter(states);
    // An entry has a greater id than the one before it.
    for (id, previous) in links {
        if reached.contains(previous) {
            reached.insert(*id);
        }
    }
    let before = |id: &LogId| links.get(id).copied().filter(|previous| reached.contains(previous));
    let mut chain = Vec::from_iter(std::iter::successors(reached.last().copied(), before));
    chain.reverse();
    chain
}

/// An id for each index after a state's last entry, up to the newest entry of all. Where the links do not tell, it is that
/// of the newest leader whose entry fits, or else one that no log has.
pub(super) fn with_gaps(applied: LogId, links: &Links) -> Vec<LogId> {
    let before = |id: &LogId| {
        let index = Index(id.index.0.checked_sub(1)?);
        let older = || {
            links.range(applied.min(*id)..*id).rev().map(|it| *it.0).find(|it| it.index <= index)
        };
        let fitting = || older().filter(|it| it.index == index).unwrap_or(LogId { index, ..*id });
        Some(links.get(id).copied().filter(|it| it.index == index).unwrap_or_else(fitting))
    };
    let ids = std::iter::successors(links.keys().next_back().copied(), before);
    let mut chain = Vec::from_iter(ids.take_while(|id| id.index > applied.index));
    chain.reverse();
    // Otherwise they are entries of a leader that the state's has replaced.
    if chain.first() > Some(&applied) { chain } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{MemberId, Term};

    use super::*;

    fn id((term, index): (u64, u64)) -> LogId {
        LogId { term: Term(term), node: MemberId(1), index: Index(index) }
    }

    #[test]
    fn the_newest_leader_wins_and_a_hole_ends_the_chain() {
        let links = [((1, 2), (1, 1)), ((1, 3), (1, 2)), ((1, 4), (1, 3)), ((2, 3), (1, 2))];
        let mut links: Links = links.map(|(entry, previous)| (id(entry), id(previous))).into();
        links.insert(id((2, 5)), id((2, 4)));
        let from = |state| longest([id(state)].into_iter(), &links);
        assert_eq!(from((1, 1)), [(1, 1), (1, 2), (2, 3)].map(id));
        assert_eq!(from((2, 4)), [(2, 4), (2, 5)].map(id));
        assert_eq!(from((3, 9)), [id((3, 9))]);
        links.insert(id((3, 8)), id((3, 7)));
        let all = [(1, 2), (2, 3), (2, 4), (2, 5), (3, 6), (3, 7), (3, 8)];
        assert_eq!(with_gaps(id((1, 1)), &links), all.map(id));
        assert_eq!(with_gaps(id((4, 2)), &links), []);
    }
}
