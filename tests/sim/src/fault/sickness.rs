//! Members that keep running but cannot do their job: their disk stalls, is slow or is full, or calls or packets pass in
//! one direction only.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use turmoil::Sim;

use super::{End, Nemesis};
use crate::machine::{Machine, Part};
use crate::net::NAMES;

/// A fault of one running member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// No sync ends.
    Stalled(Part),
    /// Each sync takes this many milliseconds longer.
    Slow(i64),
    /// The disk has no free space.
    Full,
    /// The peer port swallows all calls, while the member's own calls get their responses.
    Uncallable,
    /// The same for the calls of one other member.
    UncallableByOne,
    /// Packets from the other members are lost.
    Deaf,
    /// Packets to the other members are lost.
    Mute,
}

impl Sickness {
    /// The sicknesses that runs draw from.
    pub const ALL: [Self; 9] = [
        Self::Stalled(Part::Both),
        Self::Stalled(Part::Log),
        Self::Stalled(Part::Checkpoints),
        Self::Slow(150),
        Self::Full,
        Self::Uncallable,
        Self::UncallableByOne,
        Self::Deaf,
        Self::Mute,
    ];

    /// Makes a member sick. The caller calls [`Self::end`] at `until_ms`.
    pub fn begin(self, sim: &Sim<'_>, machines: &[Machine], member: usize, until_ms: u64) {
        let (machine, own) = (&machines[member], NAMES[member]);
        let others = self.parts_from(member, machines.len()).into_iter().map(|at| NAMES[at]);
        match self {
            Self::Stalled(part) => machine.stall_disk(part, Duration::from_millis(until_ms)),
            Self::Slow(added_ms) => machine.add_to_syncs(added_ms),
            Self::Full => machine.fill_disk(0),
            Self::Uncallable | Self::UncallableByOne => {
                machine.swallow_calls(others.map(|other| sim.lookup(other)).collect());
            }
            Self::Deaf => others.for_each(|other| sim.partition_oneway(other, own)),
            Self::Mute => others.for_each(|other| sim.partition_oneway(own, other)),
        }
    }

    /// Cures the member.
    pub fn end(self, sim: &Sim<'_>, machines: &[Machine], member: usize) {
        let (machine, own) = (&machines[member], NAMES[member]);
        let others = self.parts_from(member, machines.len()).into_iter().map(|at| NAMES[at]);
        match self {
            Self::Stalled(_) => {}
            Self::Slow(added_ms) => machine.add_to_syncs(-added_ms),
            Self::Full => machine.empty_disk(),
            Self::Uncallable | Self::UncallableByOne => machine.swallow_calls(Vec::new()),
            Self::Deaf => others.for_each(|other| sim.repair_oneway(other, own)),
            Self::Mute => others.for_each(|other| sim.repair_oneway(own, other)),
        }
    }

    /// The members whose links to the sick one are impaired; none if its disk is sick.
    pub(super) fn parts_from(self, member: usize, members: usize) -> Vec<usize> {
        let count = match self {
            Self::Stalled(_) | Self::Slow(_) | Self::Full => 0,
            Self::UncallableByOne => 1,
            Self::Uncallable | Self::Deaf | Self::Mute => members - 1,
        };
        (1..=count).map(|further| (member + further) % members).collect()
    }

    /// Its name in the counts.
    fn name(self) -> &'static str {
        match self {
            Self::Stalled(Part::Checkpoints) => "stalled checkpoints",
            Self::Stalled(Part::Log | Part::Both) => "stalled logs",
            Self::Slow(_) => "slow disks",
            Self::Full => "full disks",
            Self::Uncallable | Self::UncallableByOne => "peer ports that swallowed calls",
            Self::Deaf | Self::Mute => "members cut off in one direction",
        }
    }

    /// A random one.
    pub fn draw(rng: &mut StdRng) -> Self {
        Self::ALL[rng.random_range(0..Self::ALL.len())]
    }
}

impl Nemesis {
    /// Makes one member sick, most often the leader. Of five members, a second one may get another sickness.
    pub(super) fn sicken(&mut self, sim: &Sim<'_>, sickness: Sickness, until: u64) {
        let leader = self.machines.iter().position(Machine::leads);
        let leader = leader.filter(|_| self.rng.random_bool(0.7));
        let mut victims = vec![(sickness, leader.unwrap_or_else(|| self.any()))];
        if self.machines.len() == 5 && self.rng.random_bool(0.5) {
            victims.push((Sickness::draw(&mut self.rng), self.any()));
        }
        for (sickness, member) in victims {
            tracing::info!(?sickness, member = NAMES[member], until, "sick");
            self.coverage.count(sickness.name());
            sickness.begin(sim, &self.machines, member, until);
            self.ends.push((until, End::Sickness(sickness, member)));
        }
    }

    /// Slows all disks alike, by less than would cause an election. No member counts as sick for that.
    pub(super) fn slow_all(&mut self, until: u64) {
        self.coverage.count("all disks slowed alike");
        let added_ms = (self.machines[0].election_ms() / 6).cast_signed();
        self.machines.iter().for_each(|machine| machine.add_to_syncs(added_ms));
        self.ends.push((until, End::AllSlow(added_ms)));
    }
}
