//! Counts for a moment who asks for how much, and derives from that each member's part of the window.

use std::collections::{BTreeMap, BTreeSet};

use kvd_core::ids::MemberId;
use kvd_proto::peer::{Allotment, Demand, Surcharge};

/// Each member may use at least one of so many parts of the window, so that a client who begins there need not wait for the
/// next census.
pub(super) const PARTS_MAX: u64 = 8;

/// The most surcharges for one member, because each reply carries them. Further users get a share on each member.
const SURCHARGES_MAX: usize = 16;

/// The member that counts; no real one has this id.
pub(super) const HERE: MemberId = MemberId(0);

#[derive(Debug, Default)]
pub(super) struct Census {
    /// By user, member, connection and kind.
    flows: BTreeMap<[u64; 4], Counted>,
}

#[derive(Debug, Default)]
struct Counted {
    cost: u64,
    waited: bool,
}

/// The parts of the members at which requests wait. Users get equal parts, and so do the connections of one user.
#[derive(Debug, Default)]
pub(super) struct Parts(BTreeMap<MemberId, Part>);

#[derive(Debug, Default)]
struct Part {
    of_window: f64,
    surcharges: Vec<Surcharge>,
}

impl Census {
    pub(super) fn count(&mut self, member: MemberId, demand: Demand) {
        let flow = [demand.user, member.0, demand.connection, demand.kind];
        let counted = self.flows.entry(flow).or_default();
        counted.cost = counted.cost.saturating_add(demand.cost);
        counted.waited |= demand.waited;
    }

    /// The cost of each flow.
    pub(super) fn costs(&self) -> impl Iterator<Item = ([u64; 4], u64)> {
        self.flows.iter().map(|(flow, counted)| (*flow, counted.cost))
    }

    pub(super) fn parts(&self) -> Parts {
        let mut users = BTreeMap::<u64, BTreeMap<MemberId, BTreeSet<u64>>>::new();
        for (&[user, member, connection, _], _) in self.flows.iter().filter(|(_, it)| it.waited) {
            users.entry(user).or_default().entry(MemberId(member)).or_default().insert(connection);
        }
        let mut parts = BTreeMap::<MemberId, Part>::new();
        for (&user, members) in &users {
            let everywhere: usize = members.values().map(BTreeSet::len).sum();
            for (member, here) in members {
                let part = parts.entry(*member).or_default();
                part.of_window += here.len() as f64 / (everywhere * users.len()) as f64;
                if members.len() > 1 && users.len() > 1 && part.surcharges.len() < SURCHARGES_MAX {
                    let percent = (100 * everywhere / here.len()) as u64;
                    part.surcharges.push(Surcharge { user, percent });
                }
            }
        }
        Parts(parts)
    }
}

impl Parts {
    /// A member's part of a window. While no request waits anywhere, each may use all of it.
    pub(super) fn allot(&self, member: MemberId, window: u64) -> Allotment {
        let part = self.0.get(&member);
        let of_window = if self.0.is_empty() { 1.0 } else { part.map_or(0.0, |it| it.of_window) };
        let surcharges = part.map(|part| part.surcharges.clone()).unwrap_or_default();
        Allotment { cost: scaled(window, of_window).max(window / PARTS_MAX), surcharges }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it drops a fraction, and saturates")]
pub(super) fn scaled(cost: u64, factor: f64) -> u64 {
    (cost as f64 * factor) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From rows of user, member, connection and cost. Requests of a high cost have waited.
    fn census(rows: &[[u64; 4]]) -> Census {
        let mut census = Census::default();
        for &[user, member, connection, cost] in rows {
            let demand = Demand { user, connection, kind: 0, cost, waited: cost > 50 };
            census.count(MemberId(member), demand);
        }
        census
    }

    #[test]
    fn members_get_the_parts_of_their_clients() {
        let costs = |rows| [1, 2, 3].map(|at| census(rows).parts().allot(MemberId(at), 1200).cost);
        assert_eq!(costs(&[[7, 1, 1, 9]]), [1200; 3]);
        assert_eq!(costs(&[[7, 1, 1, 99], [7, 2, 1, 9]]), [1200, 150, 150]);
        let connections = [[7, 1, 1, 99], [7, 1, 2, 99], [7, 1, 3, 99], [7, 2, 1, 99]];
        assert_eq!(costs(&connections), [900, 300, 150]);
        let users = [[7, 1, 1, 99], [7, 1, 2, 99], [7, 1, 3, 99], [8, 2, 1, 99]];
        assert_eq!(costs(&users), [600, 600, 150]);
    }

    #[test]
    fn a_user_gains_nothing_by_using_more_members() {
        let parts = census(&[[7, 1, 1, 99], [7, 2, 1, 99], [8, 1, 2, 99]]).parts();
        let (first, second) = (parts.allot(MemberId(1), 1200), parts.allot(MemberId(2), 1200));
        assert_eq!((first.cost, second.cost), (900, 300));
        // So that user gets 300 of the 900.
        assert_eq!(first.surcharges, [Surcharge { user: 7, percent: 200 }]);
    }
}
