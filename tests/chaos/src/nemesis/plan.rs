//! Draws the faults of a run from its seed, and says which links a fault of the network cuts. It does no I/O.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::fault::Fault;
use crate::network::Link;

/// Faults that happen together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Episode {
    /// In the order in which they begin.
    pub(super) faults: Vec<Fault>,
    /// All members in the order in which faults take them, each as its distance from the leader.
    pub(super) order: Vec<usize>,
    /// Members that each fault takes.
    pub(super) victims: usize,
    /// The seed of the faults' own choices.
    pub(super) seed: u64,
}

/// The episodes of a run. Each round has every fault once; every other round aims at the leader.
pub(super) struct Plan {
    random: StdRng,
    faults: Vec<Fault>,
    left: Vec<Fault>,
    rounds: u64,
    members: usize,
    mix: usize,
}

impl Plan {
    /// Episodes of up to `mix` of these faults.
    pub(super) fn new(seed: u64, faults: Vec<Fault>, members: usize, mix: usize) -> Self {
        let (random, mix) = (StdRng::seed_from_u64(seed), mix.min(members));
        Self { random, faults, left: Vec::new(), rounds: 0, members, mix }
    }
}

impl Iterator for Plan {
    type Item = Episode;

    fn next(&mut self) -> Option<Episode> {
        if self.left.is_empty() {
            self.left.clone_from(&self.faults);
            self.left.shuffle(&mut self.random);
            self.rounds += 1;
        }
        let mut faults = vec![self.left.pop()?];
        for _ in 1..self.mix {
            let other = self.faults[self.random.random_range(0..self.faults.len())];
            if !faults.iter().any(|fault| collide(*fault, other)) {
                faults.push(other);
            }
        }
        faults.sort_unstable();
        let mut order: Vec<usize> = (0..self.members).collect();
        order[1..].shuffle(&mut self.random);
        order.rotate_left(usize::from(self.rounds.is_multiple_of(2)));
        let minority = if faults.len() == 1 { (self.members - 1) / 2 } else { 1 };
        let victims = self.random.random_range(1..=minority.max(1));
        Some(Episode { faults, order, victims, seed: self.random.random() })
    }
}

/// Whether two faults cannot happen together. No store survives if a quorum loses its data.
fn collide(one: Fault, other: Fault) -> bool {
    let both = |test: fn(Fault) -> bool| test(one) && test(other);
    one == other
        || one.is_step()
        || other.is_step()
        || both(Fault::is_of_network)
        || both(Fault::costs_data)
}

/// The link between two positions in the order of members. The first `victims` positions are the minority, and
/// `is_outward` chooses the direction of a one-way partition.
pub(super) fn link(
    fault: Fault,
    members: usize,
    victims: usize,
    is_outward: bool,
    (from, to): (usize, usize),
) -> Link {
    let crosses = (from < victims) != (to < victims);
    let is_cut = match fault {
        Fault::Delay if crosses => {
            let (delay, jitter) = (Duration::from_millis(100), Duration::from_millis(30));
            return Link { delay, jitter, ..Link::default() };
        }
        Fault::Loss if crosses => return Link { loss_percent: 20, ..Link::default() },
        Fault::PartitionMajority | Fault::PartitionFlap => crosses,
        Fault::PartitionOneWay => crosses && (from < victims) == is_outward,
        Fault::PartitionBridge => from.min(to) < members / 2 && from.max(to) > members / 2,
        // Three members in a ring would all reach each other, so their ring is open.
        Fault::PartitionRing if members == 3 => from + to == 3,
        Fault::PartitionRing => {
            let distance = from.abs_diff(to).min(members - from.abs_diff(to));
            distance > (members / 2).div_ceil(2)
        }
        _ => false,
    };
    Link { is_cut, ..Link::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_and_each_round_has_every_fault() {
        let all = ["all", "operator"].map(|word| Fault::named(word).unwrap()).concat();
        let draw = |seed| Plan::new(seed, all.clone(), 5, 3).take(all.len()).collect::<Vec<_>>();
        assert!(draw(1) == draw(1) && draw(1) != draw(2));
        for seed in 0..100 {
            let episodes = draw(seed);
            assert!(all.iter().all(|fault| episodes.iter().any(|it| it.faults.contains(fault))));
            let is_mixed = |it: &&Episode| it.faults.len() > 1;
            assert!(
                episodes.iter().filter(is_mixed).flat_map(|it| &it.faults).all(|it| !it.is_step())
            );
            let costs = |it: &Episode| it.faults.iter().filter(|fault| fault.costs_data()).count();
            assert!(episodes.iter().all(|it| costs(it) <= 1 && it.order[0] == 0));
        }
        assert_eq!(Plan::new(0, Vec::new(), 3, 1).next(), None);
    }

    #[test]
    fn partitions_have_their_shapes() {
        let reached = |fault, members: usize| -> Vec<usize> {
            let is_open = |from, to| !link(fault, members, 2, true, (from, to)).is_cut;
            (0..members).map(|from| (0..members).filter(|to| is_open(from, *to)).count()).collect()
        };
        assert_eq!(reached(Fault::PartitionMajority, 5), [2, 2, 3, 3, 3]);
        assert_eq!(reached(Fault::PartitionOneWay, 5), [2, 2, 5, 5, 5]);
        assert_eq!(reached(Fault::PartitionBridge, 5), [3, 3, 5, 3, 3]);
        assert_eq!(reached(Fault::PartitionRing, 5), [3; 5]);
        assert_eq!(reached(Fault::PartitionRing, 7), [5; 7]);
        assert_eq!(reached(Fault::PartitionRing, 3), [3, 2, 2]);
    }
}
