//! Most members are lost, and an operator recovers the rest (`server/docs/recover.md`).

use std::time::Duration;

use kvd_core::ids::Revision;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_sim::client::caretaker;
use kvd_sim::machine::{CLIENT_PORT, Leaves, Stop};
use kvd_sim::net::channel;

use super::scene::{NAMES, Scene, serves, view};

scenes![
    an_acknowledged_write_outlives_a_blackout,
    a_member_starts_with_a_torn_frame,
    a_cluster_begins_anew_with_a_snapshot,
    who_was_forgotten_stays_out_of_the_new_cluster,
    the_member_that_is_left_goes_on_alone,
    old_members_that_return_together_take_no_write,
    a_member_with_a_longer_history_follows_nobody,
];

/// By how much a restore raises the revision.
const SKIPPED: i64 = 1_000_000_000;

/// Takes a snapshot; later writes are lost with the cluster.
fn with_snapshot(seed: u64) -> (Scene, Vec<u8>) {
    let mut scene = Scene::new(seed);
    let member = (scene.leader() + 1) % NAMES.len();
    let saved = scene.ask(async move {
        caretaker::save(MaintenanceClient::new(channel(NAMES[member], CLIENT_PORT))).await
    });
    scene.write_some();
    scene.pause(true);
    (scene, saved.expect("a snapshot"))
}

/// Ends a member, and creates a new one from the snapshot in its place.
fn restore(scene: &mut Scene, member: usize, snapshot: &[u8]) {
    scene.end(member, None);
    scene.machines[member].restore(snapshot, SKIPPED);
}

fn revision(scene: &Scene, member: usize) -> Option<Revision> {
    view(&scene.machines[member]).map(|view| view.revision())
}

