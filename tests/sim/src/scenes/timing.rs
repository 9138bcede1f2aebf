//! Checks that leaders stay although members are far apart, or paused, that no member waits for a timer without need,
//! and that leases need no disk.

use std::time::Duration;

use futures_util::stream;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use kvd_sim::machine::{CLIENT_PORT, Leaves, Part, id};
use kvd_sim::net::channel;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::scene::{NAMES, Scene, serves, view};

scenes![
    an_idle_cluster_of_distant_members_keeps_its_leader,
    distant_members_elect_a_leader_that_stays,
    members_that_all_start_again_elect_before_any_timeout,
    a_follower_that_starts_again_causes_no_election,
    a_lone_read_takes_one_round_trip,
    short_pauses_keep_the_leader,
    a_leader_that_answers_late_is_removed_through_a_follower,
    a_lease_outlives_stalled_disks_and_their_leader,
    a_leader_stays_if_a_quorum_of_disks_stalls,
];

/// The scenes' interval of heartbeats.
const HEARTBEAT: Duration = Duration::from_millis(50);

/// The time of a message between distant members.
const DISTANT: Duration = Duration::from_millis(42);

/// One slow moment makes heartbeats late. Afterwards a round trip takes almost one interval, or almost two.
fn an_idle_cluster_of_distant_members_keeps_its_leader() {
    let mut scene = Scene::with_tick(31, 2);
    scene.pause(true);
    let leader = scene.leader();
    let term = |scene: &Scene| view(&scene.machines[leader]).expect("it runs").at().term;
    let before = term(&scene);
    for (slow, usual) in [(2 * HEARTBEAT, HEARTBEAT * 2 / 5), (HEARTBEAT * 6 / 5, DISTANT)] {
        scene.distance(leader, slow);
        scene.pass(HEARTBEAT);
        scene.distance(leader, usual);
        scene.pass(Duration::from_secs(4));
        scene.read(leader, false).expect("a quorum confirms the leader");
        assert_eq!(term(&scene), before, "after messages that took {slow:?}");
    }
}

/// The new leader needs new connections, which take longer than the timeout of a heartbeat.
fn distant_members_elect_a_leader_that_stays() {
    let mut scene = Scene::with_tick(34, 2);
    scene.pause(true);
    let former = scene.leader();
    (0..NAMES.len()).for_each(|member| scene.distance(member, DISTANT));
    scene.end(former, None);
    scene.pass(Duration::from_secs(5));
    let member = (former + 1) % NAMES.len();
    let term = |scene: &Scene| scene.machines[member].node().expect("it runs").header().term;
    let before = term(&scene);
    scene.pass(Duration::from_secs(4));
    for other in [member, (former + 2) % NAMES.len()] {
        scene.read(other, false).expect("a quorum confirms the leader");
    }
    assert_eq!(term(&scene), before);
}

/// No election timeout is shorter than three heartbeats.
fn members_that_all_start_again_elect_before_any_timeout() {
    let mut scene = Scene::with_tick(32, 1);
    scene.pause(true);
    let term = scene.machines[0].node().expect("it runs").header().term;
    (0..NAMES.len()).for_each(|member| scene.restart(member, Some(1)));
    scene.until("one runs", |machines| machines.iter().any(|it| it.node().is_some()));
    scene.pass(HEARTBEAT * 5 / 2);
    let mut nodes = scene.machines.iter().filter_map(|it| it.node());
    assert!(nodes.any(|node| node.header().term > term), "no member stands");
    scene.ensure_all_is_well();
}

fn a_follower_that_starts_again_causes_no_election() {
    let mut scene = Scene::new(33);
    scene.pause(true);
    let leader = scene.leader();
    let term = |scene: &Scene| scene.machines[leader].node().expect("it runs").header().term;
    let before = term(&scene);
    for follower in [1, 2, 1, 2].map(|further| (leader + further) % NAMES.len()) {
        scene.restart(follower, None);
        scene.until("it serves", |machines| serves(&machines[follower]));
    }
    assert_eq!(term(&scene), before);
}

fn a_lone_read_takes_one_round_trip() {
    let mut scene = Scene::with_tick(35, 1);
    scene.pause(true);
    let way = HEARTBEAT * 2;
    (0..NAMES.len()).for_each(|member| scene.distance(member, way));
    scene.pass(Duration::from_secs(2));
    for name in NAMES {
        let longest = scene.ask(async move {
            let (mut client, mut times) = (KvClient::new(channel(name, CLIENT_PORT)), Vec::new());
            // The pauses let the reads meet the leader's heartbeats at every moment.
            for pause_ms in (200..500).step_by(23) {
                let begun = Instant::now();
                let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
                client.range(range).await.expect("all are well");
                times.push(begun.elapsed());
                sleep(Duration::from_millis(pause_ms)).await;
            }
            // The first one opens connections.
            times.into_iter().skip(1).max()
        });
        assert!(longest < Some(way * 22 / 10), "a read at {name} took {longest:?}");
    }
}

