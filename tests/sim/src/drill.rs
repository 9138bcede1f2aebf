//! Drills: three members with the default timeouts, steady writes at each, and one sickness that begins and ends. Each
//! drill has the exact limits that `server/docs/timing.md` promises; the seed only varies latencies and elections.
//!
//! Unlike a scene, a drill runs in the simulator's own process, so a seed always gives the same times.

mod calls;
mod judge;

use std::time::Duration;

use kvd_core::command::RangeQuery;
use kvd_core::range::KeyRange;
use kvd_core::view::Access;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use self::calls::Calls;
use self::judge::Course;
use crate::fault::sickness::Sickness;
use crate::invariant::Invariants;
use crate::machine::{Flags, Gained, Machine, Part};
use crate::observe::Observer;

const FLAGS: Flags = Flags {
    members: 3,
    election_ms: 1_000,
    heartbeat_ms: 100,
    snapshot_count: 200,
    sync_ms: 4,
    progress_ms: 600_000,
    sample_entries: 64,
    compare_ms: 1_000,
    encrypted: false,
    look_up_ms: 0,
};

/// Milliseconds of writes before the sickness; they give the usual latency.
const QUIET_MS: u64 = 1_500;

/// The longest stall of a disk that fails no write, in milliseconds.
const HICCUP_MS: u64 = 3 * FLAGS.election_ms;

/// Milliseconds within which a cured member serves again, and is ready.
const RETURN_MS: u64 = 4_000;

/// Milliseconds of writes after that, in which leadership must not move back.
const AFTER_MS: u64 = 2_000;

/// The members that get sick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// The leader, which must be replaced exactly once.
    Leader,
    /// A follower; leadership must stay.
    Follower,
    /// All members; leadership must stay.
    All,
}

/// A sickness, and the limits for the clients of the other members, or of all members if all are sick. Times are in
/// milliseconds.
#[derive(Clone, Copy, Debug)]
struct Drill {
    victim: Victim,
    sickness: Sickness,
    lasts_ms: u64,
    /// Every write succeeds within this time. Without it, writes may fail before `usual_after_ms`.
    wait_max_ms: Option<u64>,
    /// Writes that begin so long after the sickness began succeed, and their p99 is at most twice the usual one.
    usual_after_ms: Option<u64>,
    /// Whether the sick member must fail its health check within a second, and its clients' writes after a hiccup.
    sheds_clients: bool,
}

/// All drills, with their names.
fn all() -> [(&'static str, Drill); 15] {
    let frozen = Sickness::Stalled(Part::Both);
    let leader = |sickness, wait_max_ms, usual_after_ms: u64| Drill {
        victim: Victim::Leader,
        sickness,
        lasts_ms: usual_after_ms + 2_500,
        wait_max_ms,
        usual_after_ms: Some(usual_after_ms),
        sheds_clients: false,
    };
    let follower = |sickness| Drill { victim: Victim::Follower, ..leader(sickness, Some(100), 0) };
    let everyone = |sickness, wait_max_ms| Drill {
        victim: Victim::All,
        usual_after_ms: None,
        ..leader(sickness, Some(wait_max_ms), 3_000)
    };
    let sheds =
        |drill: Drill| Drill { sheds_clients: true, lasts_ms: drill.lasts_ms.max(6_000), ..drill };
    let no_checkpoints = Sickness::Stalled(Part::Checkpoints);
    [
        ("frozen-leader", sheds(Drill { lasts_ms: 20_000, ..leader(frozen, Some(500), 500) })),
        ("leader-without-checkpoints", leader(no_checkpoints, Some(500), 2_000)),
        ("slow-leader", leader(Sickness::Slow(100), Some(500), 5_000)),
        ("full-leader", sheds(leader(Sickness::Full, None, 1_000))),
        ("uncallable-leader", leader(Sickness::Uncallable, None, 2_000)),
        ("deaf-leader", leader(Sickness::Deaf, None, 3_000)),
        ("mute-leader", leader(Sickness::Mute, None, 3_000)),
        ("frozen-follower", sheds(follower(frozen))),
        ("paused-follower", Drill { lasts_ms: HICCUP_MS, ..follower(frozen) }),
        ("slow-follower", follower(Sickness::Slow(100))),
        ("full-follower", sheds(follower(Sickness::Full))),
        ("uncallable-follower", follower(Sickness::Uncallable)),
        ("all-slow", everyone(Sickness::Slow(100), 500)),
        ("all-very-slow", everyone(Sickness::Slow(400), 2_000)),
        ("all-frozen", Drill { lasts_ms: 2_000, ..everyone(frozen, 3_000) }),
    ]
}

/// The names of all drills.
pub fn names() -> impl Iterator<Item = &'static str> {
    all().into_iter().map(|(name, _)| name)
}

