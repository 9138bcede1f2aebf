//! A member's disk is set back to a recent image, while a third member was away.
//!
//! These two could elect a leader that lacks acknowledged entries. So the leader dies as soon as the member that was
//! set back is up, and only then the third one is reachable again. Before that, the leader told the member what it had
//! acknowledged, so it must not elect a leader without these entries. There are no other faults until it has them again:
//! if the leader could not tell it, or lost them, they would be gone.

use kvd_core::ids::Index;
use rand::RngExt;
use turmoil::Sim;

use super::{End, Excuse, Nemesis};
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
    /// The end of the victim's log before it was set back.
    had: Index,
    /// Whether the leader has died since.
    has_told: bool,
}

impl Nemesis {
    /// Takes an image of a follower and cuts the other one off, if there is no other fault.
    pub(super) fn prepare_set_back(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let Some(leader) = self.machines.iter().position(Machine::leads) else { return };
        if self.machines.len() != 3 || !self.is_well() || self.set_back.is_some() {
            return;
        }
        self.coverage.count("disks set back");
        // A fault that waits for the next sync or checkpoint could end the leader before it has told the victim.
        self.machines.iter().for_each(Machine::disarm);
        let away = (leader + self.rng.random_range(1..3)) % 3;
        let victim = 3 - leader - away;
        let at_ms = now_ms + self.rng.random_range(200..1000);
        let image = self.machines[victim].image(self.rng.random());
        self.cut_off(sim, away, u64::MAX);
        let had = Index::default();
        self.set_back =
            Some(SetBack { victim, leader, image, at_ms, is_back: false, had, has_told: false });
    }

    /// Whether no fault is in force, no member is about to stop, and no former leader believes that it still leads.
    fn is_well(&self) -> bool {
        self.ends.is_empty()
            && self.rotten.is_none()
            && self.excuses.iter().all(|excuse| *excuse == Excuse::None)
            && self.machines.iter().all(Machine::is_running)
            && self.machines.iter().filter(|machine| machine.leads()).count() == 1
    }

    /// Takes the next step, if it is due.
    pub(super) fn go_on_with_set_back(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let Some(mut step) = self.set_back.take() else { return };
        if !step.is_back {
            if now_ms >= step.at_ms {
                let node = self.machines[step.victim].node();
                step.had = node.map(|node| node.status().last).unwrap_or_default();
                self.crash(sim, step.victim, false, now_ms);
                self.machines[step.victim].set_back(&step.image);
                self.start(sim, step.victim);
                step.is_back = true;
            }
        } else if step.has_told {
            // A leader's applied index is no measure: after its restart, that is behind what it has committed.
            let node = self.machines[step.victim].node();
            if node.is_some_and(|node| node.status().applied > step.had) {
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
}
