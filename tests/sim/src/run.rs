//! One run, determined by its seed: first faults, then time without faults, then the final checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd_check::Limits;
use kvd_core::auth::ROOT;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch as signal;
use turmoil::{Builder, Sim};

use crate::audit::{Audit, AuditSlot, HEALTHY_MS, audit};
use crate::client::probe::{self, Acknowledged};
use crate::client::{
    CLIENTS, Scene, caretaker, keeper, kv, lease, member, members, operator, quota, tenant, watch,
    witness,
};
use crate::fault::{self, Kind, Nemesis};
use crate::geography::Geography;
use crate::invariant::Invariants;
use crate::machine::{Flags, Gained, Machine};
use crate::net::NAMES;
use crate::observe::Observer;
use crate::progress::{self, Progress};
use crate::record::Record;
use crate::report::Report;
use crate::rights::Rights;

/// Simulated time with faults.
const FAULTS_MS: u64 = 8_000;

/// Simulated time by which a lasting fault exceeds the limit on progress.
const OUTLASTS_MS: u64 = 1_500;

/// Simulated time after which a healthy cluster must have converged.
const CONVERGED_MS: u64 = 30_000;

/// Simulated time after a client's last call during which an abandoned call can still take effect. Members drop a
/// request when its client is gone.
const SETTLED: Duration = Duration::from_millis(1500);

/// The same in some runs, so that leases also expire and watches also resume without faults.
const SETTLED_LONG: Duration = Duration::from_secs(8);

/// The numbers of the tenant's clients begin here.
const TENANTS: u64 = 50;

/// Simulated time of one step.
const TICK: Duration = Duration::from_millis(2);

/// Everything that the seed decides before the simulation starts.
struct Plan {
    flags: Flags,
    kinds: Vec<Kind>,
    /// A fault that comes before all others, and lasts so long that the cluster must serve in spite of it.
    lasting: Option<Kind>,
    geography: Geography,
    pause_ms: u64,
    compaction: bool,
    names_requests: bool,
    /// Whether members are added and removed.
    changes_members: bool,
    /// Whether snapshots are taken, and members asked to free disk space.
    takes_snapshots: bool,
    /// Whether there are users, whose rights change.
    changes_rights: bool,
    /// Time without requests before everything is read back.
    settled: Duration,
}

impl Plan {
    fn draw(rng: &mut StdRng, apart: &mut StdRng) -> Self {
        let heartbeat_ms = rng.random_range(30..100);
        let kinds = fault::draw(rng, apart);
        let mut plan = Self {
            flags: Flags {
                members: if rng.random_bool(0.8) { 3 } else { 5 },
                heartbeat_ms,
                election_ms: heartbeat_ms * rng.random_range(6..12),
                // Short logs, so that a member that was away for a second needs a snapshot.
                snapshot_count: if rng.random_bool(0.4) {
                    rng.random_range(8..40)
                } else {
                    rng.random_range(20..200)
                },
                sync_ms: rng.random_range(0..12),
                progress_ms: rng.random_range(300..3000),
                sample_entries: rng.random_range(8..64),
                compare_ms: rng.random_range(100..1000),
                encrypted: false,
                look_up_ms: 0,
            },
            kinds,
            lasting: None,
            geography: Geography::near(Duration::from_millis(rng.random_range(2..25))),
            pause_ms: rng.random_range(20..120),
            compaction: rng.random_bool(0.6),
            names_requests: false,
            changes_members: false,
            takes_snapshots: false,
            changes_rights: false,
            settled: SETTLED,
        };
        if plan.kinds.contains(&Kind::LeaderDeaf) {
            // Otherwise the log that it needs would still be there when it is connected again.
            plan.flags.snapshot_count = apart.random_range(4..20);
        }
        plan.names_requests = apart.random_bool(0.25);
        plan.changes_members = plan.flags.members == 3 && apart.random_bool(0.3);
        if plan.changes_members {
            fault::spare_members(&mut plan.kinds);
        }
        plan.takes_snapshots = apart.random_bool(0.25);
        if apart.random_bool(0.25) {
            plan.settled = SETTLED_LONG;
        }
        // It waits until there is no other fault, which is rare, so the runs that have it have it often.
        if plan.flags.members == 3 && !plan.changes_members && apart.random_bool(0.2) {
            let others = plan.kinds.len();
            plan.kinds.extend(vec![Kind::SetBack; 2 * others]);
        }
        plan.flags.encrypted = apart.random_bool(0.25);
        plan.changes_rights = apart.random_bool(0.25);
        plan.lasting = apart.random_bool(0.3).then(|| Kind::draw_sickness(apart));
        if apart.random_bool(0.4) {
            plan.kinds.extend((0..5).map(|_| Kind::draw_sickness(apart)));
        }
        if apart.random_bool(0.25) {
            plan.geography = Geography::draw(apart);
            (plan.flags.heartbeat_ms, plan.flags.election_ms) = (100, 1_000);
            // The log must outlast the round trips of a snapshot, or a member would need one after the other.
            plan.flags.snapshot_count += plan.geography.farthest_ms();
        }
        if apart.random_bool(0.2) {
            plan.flags.look_up_ms = apart.random_range(10..2_500);
        }
        if apart.random_bool(0.3) {
            plan.kinds.extend([Kind::Pause; 3]);
        }
        plan
    }

