//! The writer of backups against a bad object store and a cluster with bad days, with restores at random points.
//!
//! `KVD_RUNS=1000` runs more seeds, and with `KVD_SEED=5000` others.

mod cluster;
mod judge;
pub(super) mod store;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use kvd_backup::{Moment, Schedule};
use kvd_core::command::{Command, DeleteRange, Put};
use kvd_core::ids::LeaseId;
use kvd_core::range::KeyRange;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use self::cluster::{Clock, Committed, Line, MEMBERS};
use self::store::{Access, Bucket, LISTING_LAG};

scenes![a_restore_is_exact_or_refused,];

/// Seeds in a default run.
const SEEDS: u64 = 24;

const EVERY: Duration = Duration::from_secs(40);
const KEPT: Duration = Duration::from_secs(200);

/// Faults in a run, with some seconds of writes before each.
const ROUNDS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The leader is killed, and starts again as a follower.
    Failover,
    /// Another member leads.
    Handover,
    /// All members are killed, and start again later.
    Blackout,
    /// All members are stopped, and start again later.
    Restart,
    /// The store is down for a while.
    Outage,
    /// The same, and the log loses the entries of that time.
    LongOutage,
    /// The leader's clock is eight days ahead for a while.
    ClockAhead,
    /// Another cluster with the same id and a short retention writes to the same location.
    Rehearsal,
    /// All disks are lost, and the members start again without data.
    EmptyStart,
    /// All disks are set back to older copies.
    Rollback,
}

const FAULTS: [Fault; 10] = [
    Fault::Failover,
    Fault::Handover,
    Fault::Blackout,
    Fault::Restart,
    Fault::Outage,
    Fault::LongOutage,
    Fault::ClockAhead,
    Fault::Rehearsal,
    Fault::EmptyStart,
    Fault::Rollback,
];

struct World {
    rng: StdRng,
    clock: Clock,
    bucket: Rc<RefCell<Bucket>>,
    lines: Vec<Rc<Line>>,
    /// The line of the cluster that clients use.
    present: usize,
    /// When its first snapshot was complete.
    established: SystemTime,
    /// Until this time, the journal may not show that a wrong clock was corrected.
    misdated_until: Option<SystemTime>,
    /// The kinds of faults in this run.
    faults: Vec<Fault>,
    /// The events of this run.
    seen: BTreeSet<String>,
    scratch: TempDir,
}

impl World {
    fn line(&self) -> Rc<Line> {
        Rc::clone(&self.lines[self.present])
    }

    fn count(&mut self, event: &str) {
        self.seen.insert(event.to_owned());
    }

