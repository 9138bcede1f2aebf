//! Causes the faults of a run, one episode after the other, and plays the operator who brings members back.
//!
//! After each episode every member must serve again. A member that has ended is started again, as a service manager
//! would do. A member with damaged files that does not serve is replaced.

mod files;
mod plan;
mod steps;
mod strike;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::Handle;

use self::plan::{Episode, Plan};
use self::strike::Strike;
use crate::cluster::{Cluster, RECOVERY_TIME, last_words};
use crate::fault::Fault;
use crate::recorder::{Line, string};
use crate::workload::{Clients, Shared};

/// The member whose files are damaged. It is always the same one, because damage may stay unnoticed for long.
const DAMAGED: usize = 0;

/// How long a member with damaged files gets to repair itself.
const REPAIR_TIME: Duration = Duration::from_secs(15);

/// Incidents of one kind that are kept; further ones are only counted.
const INCIDENTS_MAX: usize = 20;

/// The source of all faults.
pub(crate) struct Nemesis<'a> {
    cluster: &'a mut Cluster,
    shared: &'a Arc<Shared>,
    clients: &'a mut Clients,
    runtime: Handle,
    random: StdRng,
    /// Whether the files of [`DAMAGED`] may have damage.
    is_damaged: bool,
    /// Upgrades so far.
    upgrades: usize,
    pub(crate) incidents: Incidents,
}

/// What happened to the members.
#[derive(Debug, Default)]
pub(crate) struct Incidents {
    /// Processes that ended although nothing was wrong with their disks.
    pub(crate) crashes: Vec<String>,
    /// What the operator had to do.
    pub(crate) notes: Vec<String>,
    /// The number of these.
    pub(crate) interventions: u64,
    /// Why the cluster did not serve again after an episode.
    pub(crate) outage: Option<String>,
    /// The kinds of faults that happened, and how many faults these were.
    pub(crate) faults: Vec<Fault>,
    pub(crate) strikes: u64,
}

impl<'a> Nemesis<'a> {
    /// A nemesis that has done nothing yet.
    pub(crate) fn new(
        cluster: &'a mut Cluster,
        shared: &'a Arc<Shared>,
        clients: &'a mut Clients,
    ) -> Self {
        let (runtime, random) = (Handle::current(), StdRng::seed_from_u64(0));
        let incidents = Incidents::default();
        Self {
            cluster,
            shared,
            clients,
            runtime,
            random,
            is_damaged: false,
            upgrades: 0,
            incidents,
        }
    }

    /// Causes faults until the run's time or rounds are over, the run is stopped, or something has failed. An error means that a
    /// fault could not be caused or ended.
    pub(crate) fn run(&mut self) -> anyhow::Result<()> {
        let orders = &self.shared.orders;
        let (settings, until) = (&orders.settings, Instant::now() + orders.settings.time);
        let left = || match settings.rounds {
            Some(_) => Duration::MAX,
            None => until.saturating_duration_since(Instant::now()),
        };
        let mut plan =
            Plan::new(orders.seed, orders.faults.clone(), orders.members, settings.mix.into());
        let mut turns =
            0..settings.rounds.map_or(usize::MAX, |it| usize::from(it) * orders.faults.len());
        while self.rest((settings.fault_time / 2).min(left()))
            && !left().is_zero()
            && turns.next().is_some()
            && !self.shared.recorder.has_failed()
            && self.incidents.outage.is_none()
        {
            if let Some(episode) = plan.next() {
                self.play(&episode)?;
            }
        }
        if (1..orders.members).contains(&self.upgrades) {
            let (done, all) = (self.upgrades, orders.members);
            self.incidents.notes.push(format!("The upgrade reached only {done} of {all} members."));
        }
        // A member may have ended since the last episode.
        if self.incidents.outage.is_none() {
            self.recover(&[]);
        }
        Ok(())
    }

    fn play(&mut self, episode: &Episode) -> anyhow::Result<()> {
        self.recover(&[]);
        self.random = StdRng::seed_from_u64(episode.seed);
        let mut strikes = self.aim(episode);
        let row = if let [fault] = episode.faults[..] { fault.name() } else { "mixed".to_owned() };
        let begun = self.shared.recorder.with(|it| {
            it.tally.charge(it.now, &row);
            it.now
        });
        for strike in &mut strikes {
            self.step("start", strike, Self::begin)?;
            self.incidents.strikes += 1;
            if !self.incidents.faults.contains(&strike.fault) {
                self.incidents.faults.push(strike.fault);
            }
        }
        let is_step = episode.faults[0].is_step();
        if !is_step {
            self.hold(&strikes);
        }
        for strike in strikes.iter_mut().rev() {
            self.step("stop", strike, if is_step { Self::operate } else { Self::end })?;
            self.shared.recorder.with(|it| {
                it.series.band(&strike.fault.name(), &strike.detail, begun, it.now);
            });
        }
        if self.incidents.outage.is_none() {
            self.recover(&strikes);
        }
        Ok(())
    }

