//! Checks that forwarded writes outlive their leader and their connection, and that sick members do not come to lead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use kvd_core::command::RangeQuery;
use kvd_core::range::KeyRange;
use kvd_core::view::Access;
use kvd_member::handover::Reason;
use kvd_member::health::Sickness;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::insight::SurveyRequest;
use kvd_proto::insight::insight_client::InsightClient;
use kvd_sim::machine::{CLIENT_PORT, Machine, id};
use kvd_sim::net::channel;
use tokio::sync::oneshot;
use tonic::Status;

use super::scene::{NAMES, Scene, serves, view};

scenes![
    no_request_of_a_follower_fails_when_the_leader_dies,
    writes_on_a_dead_connection_are_applied_once,
    a_late_copy_of_a_write_is_not_appended,
    a_snapshot_does_not_prove_that_a_write_is_absent,
    a_slow_member_leaves_elections_to_a_healthy_one,
    a_slow_member_leads_while_it_alone_has_the_last_write,
    each_leader_has_the_reason_for_which_it_came,
];

const SECOND: Duration = Duration::from_secs(1);

/// Every put of this key has the same bytes, and its version counts how many were applied.
const COUNTER: &str = "counter";

const NOT_ONCE: &str = "a put was not applied exactly once";

/// The leader, and its two followers.
fn roles(scene: &mut Scene) -> [usize; 3] {
    let leader = scene.leader();
    [0, 1, 2].map(|after| (leader + after) % NAMES.len())
}

fn applied_puts(machine: &Machine) -> i64 {
    let query = RangeQuery::latest(KeyRange::new(COUNTER.into(), Default::default()));
    let answer = view(machine).expect("it runs").range(&query, Access::Disk);
    let kvs = answer.expect("nothing is lost").expect("keys").kvs;
    kvs.first().map_or(0, |kv| kv.version)
}

/// Clients that put the counter and read it, each until its first error.
struct Clients {
    stop: Arc<AtomicBool>,
    acknowledged: oneshot::Receiver<Result<i64, Status>>,
}

impl Clients {
    /// Starts a client at each of these members. Each makes at least one put.
    fn start(scene: &mut Scene, members: Vec<usize>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (stops, (done, acknowledged)) = (Arc::clone(&stop), oneshot::channel());
        scene.sim.client(format!("clients-{}", scene.sim.elapsed().as_nanos()), async move {
            let clients = members.into_iter().map(|member| put_and_read(member, &stops));
            let _waited_for = done.send(try_join_all(clients).await.map(|all| all.iter().sum()));
            Ok(())
        });
        Self { stop, acknowledged }
    }

    /// Starts one put.
    fn once(scene: &mut Scene, member: usize) -> Self {
        let clients = Self::start(scene, vec![member]);
        clients.stop.store(true, Ordering::Relaxed);
        clients
    }

    /// The number of acknowledged puts, or the first error.
    fn end(self, scene: &mut Scene) -> Result<i64, Status> {
        self.stop.store(true, Ordering::Relaxed);
        scene.ask(self.acknowledged).expect("the clients end")
    }
}

async fn put_and_read(member: usize, stop: &AtomicBool) -> Result<i64, Status> {
    let mut client = KvClient::new(channel(NAMES[member], CLIENT_PORT));
    let mut puts = 0;
    loop {
        client.put(pb::PutRequest { key: COUNTER.into(), ..Default::default() }).await?;
        puts += 1;
        if stop.load(Ordering::Relaxed) {
            return Ok(puts);
        }
        client.range(pb::RangeRequest { key: COUNTER.into(), ..Default::default() }).await?;
    }
}

fn no_request_of_a_follower_fails_when_the_leader_dies() {
    let mut scene = Scene::new(41);
    let mut acknowledged = 0;
    for round in 0..4 {
        let [leader, one, other] = roles(&mut scene);
        let clients = Clients::start(&mut scene, [one, other].repeat(4));
        scene.pass(Duration::from_millis(200 + 5 * round));
        scene.end(leader, None);
        acknowledged += clients.end(&mut scene).expect("no request fails");
        scene.start(leader);
        scene.until("all serve", |machines| machines.iter().all(serves));
        assert_eq!(applied_puts(&scene.machines[one]), acknowledged);
    }
}