/// All members lack CPU time, and run only for moments.
fn short_pauses_keep_the_leader() {
    let mut scene = Scene::new(36);
    let leader = scene.leader();
    let term = |scene: &Scene| scene.machines[leader].node().expect("it runs").header().term;
    let before = term(&scene);
    for member in (0..NAMES.len()).cycle().take(30) {
        let (pause, others) = (HEARTBEAT * 7, [1, 2].map(|it| NAMES[(member + it) % NAMES.len()]));
        scene.machines[member].pause_until(scene.sim.elapsed() + pause);
        others.iter().for_each(|other| scene.sim.hold(NAMES[member], *other));
        scene.pass(pause);
        others.iter().for_each(|other| scene.sim.release(NAMES[member], *other));
        scene.pass(HEARTBEAT / 2);
    }
    assert_eq!(term(&scene), before);
}

/// The follower hears of the successor before it has the old leader's response.
fn a_leader_that_answers_late_is_removed_through_a_follower() {
    for further in 1..NAMES.len() {
        let mut scene = Scene::new(37);
        let leader = scene.leader();
        let follower = NAMES[(leader + further) % NAMES.len()];
        scene.sim.set_link_latency(NAMES[leader], follower, 2 * HEARTBEAT);
        scene.pass(Duration::from_secs(1));
        scene.machines[leader].note_leaving(Leaves::Yes);
        let remove = pb::MemberRemoveRequest { id: id(leader).0 };
        let removed = scene.ask(async move {
            ClusterClient::new(channel(follower, CLIENT_PORT)).member_remove(remove).await
        });
        assert_eq!(removed.expect("the next leader removes it").into_inner().members.len(), 2);
    }
}

/// Returns the seconds granted.
async fn renew(name: &'static str, id: i64) -> Result<Option<i64>, Status> {
    let requests = stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let renewals = LeaseClient::new(channel(name, CLIENT_PORT)).lease_keep_alive(requests).await?;
    Ok(renewals.into_inner().message().await?.map(|renewal| renewal.ttl))
}

/// The followers refuse entries once their disks have stalled for a while, so no log of theirs shows a renewal.
fn a_lease_outlives_stalled_disks_and_their_leader() {
    let mut scene = Scene::new(38);
    scene.pause(true);
    let leader = scene.leader();
    let (follower, second) = (NAMES[(leader + 1) % NAMES.len()], Duration::from_secs(1));
    let leases = move || LeaseClient::new(channel(follower, CLIENT_PORT));
    let grant = pb::LeaseGrantRequest { ttl: 3, id: 7 };
    scene.ask(async move { leases().lease_grant(grant).await }).expect("all are well");
    let end = scene.sim.elapsed() + 7 * second;
    scene.machines.iter().for_each(|machine| machine.stall_disk(Part::Log, end));
    scene.pause(false);
    scene.pass(second);
    while scene.sim.elapsed() + second / 2 < end {
        assert_eq!(scene.ask(renew(follower, 7)).expect("a quorum confirms it"), Some(3));
    }
    assert!(scene.sim.elapsed() < end, "a renewal waited for the disks");
    scene.kill(leader);
    scene.pass(2 * second);
    let asked = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let found = scene.ask(async move { leases().lease_time_to_live(asked).await });
    assert_eq!(found.expect("two of three").into_inner().granted_ttl, 3, "the lease ended early");
    scene.pass(3 * second);
    assert_eq!(scene.ask(renew(follower, 7)).expect("two of three"), Some(0), "the lease goes on");
}

/// The leader's state stalls first, so that no entry has shown the follower's stall.
fn a_leader_stays_if_a_quorum_of_disks_stalls() {
    let mut scene = Scene::new(39);
    scene.pause(true);
    let leader = scene.leader();
    let term =
        |scene: &Scene| scene.machines.iter().filter_map(|it| Some(it.node()?.header().term)).max();
    let (before, end) = (term(&scene), scene.sim.elapsed() + Duration::from_secs(5));
    scene.machines[leader].stall_disk(Part::Both, end);
    scene.machines[(leader + 1) % NAMES.len()].stall_disk(Part::Log, end);
    scene.pass(Duration::from_secs(4));
    assert_eq!(term(&scene), before, "the successor has no quorum");
}
