//! A member's disk is set back to a recent image, while a third member was away.
//!
//! These two could elect a leader that lacks acknowledged entries. So the leader dies as soon as the member that was
//! set back is up, and only then the third one is reachable again. Before that, the leader told the member what it had
//! acknowledged, so it must not elect a leader without these entries. There are no other faults until it has them again:
//! if the leader could not tell it, or lost them, they would be gone.

use rand::RngExt;
use turmoil::Sim;

use super::{End, Nemesis};
use crate::machine::{Image, Machine};

/// The remaining steps.
#[derive(Clone, Debug)]
pub(super) struct SetBack {
    pub(super) victim: usize,
    leader: usize,
    /// Taken when the third member was cut off.
    image: Image,
    /// When the follower's disk is set back.
    at_ms: u64,
    is_back: bool,
    /// Whether the leader has died since.
    has_told: bool,
}

impl Nemesis {
    /// Takes an image of a follower and cuts the other one off, if there is no other fault.
    pub(super) fn prepare_set_back(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let Some(leader) = self.machines.iter().position(Machine::leads) else { return };
        let is_well = self.ends.is_empty() && !self.down.contains(&true) && self.rotten.is_none();
        if self.machines.len() != 3 || !is_well || self.set_back.is_some() {
            return;
        }
        self.coverage.count("disks set back");
        let away = (leader + self.rng.random_range(1..3)) % 3;
        let victim = 3 - leader - away;
        let at_ms = now_ms + self.rng.random_range(200..1000);
        let image = self.machines[victim].image(self.rng.random());
        self.cut_off(sim, away, u64::MAX);
        self.set_back =
            Some(SetBack { victim, leader, image, at_ms, is_back: false, has_told: false });
    }

    /// Takes the next step, if it is due.
    pub(super) fn go_on_with_set_back(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let Some(mut step) = self.set_back.take() else { return };
        if !step.is_back {
            if now_ms >= step.at_ms {
                self.crash(sim, step.victim, false, now_ms);
                self.machines[step.victim].set_back(&step.image);
                self.start(sim, step.victim);
                step.is_back = true;
            }
        } else if step.has_told {
            if self.has_all(step.victim) {
                return;
            }
        } else if self.machines[step.victim].node().is_some() {
            self.crash(sim, step.leader, false, now_ms);
            for (at, end) in &mut self.ends {
                if matches!(end, End::Link(..)) {
                    *at = now_ms;
                }
            }
            step.has_told = true;
        }
        self.set_back = Some(step);
    }

    /// Whether this member has applied what a leader has.
    fn has_all(&self, member: usize) -> bool {
        let applied = |machine: &Machine| machine.node().map(|node| node.status().applied);
        let own = applied(&self.machines[member]);
        let mut leaders = self.machines.iter().filter(|machine| machine.leads());
        leaders.any(|leader| own >= applied(leader))
    }
}
