//! Faults and their times, drawn from the seed; each run has only some kinds (swarm testing).
//!
//! - [`network`]: links that are cut, or hold back, lose or delay messages; processes that are paused.
//! - [`node`]: processes that die, machines that lose power, members that are stopped.
//! - [`disk`]: devices that are slow, fail, fill up, corrupt or misread data; checkpoints that are lost.
//! - [`clock`]: clocks that jump ahead or run fast, or stand still.
//! - [`log`]: logs that are damaged or lost, and repaired.
//! - [`loss`]: the newest entries are corrupted while few members have them.
//! - [`deaf`]: a leader whose messages arrive, but which receives none.
//! - [`set_back`]: a disk that is set back to an old image.
//! - [`sickness`]: members that keep running, with a stalled, slow or full disk, or links that work in one direction.
//!
//! Faults stay within what a cluster must survive: at most one member has flipped bits or loses its disk, and
//! checkpoints are lost on one member at a time.

pub mod clock;
mod condition;
pub mod deaf;
pub mod disk;
pub mod log;
pub mod loss;
pub mod network;
pub mod node;
pub mod set_back;
pub mod sickness;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use self::sickness::Sickness;
use crate::client::CLIENTS;
use crate::geography::Geography;
use crate::machine::{Cut, Leaves, Machine, Stop};
use crate::net::NAMES;
use crate::report::Coverage;

/// A kind of fault, with the name used for counting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Of the network.
    Network(network::Fault),
    /// Of a machine as a whole.
    Node(node::Fault),
    /// Of a device.
    Disk(disk::Fault),
    /// Of a clock.
    Clock(clock::Fault),
    /// Corrupted newest entries.
    NewestLost,
    /// A leader that receives nothing.
    LeaderDeaf,
    /// A disk that is set back to an older image.
    SetBack,
    /// Of a member that keeps running.
    Sick(Sickness),
    /// All disks are equally slow.
    AllSlow,
    /// A process that does not run for a while.
    Pause,
}

impl Kind {
    /// Draws a sickness, or sometimes the slowness of all disks.
    pub fn draw_sickness(rng: &mut StdRng) -> Self {
        if rng.random_bool(0.12) { Self::AllSlow } else { Self::Sick(Sickness::draw(rng)) }
    }
}

/// Draws the kinds of faults for a run, at least one. `apart` draws kinds that were added later, so that runs without
/// them stay the same.
#[must_use]
pub fn draw(rng: &mut StdRng, apart: &mut StdRng) -> Vec<Kind> {
    let network = network::Fault::ALL.iter().map(|fault| Kind::Network(*fault));
    let node = node::Fault::ALL.iter().map(|fault| Kind::Node(*fault));
    let disk = disk::Fault::ALL.iter().map(|fault| Kind::Disk(*fault));
    let clock = clock::Fault::ALL.iter().map(|fault| Kind::Clock(*fault));
    // Clock faults are in few runs, because leases may then end earlier by all that the clocks gained, which hides
    // other mistakes.
    let odd_clocks = rng.random_bool(0.2);
    let all: Vec<Kind> = network.chain(node).chain(disk).chain([Kind::NewestLost]).collect();
    let mut kinds: Vec<Kind> = all.iter().filter(|_| rng.random_bool(0.35)).copied().collect();
    if odd_clocks {
        // Few runs have them, so those runs have them often.
        for _ in 0..3 {
            kinds.extend(clock.clone());
        }
    }
    if kinds.is_empty() {
        kinds.push(all[rng.random_range(0..all.len())]);
    }
    // Like clock faults: few runs have it, so those runs have it often.
    if apart.random_bool(0.25) {
        kinds.extend([Kind::LeaderDeaf; 8]);
    }
    kinds
}

/// Removes faults that cost a cluster a member for good, because a cluster whose membership changes has fewer members
/// to lose.
pub fn spare_members(kinds: &mut Vec<Kind>) {
    let costs = [Kind::Disk(disk::Fault::Rot), Kind::Disk(disk::Fault::Wiped), Kind::NewestLost];
    kinds.retain(|kind| !costs.contains(kind));
    if kinds.is_empty() {
        kinds.push(Kind::Node(node::Fault::Kill));
    }
}