    /// See [`progress::limit_ms`].
    fn limit_ms(&self) -> u64 {
        progress::limit_ms(self.flags.election_ms, self.geography.farthest_ms())
    }

    /// When the faults begin: a cluster needs its names resolved, and some round trips, before it serves.
    fn start_ms(&self) -> u64 {
        self.flags.look_up_ms + 12 * self.geography.farthest_ms()
    }

    /// Number of current and possible members.
    fn machines(&self) -> usize {
        self.flags.members + usize::from(self.changes_members)
    }
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64) -> Result<Report, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let plan = Plan::draw(&mut rng, &mut StdRng::seed_from_u64(!seed));
    let mut sim = network(&mut rng, plan.geography.jitter());
    let gained = Gained::default();
    let machines: Vec<Machine> = (0..plan.machines())
        .map(|index| Machine::new(index, plan.flags, gained.clone(), rng.random()))
        .collect();
    machines.iter().for_each(|machine| machine.start_in(&mut sim));
    plan.geography.lay_out(&sim, machines.len());
    let scene = Scene {
        record: Record::new(limits(seed, &plan), gained),
        members: &NAMES[..plan.machines()],
        pause_ms: plan.pause_ms,
        names_requests: plan.names_requests,
        user: ROOT,
        rights: Rights::default(),
        begun: signal::Sender::new(!plan.changes_rights),
        stop: Arc::new(AtomicBool::new(false)),
        recovered: Arc::new(AtomicBool::new(false)),
        over: Arc::new(AtomicBool::new(false)),
    };
    clients(&mut sim, &scene, &plan, &mut rng);
    if plan.changes_members {
        let (scene, machines, end_ms) =
            (scene.clone(), machines.clone(), plan.start_ms() + FAULTS_MS);
        sim.client("operator", async move {
            scene.begins().await;
            members::work(scene, machines, seed, Duration::from_millis(end_ms)).await;
            Ok(())
        });
    }
    if plan.takes_snapshots {
        let scene = scene.clone();
        sim.client("caretaker", async move {
            scene.begins().await;
            caretaker::work(scene, seed).await;
            Ok(())
        });
    }
    if plan.changes_rights {
        tenancy(&mut sim, &scene, seed);
    }
    if seed % 5 == 2 {
        let scene = scene.clone();
        sim.client("quota", async move {
            scene.begins().await;
            quota::work(scene, seed).await;
            Ok(())
        });
    }
    let acknowledged = Acknowledged::default();
    let (probed, noted) = (scene.clone(), acknowledged.clone());
    sim.client("probe", async move {
        probed.begins().await;
        probe::work(probed, noted).await;
        Ok(())
    });
    let nemesis =
        Nemesis::new(rng.random(), plan.kinds.clone(), machines.clone(), plan.geography.clone());
    let mut world = World {
        sim,
        machines,
        nemesis,
        invariants: Invariants::new(),
        observer: Observer::default(),
        progress: None,
        acknowledged,
        settled: plan.settled,
    };
    let audit = world.live(&scene, &plan)?;
    report(&world, &scene, &plan, &audit)
}

fn report(world: &World<'_>, scene: &Scene, plan: &Plan, audit: &Audit) -> Result<Report, String> {
    scene.rights.judge()?;
    let summary = scene.record.finish(&audit.finals).map_err(|violation| violation.to_string())?;
    let mut coverage = world.nemesis.coverage.clone();
    coverage.join(&world.observer.coverage);
    coverage.join(&scene.record.coverage());
    coverage.add("leases expired with keys", summary.lease_expiries);
    coverage.add("leases revoked with keys", summary.lease_ends - summary.lease_expiries);
    coverage.add("unknown outcomes", summary.unknown);
    coverage.add("unknown outcomes that happened", summary.unknown_happened);
    coverage.add("watch events", summary.watch_events);
    coverage.add("windows searched", summary.windows - summary.windows_given_up);
    coverage.add("windows given up", summary.windows_given_up);
    let progress = world.progress.as_ref().ok_or("the clients never began")?;
    coverage.add("runs that served beside a lasting fault", u64::from(progress.has_outlasted));
    coverage.add("runs with distant members", u64::from(plan.geography.farthest_ms() > 0));
    coverage.add("runs with slow look-ups", u64::from(plan.flags.look_up_ms > 0));
    if summary.unjudged > 0 {
        return Err(format!("{} answers went too far back to be judged", summary.unjudged));
    }
    Ok(Report {
        members: plan.flags.members,
        calls: summary.operations,
        revisions: u64::try_from(summary.revision).unwrap_or(0),
        looks: world.invariants.looks,
        simulated: world.sim.elapsed(),
        converged_after: audit.converged_after,
        unserved_percent: 100 * progress.longest_ms / plan.limit_ms(),
        coverage,
    })
}