    /// Gives each fault members of its own.
    fn aim(&mut self, episode: &Episode) -> Vec<Strike> {
        let (members, leader) = (episode.order.len(), self.cluster.leader().unwrap_or(0));
        let mut order: Vec<usize> =
            episode.order.iter().map(|far| (leader + far) % members).collect();
        let mut taken = Vec::new();
        let mut strikes = Vec::new();
        for fault in episode.faults.iter().copied() {
            order.sort_by_key(|at| taken.contains(at));
            let mut first = |member| order.sort_by_key(|at| *at != member || taken.contains(at));
            let victims = match fault {
                Fault::PowerCut | Fault::KillAll => members,
                Fault::FileFlip | Fault::FileCut => {
                    first(DAMAGED);
                    1
                }
                Fault::Upgrade => {
                    first(self.upgrades % members);
                    self.upgrades += usize::from(order[0] == self.upgrades % members);
                    1
                }
                _ if fault == Fault::Members || fault.is_step() => 1,
                _ => episode.victims,
            };
            if !matches!(fault, Fault::PowerCut | Fault::KillAll) {
                taken.extend_from_slice(&order[..victims]);
            }
            let mut strike = Strike::new(fault, order.clone(), victims);
            strike.detail =
                strike.detail.replace(&format!("m{leader}"), &format!("m{leader} (leader)"));
            strikes.push(strike);
        }
        strikes
    }

    /// Lets the faults last.
    fn hold(&mut self, strikes: &[Strike]) {
        let until = Instant::now() + self.shared.orders.settings.fault_time;
        let left = || until.saturating_duration_since(Instant::now());
        let Some(flap) = strikes.iter().find(|it| it.fault == Fault::PartitionFlap) else {
            self.rest(left());
            return;
        };
        for is_cut in [false, true].into_iter().cycle() {
            // Some partitions are shorter than an election timeout, and some longer.
            let time = Duration::from_millis(self.random.random_range(200..1_600));
            if !self.rest(time.min(left())) || left().is_zero() {
                return;
            }
            if is_cut { self.cut_links(flap, true) } else { self.heal_links() }
        }
    }

    /// Brings all members back after these faults, or notes an outage.
    fn recover(&mut self, strikes: &[Strike]) {
        if let Err(error) = self.try_recover(strikes) {
            self.incidents.outage.get_or_insert(format!("{error:#}"));
        }
    }

    fn try_recover(&mut self, strikes: &[Strike]) -> anyhow::Result<()> {
        let lost = strikes.iter().find(|strike| strike.fault.costs_data());
        let is_lost = |at| lost.is_some_and(|strike| strike.order[0] == at);
        let others: Vec<usize> = (0..self.cluster.seats.len()).filter(|at| !is_lost(*at)).collect();
        for at in others.iter().copied() {
            let is_full = |it: &Strike| it.fault == Fault::DiskFull && it.victims().contains(&at);
            self.restart_if_ended(at, strikes.iter().any(is_full))?;
        }
        // The damaged member comes last, because it can be replaced only while the others serve.
        others.iter().rev().try_for_each(|at| self.wait_or_replace(*at))?;
        match lost.map(|strike| (strike.fault, strike.order[0])) {
            Some((Fault::Members, at)) => {
                self.is_damaged &= at != DAMAGED;
                self.cluster.replace(at, &self.shared.orders.server)
            }
            Some((_, at)) => {
                self.is_damaged = true;
                self.cluster.seats[at].member.spawn()?;
                self.wait_or_replace(at)
            }
            None => Ok(()),
        }
    }

    fn restart_if_ended(&mut self, at: usize, had_full_disk: bool) -> anyhow::Result<()> {
        let member = &self.cluster.seats[at].member;
        if !member.has_ended() {
            return Ok(());
        }
        let text = format!("m{at} ended and was started again: {}", last_words(member));
        if had_full_disk || self.is_damaged && at == DAMAGED {
            self.note(text);
        } else if self.incidents.crashes.len() < INCIDENTS_MAX {
            self.incidents.crashes.push(text);
        }
        self.cluster.seats[at].member.spawn()
    }

    fn wait_or_replace(&mut self, at: usize) -> anyhow::Result<()> {
        if !self.is_damaged || at != DAMAGED {
            return self.cluster.wait_serving(at, RECOVERY_TIME);
        }
        let Err(why) = self.cluster.wait_serving(at, REPAIR_TIME) else { return Ok(()) };
        self.note(format!("The damaged member was replaced, because {why:#}"));
        self.is_damaged = false;
        self.cluster.replace(at, &self.shared.orders.server)
    }

    fn note(&mut self, text: String) {
        self.incidents.interventions += 1;
        if self.incidents.notes.len() < INCIDENTS_MAX {
            self.incidents.notes.push(text);
        }
    }

    /// Begins or ends a fault. As in Jepsen, the history has one line before the step and one after it.
    fn step(
        &mut self,
        verb: &str,
        strike: &mut Strike,
        step: fn(&mut Self, &mut Strike) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (shared, function) = (self.shared, &format!("{verb}-{}", strike.fault.name()));
        let log = |value: &str| {
            let (kind, process) = ("info", ":nemesis");
            shared.recorder.with(|it| {
                it.write(&Line { kind, process, function, value, node: None, error: None });
                it.now
            })
        };
        let begun = log("nil");
        step(self, strike).with_context(|| function.clone())?;
        log(&string(&strike.detail));
        eprintln!("{:>7.1} s  {function}: {}", begun as f64 / 1e9, strike.detail);
        Ok(())
    }

    fn rest(&self, time: Duration) -> bool {
        self.runtime.block_on(self.shared.rest(time))
    }
}
