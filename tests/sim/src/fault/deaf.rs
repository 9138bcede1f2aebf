//! A leader whose messages arrive but which receives none; later its messages are held back too, and everything arrives
//! at the end.
//!
//! The others have its entries from before it fell silent, and commit them under their next leader, but the old leader
//! does not learn that from them. If they continue for long enough, they drop these entries and send it a state
//! instead. Its clients' requests have then happened, but no member can tell it so.

use rand::RngExt;
use turmoil::Sim;

use super::{End, Nemesis};
use crate::machine::Machine;
use crate::net::NAMES;

impl Nemesis {
    /// The leader receives nothing any more, unless another member is already in this state, or the others could not
    /// continue without it.
    pub(super) fn deafen_leader(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let Some(leader) = self.machines.iter().position(Machine::leads) else { return };
        if now_ms < self.deaf_until_ms || self.down.contains(&true) {
            return;
        }
        self.coverage.count("leaders that heard nothing");
        // After an election timeout, the leader knows that it gets no answers.
        let election_ms = self.machines[leader].election_ms();
        let silent_ms = now_ms + self.rng.random_range(20..election_ms);
        self.deaf_until_ms = silent_ms + election_ms + self.rng.random_range(500..2500);
        self.ends.push((silent_ms, End::Deaf));
        for (from, to) in self.links(leader) {
            sim.hold(from, to);
            self.ends.push((self.deaf_until_ms, End::Link(from, to)));
        }
        self.deaf = Some(leader);
    }

    /// Delivers the messages that a deaf leader sends.
    pub(super) fn let_through(&self, sim: &Sim<'_>) {
        let Some(leader) = self.deaf else { return };
        let own = sim.lookup(NAMES[leader]);
        let others: Vec<_> =
            self.links(leader).into_iter().map(|(_, other)| sim.lookup(other)).collect();
        sim.links(|links| {
            for sent in links.flatten() {
                let (from, to) = sent.pair();
                if from.ip() == own && others.contains(&to.ip()) {
                    sent.deliver();
                }
            }
        });
    }
}
