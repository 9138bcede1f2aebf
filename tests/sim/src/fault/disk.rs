//! Devices that are slow, fail, fill up or corrupt data; checkpoints that are lost.
//!
//! A device that reports a write as durable and then loses or misplaces it is not simulated. If that hits the log's
//! last frame, it looks like a frame that was cut off by a power failure before it was acknowledged. The member cannot
//! know that it forgot something, and Raft guarantees nothing then.

use kvd_storage::fs::Operation;
use rand::RngExt;
use turmoil::Sim;

use super::{End, Excuse, Nemesis};
use crate::machine::id;

/// A fault of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Syncs take long.
    Slow,
    /// An operation fails: the member must stop, because it cannot know what is on the disk.
    Failing,
    /// There is little or no free space.
    Full,
    /// The log is damaged, sometimes while the member runs: the member must repair it, or not need the data.
    Rot,
    /// A bit flips during a read while a member starts: it must refuse to start, read again, or not need the data. The
    /// medium is intact, so the member is started again later.
    Misread,
    /// Everything is gone, as after a replacement of the device: the member must not take part under its old id.
    Wiped,
    /// The checkpoints are gone: the member fetches the state from another one.
    NoCheckpoints,
}

impl Fault {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Slow,
        Self::Failing,
        Self::Full,
        Self::Rot,
        Self::Misread,
        Self::Wiped,
        Self::NoCheckpoints,
    ];
}

impl Nemesis {
    pub(super) fn disk(&mut self, sim: &mut Sim<'_>, fault: Fault, now_ms: u64, until: u64) {
        let member = self.any();
        match fault {
            Fault::Slow => {
                self.coverage.count("slow disks");
                self.machines[member].set_sync_ms(self.rng.random_range(20..400));
                self.ends.push((until, End::FastDisk(member)));
            }
            Fault::Failing => {
                self.coverage.count("failing disks");
                let operations = [
                    Operation::Write,
                    Operation::Sync,
                    Operation::Rename,
                    Operation::SyncDir,
                    Operation::Read,
                    Operation::Open,
                ];
                self.excuses[member] = Excuse::Awaited;
                let operation = operations[self.rng.random_range(0..operations.len())];
                self.machines[member].fail_disk(operation);
            }
            Fault::Full => {
                self.coverage.count("full disks");
                self.machines[member].fill_disk(self.rng.random_range(0..(1 << 20)));
                self.ends.push((until, End::EmptyDisk(member)));
            }
            Fault::Rot => self.damage_log(sim, member, now_ms),
            // A member gives its log up after two wrong reads, and another member may have lost its own.
            Fault::Misread if !self.machines[member].disk_is_to_fail() => {
                self.crash(sim, member, false, now_ms);
                self.coverage.count("wrong reads");
                self.machines[member].misread(self.rng.random_range(0..8), self.rng.random());
                self.excuses[member] = Excuse::Awaited;
            }
            // A member that has not heard this one's name cannot know its disk, and a leader of an older term would
            // accept it as a late starter (seed 5 of the short elections).
            Fault::Wiped
                if self.rotten.is_none() && self.is_whole(member) && self.is_known(member) =>
            {
                self.crash(sim, member, true, now_ms);
                self.machines[member].wipe();
                self.coverage.count("wiped disks");
                (self.rotten, self.wiped) = (Some(member), Some(member));
            }
            // Two members without a state could wait for each other.
            Fault::NoCheckpoints if self.rotten.is_none() && self.is_whole(member) => {
                self.crash(sim, member, false, now_ms);
                self.machines[member].lose_checkpoints();
                self.coverage.count("checkpoints lost");
            }
            Fault::Misread | Fault::Wiped | Fault::NoCheckpoints => {}
        }
    }

    /// Whether all others run and know this member's data directory.
    fn is_known(&self, member: usize) -> bool {
        self.knowledge_of(member).all(|known| known)
    }

    /// Whether no other member has ever heard of this member's data directory.
    pub(super) fn is_unheard_of(&self, member: usize) -> bool {
        self.knowledge_of(member).all(|known| !known)
    }

    /// For each other member, whether it runs and knows this member's data directory.
    fn knowledge_of(&self, member: usize) -> impl Iterator<Item = bool> {
        let others = self.machines.iter().enumerate().filter(move |(at, _)| *at != member);
        others.map(move |(_, machine)| {
            let view = machine.node().map(|node| node.applied_state());
            let known = view.as_ref().and_then(|view| view.members().present.get(&id(member)));
            known.is_some_and(|known| known.incarnation.is_some())
        })
    }

    /// Whether a member has a state to lose, and all others have one.
    fn is_whole(&self, member: usize) -> bool {
        self.machines[member].has_checkpoint() && !self.lacks_checkpoints()
    }
}