    fn seconds(&mut self, most: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(500..most * 1000))
    }

    fn add_line(&mut self, kept: Duration, log: &[Committed]) -> Rc<Line> {
        let access = Access { bucket: self.bucket.clone(), line: self.lines.len() };
        let line = Line::new(access, Schedule { every: EVERY.min(kept), kept }, self.clock, log);
        line.start_all(0);
        self.lines.push(Rc::clone(&line));
        line
    }

    /// Replaces the cluster, and waits until listings show its first backup.
    async fn begin_line(&mut self, log: &[Committed], writes: usize) -> Result<()> {
        self.lines.iter().for_each(|line| line.kill_all());
        sleep(2 * LISTING_LAG).await;
        self.present = self.lines.len();
        let (line, begun) = (self.add_line(KEPT, log), Instant::now());
        (0..writes).for_each(|_| line.commit(self.any_write()));
        while line.health.borrow().checked.is_none() {
            ensure!(begun.elapsed() < 10 * KEPT, "there is no first snapshot");
            self.write(&line, Duration::from_secs(1)).await;
        }
        self.established = self.clock.now();
        sleep(LISTING_LAG).await;
        Ok(())
    }

    fn any_write(&mut self) -> Command {
        let key = format!("k{}", self.rng.random_range(0..5)).into();
        let value = self.rng.random::<u64>().to_string().repeat(self.rng.random_range(1..9)).into();
        match self.rng.random_bool(0.2) {
            true => Command::DeleteRange(DeleteRange { range: KeyRange::Key(key), prev_kv: false }),
            false => {
                let (lease, prev_kv, ignore_value, ignore_lease) =
                    (LeaseId(0), false, false, false);
                Command::Put(Put {
                    key,
                    value,
                    lease,
                    prev_kv,
                    ignore_value,
                    ignore_lease,
                    compressed: None,
                })
            }
        }
    }

    /// Writes in bursts for this long.
    async fn write(&mut self, line: &Line, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            line.commit(self.any_write());
            let most = *[10, 10, 2000, 2000, 2000, 4000].choose(&mut self.rng).expect("not empty");
            sleep(Duration::from_millis(self.rng.random_range(0..most))).await;
        }
    }

    async fn strike(&mut self, fault: Fault) -> Result<()> {
        self.count(&format!("{fault:?}"));
        let (line, time) = (self.line(), self.seconds(40));
        let leader = line.leader.get().context("there is no leader")?;
        let next = (leader + self.rng.random_range(1..MEMBERS)) % MEMBERS;
        match fault {
            Fault::Failover => {
                line.kill(leader);
                sleep(Duration::from_secs(1)).await;
                line.elect(next);
                line.start(leader);
            }
            Fault::Handover => line.elect(next),
            Fault::Blackout | Fault::Restart => {
                if fault == Fault::Restart {
                    line.stop_all().await;
                }
                line.kill_all();
                sleep(time).await;
                let down = self.clock.now() - time / 2;
                line.start_all(next);
                self.write(&line, Duration::from_secs(3)).await;
                self.try_a_restore(Moment::Time(down)).await?;
            }
            Fault::Outage | Fault::LongOutage => {
                self.bucket.borrow_mut().is_down = true;
                self.write(&line, time).await;
                if fault == Fault::LongOutage {
                    line.purged.set(line.last().index);
                }
                self.bucket.borrow_mut().is_down = false;
            }
            Fault::ClockAhead => {
                line.ahead[leader].set(Duration::from_secs(8 * 86_400));
                self.write(&line, time).await;
                line.ahead[leader].take();
                self.misdated_until = Some(self.clock.now() + 2 * EVERY);
            }
            Fault::Rehearsal => {
                let other = self.add_line(Duration::from_secs(10), &[]);
                self.write(&other, time).await;
                other.stop_all().await;
            }
            Fault::EmptyStart => self.begin_line(&[], 0).await?,
            Fault::Rollback => self.roll_back(next).await?,
        }
        Ok(())
    }

    /// Loses the last term. The new line uses that term again, and passes the end of the old one before its first listing.
    async fn roll_back(&mut self, leader: usize) -> Result<()> {
        // Only entries in the journal can show the difference, so they must not fall into a gap.
        let was_flaky = std::mem::take(&mut self.bucket.borrow_mut().is_flaky);
        sleep(2 * EVERY).await;
        let (line, log) = (self.line(), self.line().log.borrow().clone());
        line.elect(leader);
        self.write(&line, Duration::from_secs(5)).await;
        line.stop_all().await;
        self.bucket.borrow_mut().is_flaky = was_flaky;
        self.begin_line(&log, 30).await
    }

    async fn live(&mut self) -> Result<()> {
        self.begin_line(&[], 0).await?;
        for _ in 0..ROUNDS {
            let (line, time) = (self.line(), self.seconds(20));
            match self.rng.random_bool(0.8) {
                true => self.write(&line, time).await,
                false => sleep(time).await,
            }
            if self.rng.random_bool(0.5) {
                let moment = self.any_moment();
                self.try_a_restore(moment).await?;
            }
            let fault = *self.faults.choose(&mut self.rng).context("there are no faults")?;
            self.strike(fault).await?;
        }
        self.bucket.borrow_mut().is_flaky = false;
        let (line, healed) = (self.line(), Instant::now());
        self.write(&line, 2 * EVERY + Duration::from_secs(15)).await;
        line.stop_all().await;
        sleep(LISTING_LAG).await;
        self.check_store(healed)?;
        self.check_completeness().await?;
        self.check_damage().await
    }

    fn check_store(&mut self, healed: Instant) -> Result<()> {
        let bucket = Rc::clone(&self.bucket);
        let bucket = bucket.borrow();
        ensure!(bucket.trespasses.is_empty(), "{:?}", bucket.trespasses.first());
        // Nobody cleans up after a history that has ended.
        let is_left = |(chunks, begun): &(Vec<_>, Instant)| *begun < healed && !chunks.is_empty();
        let is_left = self.lines.len() == 1 && bucket.uploads.values().any(is_left);
        ensure!(!is_left || bucket.denies_deletes, "an interrupted upload was left behind");
        if bucket.deleted > 0 {
            self.count("snapshots deleted");
        }
        Ok(())
    }
}

/// Runs one seed, and returns its events.
fn run(seed: u64) -> Result<BTreeSet<String>> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let mut rng = StdRng::seed_from_u64(seed);
        let bucket = Bucket::new(StdRng::seed_from_u64(!seed));
        bucket.borrow_mut().is_flaky = rng.random_bool(0.7);
        bucket.borrow_mut().denies_deletes = rng.random_bool(0.2);
        let faults = FAULTS.sample(&mut rng, 3).copied().collect();
        let clock = Clock(Instant::now());
        let (lines, seen, scratch) = (Vec::new(), BTreeSet::new(), tempfile::tempdir()?);
        let established = clock.now();
        let mut world = World {
            rng,
            clock,
            bucket,
            lines,
            present: 0,
            established,
            misdated_until: None,
            faults,
            seen,
            scratch,
        };
        let lived = world.live().await;
        lived.with_context(|| format!("seed {seed} with {:?}", world.faults))?;
        Ok(world.seen)
    })
}

fn a_restore_is_exact_or_refused() {
    let seeds: Vec<u64> = kvd_kit::settings::seeds(SEEDS).collect();
    let mut seen = BTreeSet::new();
    for seed in &seeds {
        seen.extend(run(*seed).unwrap_or_else(|error| panic!("{error:#}")));
    }
    let faults = FAULTS.map(|fault| format!("{fault:?}"));
    for event in faults.iter().map(String::as_str).chain(["gaps", "snapshots deleted"]) {
        assert!(
            seen.contains(event) || (seeds.len() as u64) < SEEDS,
            "these seeds have no {event}"
        );
    }
}
