//! Logs that are damaged or lost. The member must repair its log from the others, whatever other faults happen meanwhile.
//!
//! Only one member of a run is hit, perhaps again during its repair: two of three would rightly wait for ever.

use rand::RngExt;
use turmoil::Sim;

use super::{Excuse, Nemesis};
use crate::net::NAMES;

impl Nemesis {
    /// Damages the log of this member, or of the one that was hit before.
    pub(super) fn damage_log(&mut self, sim: &mut Sim<'_>, member: usize, now_ms: u64) {
        if self.wiped.is_some() || self.lacks_checkpoints() {
            return;
        }
        let member = self.rotten.unwrap_or(member);
        let kind = self.rng.random_range(0..5);
        if kind > 0 {
            self.crash(sim, member, false, now_ms);
        }
        let machine = &self.machines[member];
        let (is_damaged, counted) = match kind {
            0..=2 => (machine.rot(self.rng.random()), "rotten bits"),
            3 => (machine.cut_log(), "segments cut"),
            _ => (machine.lose_log(), "logs deleted"),
        };
        if is_damaged {
            self.coverage.count(counted);
            self.rotten = Some(member);
        }
    }

    /// Starts a member again at once, as its process does by itself.
    ///
    /// # Errors
    /// Its log is intact, and its device has no fault.
    pub(super) fn restart_for_repair(
        &mut self,
        sim: &mut Sim<'_>,
        member: usize,
        now_ms: u64,
    ) -> Result<(), String> {
        if self.rotten != Some(member) && self.excuses[member] == Excuse::None {
            return Err(format!("{} gives up a log that is intact", NAMES[member]));
        }
        self.coverage.count("logs repaired");
        self.crash(sim, member, false, now_ms);
        self.start(sim, member);
        Ok(())
    }
}