/// Runs the drill of this name; returns its measurements.
///
/// # Errors
/// The limits that it exceeded, or the first violation of an invariant.
pub fn run(name: &str, seed: u64) -> Result<String, String> {
    let found = all().into_iter().find(|(its, _)| *its == name);
    let (_, drill) = found.ok_or_else(|| format!("no drill is called {name}"))?;
    let mut ward = Ward::new(seed);
    while !ward.machines.iter().all(|machine| machine.node().is_some_and(|node| node.is_ready())) {
        ward.pass(10)?;
        if ward.now_ms() > 10 * FLAGS.election_ms {
            return Err("the cluster does not start".to_owned());
        }
    }
    ward.pass(FLAGS.election_ms / 2)?;
    let quiet_ms = ward.now_ms();
    ward.pass(QUIET_MS)?;
    let leader = ward.observer.leader().ok_or("no member leads")?;
    let victims = match drill.victim {
        Victim::Leader => vec![leader],
        Victim::Follower => vec![(leader + 1) % FLAGS.members],
        Victim::All => (0..FLAGS.members).collect(),
    };
    let (sick_ms, changes) = (ward.now_ms(), ward.leader_changes());
    let cured_ms = sick_ms + drill.lasts_ms;
    victims.iter().for_each(|at| drill.sickness.begin(&ward.sim, &ward.machines, *at, cured_ms));
    while ward.now_ms() < cured_ms {
        // A member that frees some of its own bytes is no longer sick, so another program takes those too.
        if matches!(drill.sickness, Sickness::Full) {
            victims.iter().for_each(|at| ward.machines[*at].fill_disk(0));
        }
        ward.pass(1)?;
    }
    let moves_while_sick = ward.leader_changes() - changes;
    victims.iter().for_each(|at| drill.sickness.end(&ward.sim, &ward.machines, *at));
    while !victims.iter().all(|at| ward.calls.has_served(*at, cured_ms))
        && ward.now_ms() < cured_ms + RETURN_MS
    {
        ward.pass(50)?;
    }
    let back_ms = ward.now_ms();
    ward.pass(AFTER_MS)?;
    ward.calls.stop();
    while ward.calls.are_waiting() {
        ward.pass(10)?;
    }
    let (writes, checks) = ward.calls.take();
    ward.ensure_applied_once(writes.iter().filter(|write| write.succeeded()).count())?;
    let moves = [moves_while_sick, ward.leader_changes() - changes];
    Course { drill, victims, quiet_ms, sick_ms, cured_ms, back_ms, moves, writes, checks }.judge()
}

/// The cluster of a drill, with its client.
struct Ward {
    sim: Sim<'static>,
    machines: Vec<Machine>,
    calls: Calls,
    invariants: Invariants,
    observer: Observer,
}

impl Ward {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut sim = crate::run::network(&mut rng, Duration::from_millis(2));
        let machine = |index| Machine::new(index, FLAGS, Gained::default(), rng.random());
        let machines: Vec<Machine> = (0..FLAGS.members).map(machine).collect();
        machines.iter().for_each(|machine| machine.start_in(&mut sim));
        let calls = Calls::start(&mut sim, FLAGS.members);
        Self { sim, machines, calls, invariants: Invariants::new(), observer: Observer::default() }
    }

    fn pass(&mut self, time_ms: u64) -> Result<(), String> {
        let end_ms = self.now_ms() + time_ms;
        while self.now_ms() < end_ms {
            self.sim.step().map_err(|error| format!("a host failed: {error}"))?;
            if let Some(stop) = self.machines.iter().find_map(Machine::stopped) {
                return Err(format!("a member stopped: {stop:?}"));
            }
            let glances: Vec<_> = self.machines.iter().filter_map(Machine::glance).collect();
            self.observer.look(&glances);
            self.invariants.look(&glances)?;
        }
        Ok(())
    }

    /// Each write has its own key, so each revision must have added a key.
    fn ensure_applied_once(&self, acknowledged: usize) -> Result<(), String> {
        let leader = self.observer.leader().and_then(|at| self.machines[at].node());
        let view = leader.ok_or("no member leads")?.applied_state();
        let all = RangeQuery::latest(KeyRange::From("\0".into()));
        let Ok(Ok(found)) = view.range(&all, Access::Disk) else {
            return Err("the keys cannot be read".to_owned());
        };
        let (keys, writes) = (found.kvs.len(), view.revision().0 - 1);
        if keys < acknowledged || i64::try_from(keys) != Ok(writes) {
            return Err(format!(
                "{acknowledged} writes were acknowledged, {writes} applied, to {keys} keys"
            ));
        }
        Ok(())
    }

    fn leader_changes(&self) -> u64 {
        self.observer.coverage.of("leader changes")
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