/// The end of a fault, or its second part.
#[derive(Clone, Debug)]
enum End {
    Link(&'static str, &'static str),
    Start(usize),
    FastDisk(usize),
    EmptyDisk(usize),
    TrueClock(usize),
    NewestRots(usize, Vec<usize>),
    Deaf,
    Sickness(Sickness, usize),
    AllSlow(i64),
}

/// Whether a member may stop by itself: only because of a failing device, and only while that can have an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Excuse {
    /// It may not.
    None,
    /// Its device is about to fail.
    Awaited,
    /// Its device failed: if it stops because of that, it does so by this moment.
    Until(u64),
}

/// Simulated time for a member to stop after its device failed: a slow sync, and a margin.
const EXCUSED_MS: u64 = 1_000;

/// Error of a member whose device was replaced, once the others refuse it.
const REFUSED: &str = "already been bootstrapped";

/// Error of a member without space for its log.
const FULL: &str = "no storage space";

/// Causes the faults. Times are in simulated milliseconds.
pub struct Nemesis {
    rng: StdRng,
    kinds: Vec<Kind>,
    geography: Geography,
    period_ms: u64,
    next_ms: u64,
    /// Number of faults so far.
    strikes: u64,
    /// Ends of faults, with their times.
    ends: Vec<(u64, End)>,
    machines: Vec<Machine>,
    down: Vec<bool>,
    /// For each member, whether it may stop by itself because its device fails.
    excuses: Vec<Excuse>,
    /// The member with flipped bits or a lost disk.
    rotten: Option<usize>,
    /// The member whose device was replaced; it may start while no other member tells it that it is refused.
    wiped: Option<usize>,
    /// Members that are gone for good: refused because of their damage, or removed.
    gone: Vec<bool>,
    /// The leader that receives nothing, though its messages arrive.
    deaf: Option<usize>,
    /// Until when it receives nothing.
    deaf_until_ms: u64,
    /// A disk that will be set back, and the next steps; no other fault happens until that is over.
    set_back: Option<set_back::SetBack>,
    /// Number of events of each kind so far.
    pub coverage: Coverage,
}