/// Simulated time that a lease may outlive its time without faults: a pending election, and requests that its client
/// gave up on.
const LEASE_LATE: Duration = Duration::from_secs(3);

/// The checkers' limits. They search a few short windows per run, because many short ones also show what the
/// certificate misses. Their starts are drawn by a separate generator, so that the search does not change the run.
fn limits(seed: u64, plan: &Plan) -> Limits {
    let (flags, round_trip) = (plan.flags, Duration::from_millis(plan.geography.farthest_ms()));
    Limits {
        serializable_monotone: true,
        window_operations: 60,
        window_every_revisions: StdRng::seed_from_u64(seed).random_range(80..240),
        search_steps: 20_000,
        lease_late: u64::try_from((LEASE_LATE + 6 * round_trip).as_nanos()).ok(),
        // The minimum time to live is 1.5 election timeouts, in whole seconds.
        lease_ttl_least: i64::try_from((3 * flags.election_ms).div_ceil(2_000)).ok(),
        lease_fresh: flags.election_ms * 1_000_000,
        ..Limits::usual()
    }
}

/// The simulation, with links of at most this latency.
pub(crate) fn network(rng: &mut StdRng, latency_max: Duration) -> Sim<'static> {
    Builder::new()
        .rng_seed(rng.random())
        .enable_random_order()
        .tick_duration(TICK)
        .tcp_capacity(4096)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(latency_max)
        .simulation_duration(Duration::from_secs(3600))
        .build()
}

/// Clients on three hosts: keys, leases, watches and compaction, with a witness for each member.
fn clients(sim: &mut Sim<'_>, scene: &Scene, plan: &Plan, rng: &mut StdRng) {
    for (host, name) in CLIENTS.into_iter().enumerate() {
        let number = 10 * (host as u64 + 1);
        let seeds: [u64; 6] = rng.random();
        let witnessed: Vec<usize> =
            (0..scene.members.len()).filter(|member| member % CLIENTS.len() == host).collect();
        let compacts = plan.compaction && host == 0;
        let scene = scene.clone();
        sim.client(name, async move {
            scene.begins().await;
            let mut tasks = tokio::task::JoinSet::new();
            tasks.spawn(kv::work(scene.clone(), number, seeds[0]));
            tasks.spawn(kv::work(scene.clone(), number + 1, seeds[1]));
            tasks.spawn(watch::work(scene.clone(), seeds[2]));
            tasks.spawn(lease::work(scene.clone(), number + 3, seeds[3]));
            if compacts {
                tasks.spawn(operator::work(scene.clone(), number + 4, seeds[4]));
            }
            for member in witnessed {
                tasks.spawn(witness::work(scene.clone(), member));
            }
            while let Some(ended) = tasks.join_next().await {
                ended?;
            }
            Ok(())
        });
    }
}

/// A user whose rights change, and who gives and takes them.
fn tenancy(sim: &mut Sim<'_>, scene: &Scene, seed: u64) {
    let keeper = scene.clone();
    sim.client("keeper", async move {
        keeper::work(keeper, seed).await;
        Ok(())
    });
    let tenant = Scene { user: keeper::TENANT, ..scene.clone() };
    sim.client("tenant", async move {
        tenant.begins().await;
        tokio::join!(
            tenant::work(tenant.clone(), TENANTS, seed),
            tenant::work(tenant.clone(), TENANTS + 1, !seed),
            tenant::watch(tenant.clone(), seed),
        );
        Ok(())
    });
}

/// The simulation with its faults and checks.
struct World<'a> {
    sim: Sim<'a>,
    machines: Vec<Machine>,
    nemesis: Nemesis,
    invariants: Invariants,
    observer: Observer,
    /// `None` until the clients begin.
    progress: Option<Progress>,
    acknowledged: Acknowledged,
    settled: Duration,
}

