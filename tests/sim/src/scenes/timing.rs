//! Checks that leaders stay although members are far apart, and that no member waits for a timer without need.

use std::time::Duration;

use super::scene::{NAMES, Scene, serves, view};

scenes![
    an_idle_cluster_of_distant_members_keeps_its_leader,
    distant_members_elect_a_leader_that_stays,
    members_that_all_start_again_elect_before_any_timeout,
    a_follower_that_starts_again_causes_no_election,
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