/// turmoil repeats no lost packet, so a short loss kills the established connections without a sign.
fn writes_on_a_dead_connection_are_applied_once() {
    let mut scene = Scene::new(42);
    let [leader, follower, _] = roles(&mut scene);
    let clients = Clients::start(&mut scene, vec![follower; 8]);
    scene.pass(Duration::from_millis(200));
    scene.sim.partition_oneway(NAMES[leader], NAMES[follower]);
    scene.pass(Duration::from_millis(150));
    scene.sim.repair_oneway(NAMES[leader], NAMES[follower]);
    scene.pass(2 * SECOND);
    let acknowledged = clients.end(&mut scene).expect("no request fails");
    assert_eq!(applied_puts(&scene.machines[follower]), acknowledged, "{NOT_ONCE}");
    assert_eq!(scene.leader(), leader);
}

/// The first copy of the write arrives when its addressee leads again, in a later term.
fn a_late_copy_of_a_write_is_not_appended() {
    let mut scene = Scene::new(43);
    scene.pause(true);
    let [leader, follower, other] = roles(&mut scene);
    Clients::once(&mut scene, follower).end(&mut scene).expect("all are well");
    scene.sim.hold(NAMES[leader], NAMES[follower]);
    let client = Clients::once(&mut scene, follower);
    scene.pass(Duration::from_millis(100));
    scene.move_leader(leader, id(other).0).expect("it is healthy");
    client.end(&mut scene).expect("the next leader takes it");
    scene.move_leader(other, id(leader).0).expect("it is healthy");
    scene.until("it leads again", |machines| machines[leader].leads());
    scene.sim.release(NAMES[leader], NAMES[follower]);
    scene.pass(SECOND);
    assert_eq!(applied_puts(&scene.machines[leader]), 2, "{NOT_ONCE}");
}

/// The follower never sees the entry of its write, because it gets a snapshot from the next leader.
fn a_snapshot_does_not_prove_that_a_write_is_absent() {
    let mut scene = Scene::with_tick(44, 1);
    let [leader, follower, other] = roles(&mut scene);
    scene.distance(follower, Duration::from_millis(40));
    let client = Clients::once(&mut scene, follower);
    scene.until("it is applied", |machines| applied_puts(&machines[leader]) == 1);
    scene.sim.hold(NAMES[follower], NAMES[leader]);
    scene.sim.hold(NAMES[follower], NAMES[other]);
    scene.distance(follower, Duration::from_millis(1));
    scene.move_leader(leader, id(other).0).expect("it is healthy");
    for _ in 0..3 {
        scene.ask(async move {
            let client = KvClient::new(channel(NAMES[other], CLIENT_PORT));
            let put = || pb::PutRequest { key: "k/0".into(), ..Default::default() };
            for _ in 0..4 {
                join_all((0..50).map(async |_| client.clone().put(put()).await)).await;
            }
        });
        scene.pass(Duration::from_millis(700));
    }
    scene.sim.release(NAMES[follower], NAMES[other]);
    let installs = |machine: &Machine| machine.glance().map(|glance| glance.installs);
    scene.until("it took the state", |machines| installs(&machines[follower]) == Some(1));
    scene.put(other).expect("two of three");
    let unknown = client.end(&mut scene);
    assert_eq!(applied_puts(&scene.machines[other]), 1, "{NOT_ONCE}");
    assert!(unknown.is_err(), "no member could tell the outcome");
}

fn is_named_slow(machine: &Machine, member: usize) -> bool {
    let sick = machine.node().map(|node| node.handovers().sick).unwrap_or_default();
    sick.get(&id(member)) == Some(&Reason::Sick(Sickness::DiskSlow))
}

/// Makes a member's disk slow, and writes until all members know it.
fn slow_down(scene: &mut Scene, member: usize) {
    scene.machines[member].add_to_syncs(60);
    let leader = scene.leader();
    let are_told = (0..200).any(|_| {
        scene.put(leader).expect("all run");
        scene.machines.iter().all(|it| is_named_slow(it, member))
    });
    assert!(are_told, "no member is named as slow");
    scene.pass(SECOND / 4);
}

