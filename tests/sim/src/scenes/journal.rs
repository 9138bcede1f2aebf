//! The writer of backups on members with real consensus: leaders change, logs are purged, and states are received.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use kvd::backups::Source;
use kvd_backup::{Moment, Repository, Request, Schedule};
use kvd_member::node::Node;
use kvd_sim::machine::id;
use kvd_telemetry::metrics::BackupMeters;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::backups::store::{Access, Bucket};
use super::scene::{Scene, serves, view};

scenes![
    a_leader_with_a_fresh_state_fetches_the_entries,
    a_gap_is_filled_when_its_entries_come_back,
    a_history_outlives_a_lifecycle_rule_and_an_emptied_location,
    leaders_come_and_go_over_a_bad_store,
];

const HOUR: Duration = Duration::from_secs(3600);

/// Longer than the interval between two parts.
const PART: Duration = Duration::from_secs(12);

thread_local! {
    /// All hosts run on this thread.
    static BUCKET: Rc<RefCell<Bucket>> = Bucket::new(StdRng::seed_from_u64(seed()));
    static EVERY: Cell<Duration> = const { Cell::new(HOUR) };
}

fn seed() -> u64 {
    kvd_kit::settings::chosen_seed().unwrap_or(0)
}

fn bucket<T>(change: impl FnOnce(&mut Bucket) -> T) -> T {
    BUCKET.with(|bucket| change(&mut bucket.borrow_mut()))
}

fn repository() -> Repository<Access> {
    Repository::new(Access { bucket: BUCKET.with(Rc::clone), line: 0 }, None)
}

fn write(node: Arc<Node>) -> LocalBoxFuture<'static, ()> {
    let written = async move {
        let _ready = node.readiness().wait_for(|ready| *ready).await.is_ok();
        let schedule = Schedule { every: EVERY.get(), kept: HOUR };
        let member = Source::new(node, BackupMeters::default());
        kvd_backup::write(&member, &repository(), schedule, std::future::pending()).await;
    };
    written.boxed_local()
}

fn checked() -> usize {
    bucket(|it| it.files.keys().filter(|path| path.ends_with("/checked")).count())
}

/// A cluster with backups, and some of the states that it has acknowledged.
struct Cluster {
    scene: Scene,
    /// The hash of the history, by revision.
    seen: BTreeMap<i64, u64>,
}

impl Cluster {
    fn new() -> Self {
        let mut scene = Scene::with_backups(seed(), 20, write);
        scene.until("the first snapshot is checked", |_| checked() > 0);
        scene.pause(true);
        Self { scene, seen: BTreeMap::new() }
    }

    /// Makes more entries than a log keeps without backups.
    fn write(&mut self) {
        self.scene.pause(false);
        (0..3).for_each(|_| self.scene.write_some());
        self.scene.pause(true);
        let views = self.scene.machines.iter().filter_map(view);
        self.seen.extend(views.map(|it| (it.revision().0, it.state_hash().history)));
    }

    fn start(&mut self, member: usize) {
        self.scene.start(member);
        self.scene.until("it serves", |machines| serves(&machines[member]));
    }

    fn snapshot(&mut self) {
        let before = checked();
        self.scene.until("another snapshot is checked", |_| checked() > before);
    }

    /// Kills the leader during a long outage of the store. The next member leads, and has just received a state.
    fn replace_by_fresh(&mut self, leader: usize) {
        let fresh = (leader + 1) % 3;
        self.scene.kill(fresh);
        for _ in 0..2 {
            self.write();
            self.scene.pass(PART);
        }
        bucket(|it| it.is_down = true);
        self.write();
        self.scene.pass(4 * PART);
        self.write();
        self.start(fresh);
        let installs = self.scene.machines[fresh].glance().unwrap().installs;
        assert!(installs > 0, "it has received no state");
        self.scene.move_leader(leader, id(fresh).0).unwrap();
        self.scene.kill(leader);
        bucket(|it| it.is_down = false);
    }

    /// The location has one history without a gap, which restores each state that was seen.
    fn judge(mut self) {
        bucket(|it| (it.is_flaky, it.is_down) = (false, false));
        self.write();
        self.scene.pass(2 * PART);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        tokio::task::LocalSet::new().block_on(&runtime.unwrap(), async {
            let now = tokio::time::Instant::now();
            bucket(|it| it.files.values_mut().for_each(|(_, listed)| *listed = now));
            let (repository, scratch) = (repository(), tempfile::tempdir().unwrap());
            let histories = repository.histories().await.unwrap();
            assert_eq!(histories.len(), 1, "the history was split: {histories:#?}");
            for verified in repository.verify(None, scratch.path()).await.unwrap() {
                assert_eq!(verified.fault, None);
            }
            for (revision, hash) in self.seen {
                let (moment, scratch) = (Moment::Revision(revision), scratch.path());
                let request = Request { moment, history: None, scratch, skip_hash_check: false };
                let state = repository.recover(request).await.unwrap().state.view().unwrap();
                assert_eq!((state.revision().0, state.state_hash().history), (revision, hash));
            }
        });
    }
}

fn a_leader_with_a_fresh_state_fetches_the_entries() {
    let mut cluster = Cluster::new();
    let leader = cluster.scene.leader();
    cluster.replace_by_fresh(leader);
    cluster.judge();
}

fn a_gap_is_filled_when_its_entries_come_back() {
    let mut cluster = Cluster::new();
    let leader = cluster.scene.leader();
    // Without backups, it keeps no entries for them.
    let third = (leader + 2) % 3;
    cluster.scene.machines[third].write_backups(None);
    cluster.scene.kill(third);
    cluster.start(third);
    cluster.replace_by_fresh(leader);
    cluster.snapshot();
    cluster.start(leader);
    cluster.judge();
}

fn a_history_outlives_a_lifecycle_rule_and_an_emptied_location() {
    EVERY.set(4 * PART);
    let mut cluster = Cluster::new();
    bucket(|it| it.files.clear());
    // Sooner than the next snapshot is due.
    cluster.scene.pass(3 * PART);
    assert!(checked() > 0, "the emptied location went unnoticed");
    cluster.write();
    let old = bucket(|it| it.files.clone());
    cluster.snapshot();
    bucket(|it| it.files.retain(|path, _| !old.contains_key(path)));
    cluster.seen.clear();
    let leader = cluster.scene.leader();
    cluster.scene.kill(leader);
    cluster.judge();
}

fn leaders_come_and_go_over_a_bad_store() {
    let (mut cluster, mut rng) = (Cluster::new(), StdRng::seed_from_u64(seed()));
    bucket(|it| it.is_flaky = true);
    for _ in 0..6 {
        let leader = cluster.scene.leader();
        let member = if rng.random_bool(0.6) { leader } else { (leader + 1) % 3 };
        cluster.write();
        if rng.random_bool(0.3) {
            let _or_later = cluster.scene.move_leader(leader, id((leader + 2) % 3).0);
        }
        cluster.scene.kill(member);
        cluster.write();
        cluster.scene.pass(PART.mul_f64(rng.random_range(0.0..2.0)));
        cluster.write();
        cluster.start(member);
    }
    cluster.judge();
}