impl Nemesis {
    /// Causes these kinds of faults on these machines.
    #[must_use]
    pub fn new(seed: u64, kinds: Vec<Kind>, machines: Vec<Machine>, geography: Geography) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let period_ms = rng.random_range(200..1200);
        // Some runs have time to start up, others have faults from the beginning.
        let next_ms = rng.random_range(0..3000);
        let (down, excuses) = (vec![false; machines.len()], vec![Excuse::None; machines.len()]);
        let (ends, coverage) = (Vec::new(), Coverage::default());
        let (rotten, wiped, gone) = (None, None, vec![false; machines.len()]);
        Self {
            rng,
            kinds,
            geography,
            period_ms,
            next_ms,
            strikes: 0,
            ends,
            machines,
            down,
            excuses,
            rotten,
            wiped,
            gone,
            deaf: None,
            deaf_until_ms: 0,
            set_back: None,
            coverage,
        }
    }

    /// The members with intact or repairable data that no operator tried to remove; the others may be gone, or may stop at any time.
    #[must_use]
    pub fn whole(&self) -> Vec<usize> {
        let stays = |member: &usize| self.machines[*member].leaves() == Leaves::No;
        let members = (0..self.machines.len()).filter(stays);
        members.filter(|member| self.wiped != Some(*member)).collect()
    }

    /// The member that must either stop or have the same data as the others.
    #[must_use]
    pub fn doubtful(&self) -> Option<usize> {
        self.wiped
    }

    /// Checks the members a while after all faults ended.
    ///
    /// # Errors
    /// A member whose device was replaced is still there, though all others know its old data directory; or a removed
    /// member is.
    pub fn finish(&self) -> Result<(), String> {
        if let Some(wiped) = self.wiped.filter(|wiped| !self.gone[*wiped]) {
            return Err(format!("{} lost its device and was never refused", NAMES[wiped]));
        }
        let removed = self.machines.iter().position(|machine| machine.leaves() == Leaves::Yes);
        match removed.filter(|removed| !self.gone[*removed]) {
            Some(removed) => Err(format!("{} was removed and goes on", NAMES[removed])),
            None => Ok(()),
        }
    }

    /// The member that lost all its data, and must not take part under its old id.
    #[must_use]
    pub fn wiped(&self) -> Option<usize> {
        self.wiped
    }

    /// Checks whether members stopped, and ends faults that are due; called after each tick.
    ///
    /// # Errors
    /// A member stopped without a reason.
    pub fn tick(&mut self, sim: &mut Sim<'_>, now_ms: u64) -> Result<(), String> {
        for member in 0..self.machines.len() {
            self.notice(sim, member, now_ms)?;
            self.excuse(member, now_ms);
        }
        let mut due = Vec::new();
        self.ends.retain(|(at, end)| {
            let ends = *at <= now_ms;
            if ends {
                due.push(end.clone());
            }
            !ends
        });
        for end in due {
            self.end(sim, end, now_ms);
        }
        self.let_through(sim);
        self.go_on_with_set_back(sim, now_ms);
        Ok(())
    }

    /// Causes a fault, if one is due. All faults end at `healed_ms`.
    pub fn strike(&mut self, sim: &mut Sim<'_>, now_ms: u64, healed_ms: u64) {
        if now_ms < self.next_ms || self.set_back.is_some() {
            return;
        }
        self.next_ms = now_ms + self.rng.random_range(1..=2 * self.period_ms);
        let until = healed_ms.min(now_ms + self.rng.random_range(50..2500));
        let kind = self.kinds[self.rng.random_range(0..self.kinds.len())];
        self.cause(sim, kind, now_ms, until);
    }

    /// Causes this fault.
    pub fn cause(&mut self, sim: &mut Sim<'_>, kind: Kind, now_ms: u64, until: u64) {
        tracing::info!(?kind, until, "fault");
        self.strikes += u64::from(kind != Kind::AllSlow);
        match kind {
            Kind::Network(fault) => self.network(sim, fault, until),
            Kind::Node(fault) => self.node(sim, fault, now_ms),
            Kind::Disk(fault) => self.disk(sim, fault, now_ms, until),
            Kind::Clock(fault) => self.clock(sim, fault, until),
            Kind::NewestLost => self.lose_newest(sim, now_ms),
            Kind::LeaderDeaf => self.deafen_leader(sim, now_ms),
            Kind::SetBack => self.prepare_set_back(sim, now_ms),
            Kind::Sick(sickness) => self.sicken(sim, sickness, until),
            Kind::AllSlow => self.slow_all(until),
            Kind::Pause => self.pause(sim, until),
        }
    }

    /// Ends all faults: links work, members run, disks are fast.
    pub fn heal(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        for member in 0..self.machines.len() {
            self.machines[member].heal();
            if let Some(cut) = self.machines[member].cut() {
                self.count_cut(cut);
                self.crash(sim, member, true, now_ms);
            }
            self.machines[member].disarm();
            self.start(sim, member);
        }
        self.ends.clear();
        (self.deaf, self.set_back) = (None, None);
        let members = &NAMES[..self.machines.len()];
        let hosts: Vec<&str> = members.iter().chain(&CLIENTS).copied().collect();
        for (at, from) in hosts.iter().enumerate() {
            for to in &hosts[at + 1..] {
                self.mend(sim, from, to);
            }
        }
    }

    /// Handles a member that stopped by itself.
    fn notice(&mut self, sim: &mut Sim<'_>, member: usize, now_ms: u64) -> Result<(), String> {
        if self.down[member] {
            return Ok(());
        }
        if let Some(cut) = self.machines[member].cut() {
            self.count_cut(cut);
            self.crash(sim, member, true, now_ms);
            return Ok(());
        }
        match self.machines[member].stopped() {
            None => {}
            Some(Stop::Asked) => {
                self.coverage.count("orderly stops");
                self.crash(sim, member, false, now_ms);
            }
            Some(Stop::Again) => self.restart_for_repair(sim, member, now_ms)?,
            Some(stop) if self.machines[member].leaves() != Leaves::No && stop.is_removal() => {
                self.coverage.count("members removed");
                self.is_gone(sim, member);
            }
            Some(Stop::Refused(reason) | Stop::Fatal(reason))
                if self.wiped == Some(member) && self.excuses[member] == Excuse::None =>
            {
                if reason.contains(FULL) {
                    // Its new device is already full. It learns that it is refused when it starts again.
                    self.crash(sim, member, false, now_ms);
                    return Ok(());
                }
                if !reason.contains(REFUSED) {
                    return Err(format!("{} lost its device and says: {reason}", NAMES[member]));
                }
                tracing::info!(reason, "gone for good");
                self.coverage.count("members gone for good");
                self.is_gone(sim, member);
            }
            Some(Stop::Refused(_) | Stop::Fatal(_)) if self.excuses[member] != Excuse::None => {
                self.coverage.count("stops for a failed device");
                self.crash(sim, member, true, now_ms);
            }
            Some(Stop::Refused(reason))
                if reason.contains(FULL)
                    && (self.is_unheard_of(member) || self.rotten == Some(member)) =>
            {
                // It was just added or repairs its log, and has no space yet to create a log: it is restarted until it has.
                self.crash(sim, member, false, now_ms);
            }
            Some(Stop::Refused(reason)) => {
                return Err(format!("{} refused to start: {reason}", NAMES[member]));
            }
            Some(Stop::Fatal(reason)) => {
                return Err(format!("{} stopped by itself: {reason}", NAMES[member]));
            }
            Some(Stop::Removed) => {
                return Err(format!("{} believes that it was removed", NAMES[member]));
            }
        }
        Ok(())
    }

    /// A member stopped and does not come back.
    fn is_gone(&mut self, sim: &mut Sim<'_>, member: usize) {
        sim.crash(NAMES[member]);
        (self.down[member], self.gone[member]) = (true, true);
    }

    fn count_cut(&mut self, cut: Cut) {
        self.coverage.count(match cut {
            Cut::InSync => "power cuts in a sync",
            Cut::InCheckpoint => "power cuts in a checkpoint",
        });
    }

    /// The excuse for a stop ends some time after the fault.
    fn excuse(&mut self, member: usize, now_ms: u64) {
        let excuse = &mut self.excuses[member];
        match *excuse {
            Excuse::Awaited if !self.machines[member].disk_is_to_fail() => {
                *excuse = Excuse::Until(now_ms + EXCUSED_MS);
            }
            Excuse::Until(until) if until < now_ms => *excuse = Excuse::None,
            Excuse::None | Excuse::Awaited | Excuse::Until(_) => {}
        }
    }

    fn end(&mut self, sim: &mut Sim<'_>, end: End, now_ms: u64) {
        match end {
            End::Link(from, to) => self.mend(sim, from, to),
            End::Start(member) => self.start(sim, member),
            End::FastDisk(member) => self.machines[member].be_fast(),
            End::EmptyDisk(member) => self.machines[member].empty_disk(),
            End::TrueClock(member) => self.machines[member].set_drift_us(0),
            End::NewestRots(victim, lacking) => {
                self.newest_rots(sim, victim, &lacking, now_ms);
            }
            End::Deaf => self.deaf = None,
            End::Sickness(sickness, member) => sickness.end(sim, &self.machines, member),
            End::AllSlow(added_ms) => {
                self.machines.iter().for_each(|machine| machine.add_to_syncs(-added_ms));
            }
        }
    }

    /// Whether a member lost its checkpoints and has no new ones yet. Another member's state must stay intact
    /// meanwhile, or the third may be behind what both knew to be committed.
    fn lacks_checkpoints(&self) -> bool {
        self.machines.iter().any(Machine::lacks_checkpoints)
    }

    /// A random member.
    fn any(&mut self) -> usize {
        self.rng.random_range(0..self.machines.len())
    }
}