/// The power fails on all machines right after a write was acknowledged. Their disks are slow, so a write that was not
/// synced before would be lost.
fn an_acknowledged_write_outlives_a_blackout() {
    let mut scene = Scene::new(22);
    scene.pause(true);
    for seed in 0..4 {
        let leader = scene.leader();
        scene.machines.iter().for_each(|machine| machine.set_sync_ms(100));
        scene.put(leader).expect("all are well");
        let acknowledged = revision(&scene, leader);
        for member in 0..NAMES.len() {
            scene.end(member, Some(seed));
            scene.machines[member].set_sync_ms(0);
        }
        (0..NAMES.len()).for_each(|member| scene.start(member));
        scene.until("all serve", |machines| machines.iter().all(serves));
        let leader = scene.leader();
        assert!(revision(&scene, leader) >= acknowledged, "an acknowledged write was lost");
    }
    scene.pause(false);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// The power fails while a follower syncs a frame of many sectors, so only some of them reach its disk.
fn a_member_starts_with_a_torn_frame() {
    let mut scene = Scene::new(23);
    scene.pause(true);
    for seed in 0..3 {
        let leader = scene.leader();
        let follower = (leader + 1) % NAMES.len();
        scene.machines[follower].cut_power_at_next_sync(seed);
        scene.put_large(leader).expect("two members are a quorum");
        scene.until("the power fails", |machines| machines[follower].cut().is_some());
        scene.restart(follower, None);
        scene.until("all serve", |machines| machines.iter().all(serves));
        assert_eq!(scene.machines[follower].repairs(), 0, "a torn frame is no damage");
    }
    scene.ensure_all_is_well();
}

/// All members start with the same state, whenever the power fails.
fn a_cluster_begins_anew_with_a_snapshot() {
    let (mut scene, snapshot) = with_snapshot(20);
    for member in 0..NAMES.len() {
        restore(&mut scene, member, &snapshot);
    }
    for member in 0..NAMES.len() {
        scene.start(member);
    }
    for (ms, member) in [(1, 0), (40, 1), (300, 2), (700, 0)] {
        scene.pass(Duration::from_millis(ms));
        scene.restart(member, Some(ms));
    }
    scene.until("all serve", |machines| machines.iter().all(serves));
    assert!(revision(&scene, 0) > Some(Revision(SKIPPED)));
    scene.pause(false);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// One member's old data directory was not replaced, and it comes back: it has writes that the new cluster lacks. It
/// stays out until it is restored from the snapshot too.
fn who_was_forgotten_stays_out_of_the_new_cluster() {
    let (mut scene, snapshot) = with_snapshot(21);
    let forgotten = scene.leader();
    let own = revision(&scene, forgotten);
    scene.end(forgotten, None);
    let others = [(forgotten + 1) % NAMES.len(), (forgotten + 2) % NAMES.len()];
    for member in others {
        restore(&mut scene, member, &snapshot);
    }
    for member in others {
        scene.start(member);
    }
    scene.until("two begin", |machines| others.iter().all(|member| serves(&machines[*member])));
    scene.start(forgotten);
    for _ in 0..5 {
        let leader = scene.leader();
        assert_ne!(leader, forgotten);
        scene.put(leader).expect("two are a majority");
        scene.pass(Duration::from_secs(1));
        let now = revision(&scene, forgotten);
        assert!(now.is_none() || now == own, "it took part");
    }
    restore(&mut scene, forgotten, &snapshot);
    scene.start(forgotten);
    scene.pause(false);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// Two of three members are gone for good: the third continues alone with all its data, even after a power cut
/// meanwhile, and returning old members are told to leave.
fn the_member_that_is_left_goes_on_alone() {
    let mut scene = Scene::new(22);
    let left = (scene.leader() + 1) % NAMES.len();
    let others = [(left + 1) % NAMES.len(), (left + 2) % NAMES.len()];
    scene.pause(true);
    let before = revision(&scene, left);
    for member in others {
        scene.end(member, None);
    }
    scene.machines[left].go_on_alone(true);
    for ms in [0, 1, 3, 7, 20, 60, 200] {
        scene.restart(left, Some(ms));
        scene.pass(Duration::from_millis(ms));
    }
    scene.until("it serves", |machines| serves(&machines[left]));
    assert_eq!(revision(&scene, left), before);
    scene.put(left).expect("it is the majority");
    scene.machines[left].go_on_alone(false);
    scene.restart(left, Some(1));
    scene.until("it serves without the flag", |machines| serves(&machines[left]));
    scene.put(left).expect("it still is");
    for member in others {
        scene.machines[member].note_leaving(Leaves::Yes);
        scene.start(member);
        scene.until("it knows that it was removed", |machines| {
            machines[member].stopped().is_some_and(|stop| stop.is_removal())
        });
    }
    assert!(serves(&scene.machines[left]));
}

/// Old members that return together find the member that continued alone, and end before they accept a write.
fn old_members_that_return_together_take_no_write() {
    let mut scene = Scene::new(23);
    let left = scene.leader();
    let others = [(left + 1) % NAMES.len(), (left + 2) % NAMES.len()];
    scene.pause(true);
    for member in 0..NAMES.len() {
        scene.end(member, None);
    }
    scene.machines[left].go_on_alone(true);
    scene.start(left);
    scene.until("it serves", |machines| serves(&machines[left]));
    scene.machines[left].go_on_alone(false);
    // Before the entry that makes it a single member is in a checkpoint.
    scene.restart(left, Some(1));
    for member in others {
        scene.machines[member].note_leaving(Leaves::Yes);
        scene.start(member);
    }
    scene.until("both know that they were removed", |machines| {
        let is_removed = |member: &usize| {
            assert!(!serves(&machines[*member]), "an old member serves");
            machines[*member].stopped().is_some_and(|stop| stop.is_removal())
        };
        others.iter().all(is_removed)
    });
    scene.until("it still serves", |machines| serves(&machines[left]));
    scene.put(left).expect("it is the majority");
}

/// An old copy of one member and another that was away form a majority without the leader, and lack writes that it had
/// acknowledged. When the leader comes back, it keeps its history and does not mix it with the other.
fn a_member_with_a_longer_history_follows_nobody() {
    let mut scene = Scene::new(24);
    let longer = scene.leader();
    let (victim, away) = ((longer + 1) % NAMES.len(), (longer + 2) % NAMES.len());
    let image = scene.machines[victim].image(1);
    scene.end(away, None);
    scene.write_some();
    scene.pause(true);
    let own = revision(&scene, longer);
    scene.end(longer, None);
    scene.end(victim, None);
    scene.machines[victim].set_back(&image);
    scene.start(victim);
    scene.start(away);
    scene.until("two begin", |machines| [victim, away].iter().all(|at| serves(&machines[*at])));
    for _ in 0..3 {
        scene.put(victim).expect("two are a majority");
    }
    assert!(revision(&scene, victim) < own, "nothing was lost: this shows nothing");

    scene.machines[longer].note_leaving(Leaves::Yes);
    scene.start(longer);
    scene.until("it stops", |machines| {
        let stop = machines[longer].stopped();
        matches!(stop, Some(Stop::Fatal(reason)) if reason.contains("lost acknowledged writes"))
    });
}