fn a_slow_member_leaves_elections_to_a_healthy_one() {
    // Members stand in the order of their ids, so each of the two is the slow one once.
    for slow in 1..=2 {
        let mut scene = Scene::new(1);
        scene.pause(true);
        let roles = roles(&mut scene);
        slow_down(&mut scene, roles[slow]);
        // At this distance, a turn is long enough for the slow disk to store a vote.
        (0..NAMES.len()).for_each(|member| scene.distance(member, Duration::from_millis(70)));
        assert!(scene.move_leader(roles[0], id(roles[slow]).0).is_err(), "it would hand back");
        scene.end(roles[0], None);
        scene.until("one leads", |machines| roles[1..].iter().any(|at| machines[*at].leads()));
        assert!(!scene.machines[roles[slow]].leads(), "the slow member was elected");
    }
}

fn a_slow_member_leads_while_it_alone_has_the_last_write() {
    let mut scene = Scene::new(46);
    scene.pause(true);
    let [leader, slow, behind] = roles(&mut scene);
    slow_down(&mut scene, slow);
    scene.sim.partition(NAMES[leader], NAMES[behind]);
    scene.put(leader).expect("two of three");
    scene.end(leader, None);
    scene.until("the slow one leads", |machines| machines[slow].leads());
    scene.until("it hands over", |machines| machines[behind].leads());
    scene.pass(SECOND);
    let record = scene.machines[behind].node().expect("it runs").handovers();
    assert_eq!(
        record.last.map(|it| (it.from, it.reason)),
        Some((id(slow), Reason::Sick(Sickness::DiskSlow)))
    );
}

/// The reason that a member reports for the first leader after this term.
fn reason_after(scene: &mut Scene, asked: usize, term: u64) -> String {
    let survey = scene.ask(async move {
        InsightClient::new(channel(NAMES[asked], CLIENT_PORT)).survey(SurveyRequest {}).await
    });
    let all = survey.expect("it runs").into_inner().leaderships;
    all.into_iter().rfind(|it| it.term > term).expect("a later leader").reason
}

/// Each cause comes soon after the election that the previous one brought about.
fn each_leader_has_the_reason_for_which_it_came() {
    let mut scene = Scene::new(47);
    scene.pause(true);
    assert_eq!(reason_after(&mut scene, 0, 0), "the first election");
    let elected = |scene: &mut Scene, former: usize, calm_ms: u64| {
        let others = move || (0..NAMES.len()).filter(move |at| *at != former);
        scene.until("another leads", |machines| others().any(|at| machines[at].leads()));
        scene.pass(Duration::from_millis(calm_ms));
        let leader = others().find(|at| scene.machines[*at].leads()).expect("it still leads");
        scene.put(leader).expect("two of three");
        (leader, scene.machines[leader].node().expect("it runs").header().term.0)
    };
    for calm_ms in [0, 20, 100, 400] {
        let [first, next, _] = roles(&mut scene);
        let first_term = scene.machines[first].node().expect("it runs").header().term.0;
        scene.move_leader(first, id(next).0).expect("it is healthy");
        let (silent, silent_term) = elected(&mut scene, first, calm_ms);
        let others = || (0..NAMES.len()).filter(|at| *at != silent).map(|at| NAMES[at]);
        others().for_each(|other| scene.sim.hold(NAMES[silent], other));
        let (killed, killed_term) = elected(&mut scene, silent, calm_ms);
        others().for_each(|other| scene.sim.release(NAMES[silent], other));
        scene.kill(killed);
        let (last, _) = elected(&mut scene, killed, 1000);
        let told =
            [first_term, silent_term, killed_term].map(|it| reason_after(&mut scene, last, it));
        let expected = [
            "the previous leader handed over on request",
            "no leader was heard for an election timeout",
            "the previous leader's process ended",
        ];
        assert_eq!(told, expected, "after {calm_ms} ms");
        scene.start(killed);
        scene.until("all serve", |machines| machines.iter().all(serves));
        scene.pass(SECOND);
    }
}
