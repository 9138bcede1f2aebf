//! A member loses its log, and repairs it from the others.

use std::time::Duration;

use kvd_sim::machine::{Leaves, Machine};

use super::scene::{NAMES, Scene, serves, view};

scenes![
    a_member_returns_in_a_newer_term,
    a_member_repairs_a_rotten_end,
    a_member_waits_for_a_quorum_without_it,
    a_member_does_not_count_while_it_waits,
    a_member_returns_only_once_it_has_caught_up,
    a_repair_continues_after_each_power_cut,
    the_only_intact_member_can_go_on_alone,
];

/// Long enough for several elections.
const WHILE: Duration = Duration::from_secs(5);

/// The leader and the two others, once each has a checkpoint.
fn three(seed: u64) -> (Scene, [usize; 3]) {
    let mut scene = Scene::new(seed);
    scene.until("all have a checkpoint", |machines| machines.iter().all(Machine::has_checkpoint));
    let leader = scene.leader();
    (scene, [0, 1, 2].map(|further| (leader + further) % NAMES.len()))
}

/// Ends a member, and starts it with a damaged log.
fn damage(scene: &mut Scene, member: usize) {
    scene.end(member, None);
    scene.machines[member].empty_log();
    scene.start(member);
}

fn term(scene: &Scene, member: usize) -> u64 {
    view(&scene.machines[member]).expect("the member runs").at().term.0
}

/// The leader moves once, and clients of the others get no error.
fn a_member_returns_in_a_newer_term() {
    let (mut scene, [leader, victim, third]) = three(40);
    let before = term(&scene, leader);
    damage(&mut scene, victim);
    for round in 0.. {
        scene.put([leader, third][round % 2]).expect("two members are a quorum");
        if serves(&scene.machines[victim]) {
            break;
        }
        assert!(scene.sim.elapsed() < 4 * WHILE, "it is not repaired");
    }
    scene.pass(WHILE);
    assert_eq!(term(&scene, victim), before + 1, "it did not return in the next term");
    assert_eq!(scene.machines[victim].repairs(), 1);
    scene.ensure_all_is_well();
}

/// A flipped bit in the last frames must not be taken for a torn write, because the member has acknowledged them.
fn a_member_repairs_a_rotten_end() {
    let (mut scene, _) = three(39);
    scene.pause(true);
    for seed in 0..3 {
        let leader = scene.leader();
        let victim = (leader + 1) % NAMES.len();
        let before = scene.machines[victim].repairs();
        scene.put_large(victim).expect("all are well");
        scene.end(victim, None);
        assert!(scene.machines[victim].rot_newest(seed));
        scene.start(victim);
        scene.until("all serve", |machines| machines.iter().all(serves));
        assert_eq!(
            scene.machines[victim].repairs(),
            before + 1,
            "rot was not repaired, seed {seed}"
        );
    }
    scene.ensure_all_is_well();
}

/// Only the leader and the damaged member had the last writes. With the member that lacks them, it would be a quorum.
fn a_member_waits_for_a_quorum_without_it() {
    let (mut scene, [leader, victim, away]) = three(41);
    scene.end(away, None);
    scene.write_some();
    scene.pause(true);
    let acknowledged = view(&scene.machines[leader]).map(|view| view.revision());
    scene.end(leader, None);
    damage(&mut scene, victim);
    scene.start(away);
    scene.pass(WHILE);
    assert!(scene.machines[victim].node().is_none(), "it takes part");
    assert_eq!(scene.machines[victim].repairs(), 0, "it has given its log up");
    scene.start(leader);
    scene.until("it serves", |machines| serves(&machines[victim]));
    assert!(view(&scene.machines[victim]).map(|view| view.revision()) >= acknowledged);
    scene.ensure_all_is_well();
}

/// A leader that is cut off from the third member can commit only with the damaged one, which must not count.
fn a_member_does_not_count_while_it_waits() {
    let (mut scene, [leader, victim, third]) = three(42);
    scene.pause(true);
    scene.sim.partition(NAMES[leader], NAMES[third]);
    damage(&mut scene, victim);
    scene.pass(WHILE);
    scene.put(leader).expect_err("a write was committed");
    scene.read(leader, false).expect_err("a read was confirmed");
    scene.sim.repair(NAMES[leader], NAMES[third]);
    scene.ensure_all_is_well();
}

fn a_member_returns_only_once_it_has_caught_up() {
    let (mut scene, [leader, victim, third]) = three(43);
    damage(&mut scene, victim);
    scene.until("it gives its log up", |machines| machines[victim].repairs() > 0);
    scene.end(leader, None);
    scene.end(third, None);
    scene.pass(WHILE);
    assert!(scene.machines[victim].node().is_none(), "it takes part");
    scene.start(leader);
    scene.start(third);
    scene.ensure_all_is_well();
}

/// The power fails later and later, until the repair is complete. The leader moves only once.
fn a_repair_continues_after_each_power_cut() {
    let (mut scene, [leader, victim, _]) = three(44);
    scene.pause(true);
    let before = term(&scene, leader);
    damage(&mut scene, victim);
    scene.until("it gives its log up", |machines| machines[victim].repairs() > 0);
    for step in 0..200 {
        if scene.machines[victim].node().is_none() {
            scene.restart(victim, Some(step));
            scene.pass(Duration::from_millis(5 * step));
        }
    }
    scene.ensure_all_is_well();
    assert_eq!(term(&scene, victim), before + 1);
}

/// Members that wait respond, but they are no quorum that `--force-new-cluster` must respect.
fn the_only_intact_member_can_go_on_alone() {
    let (mut scene, [left, one, other]) = three(45);
    scene.pause(true);
    for member in [one, other] {
        damage(&mut scene, member);
        scene.machines[member].note_leaving(Leaves::Yes);
    }
    scene.pass(WHILE);
    scene.machines[left].go_on_alone(true);
    scene.restart(left, None);
    scene.until("both know that they were removed", |machines| {
        [one, other].iter().all(|at| machines[*at].stopped().is_some_and(|stop| stop.is_removal()))
    });
    scene.until("it serves", |machines| serves(&machines[left]));
    scene.put(left).expect("it is the quorum");
}