impl World<'_> {
    /// Runs the faults, then the audit.
    fn live(&mut self, scene: &Scene, plan: &Plan) -> Result<Audit, String> {
        while !*scene.begun.borrow() || self.now_ms() < plan.start_ms() {
            self.step(scene)?;
        }
        let limit_ms = plan.limit_ms();
        self.progress = Some(Progress::new(self.machines.len(), limit_ms, self.now_ms()));
        let mut last_ms = plan.start_ms() + FAULTS_MS;
        if let Some(kind) = plan.lasting {
            self.outlast(scene, kind, limit_ms)?;
            last_ms = last_ms.max(self.now_ms() + FAULTS_MS / 2);
        }
        while self.now_ms() < last_ms {
            self.step(scene)?;
            let now_ms = self.now_ms();
            self.nemesis.strike(&mut self.sim, now_ms, last_ms);
        }
        let healed_ms = self.now_ms();
        self.nemesis.heal(&mut self.sim, healed_ms);
        let slot = AuditSlot::default();
        let (left, audited) = (Arc::clone(&slot), scene.clone());
        let members = self.nemesis.whole();
        let doubtful = self.nemesis.doubtful().map(|at| (at, self.machines[at].clone()));
        let settled = self.settled;
        self.sim.client("auditor", async move {
            audit(audited, members, doubtful, left, settled).await;
            Ok(())
        });
        // The repair of a log takes two elections and a transfer.
        let converged_ms = CONVERGED_MS + 50 * plan.geography.farthest_ms();
        let deadline = healed_ms + converged_ms + 40_000;
        let mut audited = None;
        loop {
            self.step(scene)?;
            let now_ms = self.now_ms();
            // Clients continue for a moment, because a healthy cluster must serve.
            scene.stop.fetch_or(now_ms >= healed_ms + HEALTHY_MS, Ordering::Relaxed);
            let is_due = self.progress.as_ref().is_some_and(|it| it.is_past_recovery(now_ms));
            scene.recovered.fetch_or(is_due && !scene.goes_on(), Ordering::Relaxed);
            if let Some(result) = slot.lock().take() {
                let audit = result?;
                if audit.converged_after > Duration::from_millis(converged_ms) {
                    return Err(format!("converged only after {:?}", audit.converged_after));
                }
                let healthy = Duration::from_millis(healed_ms + HEALTHY_MS) + audit.converged_after;
                scene.record.healthy_since(healthy);
                scene.over.store(true, Ordering::Relaxed);
                audited = Some(audit);
            }
            // A removed or refused member may need some time to hear of it.
            let gone = self.nemesis.finish();
            if gone.is_ok()
                && let Some(audit) = audited.take()
            {
                return Ok(audit);
            }
            if now_ms > deadline {
                let late = format!("not converged {converged_ms} ms after all was healed");
                return Err(gone.err().unwrap_or(late));
            }
        }
    }

    /// Waits until the cluster serves; then lets one fault last beyond the limit on progress.
    fn outlast(&mut self, scene: &Scene, kind: Kind, limit_ms: u64) -> Result<(), String> {
        while self.acknowledged.times_ms().iter().all(|at| *at == 0) {
            self.step(scene)?;
            if self.now_ms() > CONVERGED_MS {
                return Err(self.at("a new cluster acknowledged no write"));
            }
        }
        let now_ms = self.now_ms();
        let until = now_ms + limit_ms + OUTLASTS_MS;
        self.nemesis.cause(&mut self.sim, kind, now_ms, until);
        while self.now_ms() < until {
            self.step(scene)?;
        }
        Ok(())
    }

    /// One tick; any violation after it ends the run.
    fn step(&mut self, scene: &Scene) -> Result<(), String> {
        for (at, machine) in self.machines.iter().enumerate() {
            if machine.take_ended() {
                scene.record.restarted(member(at));
            }
        }
        self.sim.step().map_err(|error| format!("a host failed: {error}"))?;
        let now_ms = self.now_ms();
        self.nemesis.tick(&mut self.sim, now_ms).map_err(|what| self.at(&what))?;
        let wiped = self.nemesis.wiped();
        let glances = self.machines.iter().filter_map(Machine::glance);
        let glances: Vec<_> = glances.filter(|glance| Some(glance.member) != wiped).collect();
        self.observer.look(&glances);
        self.invariants.look(&glances).map_err(|what| self.at(&what))?;
        match scene.record.violation() {
            Some(violation) => Err(self.at(&violation)),
            None => self.judge_progress(scene, now_ms).map_err(|what| self.at(&what)),
        }
    }

    fn judge_progress(&mut self, scene: &Scene, now_ms: u64) -> Result<(), String> {
        let Some(progress) = &mut self.progress else { return Ok(()) };
        progress.look(now_ms, self.nemesis.condition(), self.observer.leader())?;
        if scene.is_probed() {
            progress.judge_writes(now_ms, &self.acknowledged.times_ms())?;
        }
        Ok(())
    }

    fn at(&self, what: &str) -> String {
        format!("after {} ms: {what}", self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
