//! Joins the members' memories of their leaders; pure.

use std::collections::BTreeMap;

use kvd_member::limits::LEADERS_REMEMBERED;
use kvd_proto::insight::Leadership;
use kvd_proto::peer::SeenLeader;

/// The leaders that any member remembers, the newest first. Each memory comes with the time at which it arrived.
pub(super) fn merge(memories: &[(u64, Vec<SeenLeader>)]) -> Vec<Leadership> {
    let key = |seen: &SeenLeader| (seen.term, seen.leader);
    let mut all: BTreeMap<(u64, u64), (Leadership, u32)> = BTreeMap::new();
    for (arrived_ms, leaders) in memories {
        for seen in leaders {
            let ((term, leader), since_ms) = (key(seen), arrived_ms.saturating_sub(seen.age_ms));
            let new = || (Leadership { term, leader, since_ms, reason: String::new() }, 0);
            let (known, _) = all.entry(key(seen)).or_insert_with(new);
            known.since_ms = known.since_ms.min(since_ms);
        }
    }
    for (_, leaders) in memories {
        let mut previous = None;
        for seen in leaders {
            // A member that has missed a leader tells why an earlier one ended.
            let before = all.range(..key(seen)).next_back().map(|(key, _)| *key);
            if previous.replace(key(seen)) == before
                && let Some((known, specificity)) = all.get_mut(&key(seen))
                && seen.specificity > *specificity
            {
                known.reason.clone_from(&seen.reason);
                *specificity = seen.specificity;
            }
        }
    }
    all.into_values().rev().take(LEADERS_REMEMBERED).map(|(leadership, _)| leadership).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_reason_counts_unless_its_member_missed_a_leader() {
        let seen = |term, age_ms, specificity, reason: &str| SeenLeader {
            term,
            leader: 7,
            age_ms,
            reason: reason.to_owned(),
            specificity,
        };
        let memories = [
            (
                1000,
                vec![seen(1, 900, 1, "first"), seen(2, 500, 2, "silent"), seen(3, 90, 2, "silent")],
            ),
            (1000, vec![seen(1, 800, 1, "first"), seen(2, 490, 3, "gone")]),
            (2000, vec![seen(1, 1950, 1, "first"), seen(3, 1000, 3, "gone")]),
            (1000, vec![seen(4, 10, 1, "first")]),
        ];
        let merged = merge(&memories);
        let merged: Vec<_> = merged.iter().map(|it| (it.term, it.since_ms, &*it.reason)).collect();
        assert_eq!(merged, [(4, 990, ""), (3, 910, "silent"), (2, 500, "gone"), (1, 50, "first")]);
    }
}
