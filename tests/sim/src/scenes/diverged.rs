//! A member whose state differs from the others' is reported, stops serving, and is rebuilt. Members that only go
//! through restarts, snapshots and compactions are never reported.

use std::time::Duration;

use kvd_core::command::AlarmKind;
use kvd_core::ids::MemberId;
use kvd_sim::machine::{Machine, id};
use tonic::Code;

use super::scene::{FORGED, NAMES, Scene, ensure_refused, is_fenced, names, serves, view, watch};

scenes![
    a_follower_that_diverged_is_rebuilt,
    a_leader_that_diverged_hands_over_and_is_rebuilt,
    who_cannot_hand_over_at_once_does_later,
    a_rebuild_survives_power_cuts,
    a_member_that_diverges_again_and_again_stays_out,
    without_a_majority_the_alarm_stops_all_writes,
    two_that_differ_wait_for_the_third,
    two_that_differ_do_not_wait_for_ever,
    a_disputed_state_is_not_taken,
    who_comes_late_is_given_a_state,
    nobody_is_accused_of_living,
    a_rebuild_is_forgotten_after_long_agreement,
];

/// Makes a member's state differ. The others must find and report it, it must stop serving, and then recover their
/// state.
fn is_found_and_rebuilt(scene: &mut Scene, victim: usize) {
    let mut watched = scene.watch(victim);
    scene.write_some();
    assert!(watched.try_recv().is_err(), "watches are served");
    scene.forge(victim, FORGED);
    scene.until("it knows", |machines| is_fenced(&machines[victim]));
    scene.until("it is ready to be rebuilt", |machines| machines[victim].wants_rebuild());
    scene.pass(Duration::from_millis(100));
    assert_eq!(watched.try_recv().expect("no more events").code(), Code::Unavailable);
    ensure_refused(scene.ask(async move { Err::<(), _>(watch(victim).await) }));
    for other in (0..NAMES.len()).filter(|other| *other != victim) {
        scene.until("the others name it", |machines| names(&machines[other]) == [id(victim)]);
        assert!(serves(&scene.machines[other]));
    }
    assert_eq!(names(&scene.machines[victim]), [id(victim)]);
    assert!(!scene.machines[victim].node().expect("the member runs").is_ready());
    ensure_refused(scene.read(victim, true));
    ensure_refused(scene.read(victim, false));
    ensure_refused(scene.put(victim));
    assert_ne!(scene.leader(), victim);
    // Two of three members continue.
    scene.write_some();
    scene.restart(victim, None);
    scene.until("it serves again", |machines| serves(&machines[victim]));
}

fn a_follower_that_diverged_is_rebuilt() {
    let mut scene = Scene::new(1);
    let victim = (scene.leader() + 1) % NAMES.len();
    is_found_and_rebuilt(&mut scene, victim);
    scene.write_some();
    scene.ensure_all_is_well();
}

fn a_leader_that_diverged_hands_over_and_is_rebuilt() {
    let mut scene = Scene::new(2);
    let victim = scene.leader();
    is_found_and_rebuilt(&mut scene, victim);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// A member becomes the leader just as it learns that its state is wrong, and does not yet know a member to hand
/// leadership to. It must not keep leadership, because a leader that does not serve stops all writes.
fn who_cannot_hand_over_at_once_does_later() {
    let leads_fenced = |round: u64| {
        let mut scene = Scene::new(5);
        scene.pause(true);
        let leader = scene.leader();
        let victim = (leader + 1) % NAMES.len();
        let term = |scene: &Scene| scene.machines[leader].glance().expect("the member runs").term;
        let before = term(&scene);
        scene.forge(victim, FORGED);
        scene.until_sampled(victim);
        scene.pass(Duration::from_millis(25 * round));
        // No answer reaches it before it learns of its state.
        scene.distance(victim, Duration::from_millis(40));
        let _too_late = scene.move_leader(leader, id(victim).0);
        scene.until("it knows", |machines| is_fenced(&machines[victim]));
        scene.distance(victim, Duration::from_millis(1));
        scene.pause(false);
        scene.write_some();
        assert_ne!(scene.leader(), victim);
        // It leads too briefly to be asked, but its election and its successor's each take a term.
        term(&scene) >= before + 2
    };
    // In about half of the rounds, the leader already knows of the wrong state, and refuses the move.
    let mut led = (4..12).cycle().take(64).filter(|round| leads_fenced(*round));
    assert!(led.nth(1).is_some(), "it never led by then");
}

/// The power fails during the rebuild: it starts again, and the wrong state is never used.
fn a_rebuild_survives_power_cuts() {
    let mut scene = Scene::new(3);
    let victim = (scene.leader() + 1) % NAMES.len();
    scene.forge(victim, FORGED);
    scene.until("it is ready to be rebuilt", |machines| machines[victim].wants_rebuild());
    for ms in [1, 10, 30, 60, 100, 200] {
        scene.restart(victim, Some(ms));
        scene.pass(Duration::from_millis(ms));
        assert!(!names(&scene.machines[victim]).contains(&id(victim)), "the wrong state was used");
    }
    scene.restart(victim, Some(0));
    scene.until("it serves again", |machines| serves(&machines[victim]));
    scene.write_some();
    scene.ensure_all_is_well();
}

fn a_member_that_diverges_again_and_again_stays_out() {
    let mut scene = Scene::new(4);
    let victim = (scene.leader() + 1) % NAMES.len();
    for _ in 0..3 {
        is_found_and_rebuilt(&mut scene, victim);
        scene.write_some();
    }
    scene.forge(victim, FORGED);
    scene.until("it knows", |machines| is_fenced(&machines[victim]));
    scene.pass(Duration::from_secs(10));
    assert!(!scene.machines[victim].wants_rebuild(), "rebuilt for ever");
    ensure_refused(scene.read(victim, true));
    scene.write_some();
    // A manual restart allows another attempt.
    scene.restart(victim, None);
    scene.until("it serves again", |machines| serves(&machines[victim]));
    scene.ensure_all_is_well();
}

/// Three different states: no member knows which is right, so none is rebuilt, and all writes stop.
fn without_a_majority_the_alarm_stops_all_writes() {
    let mut scene = Scene::new(5);
    let leader = scene.leader();
    // All must differ from the same entry on; otherwise the first to differ would have a majority against it.
    scene.pause(true);
    scene.forge(leader, "forged here");
    scene.forge((leader + 1) % NAMES.len(), "forged there");
    scene.put(leader).expect("nobody knows yet");
    scene.pause(false);
    let raised = |machine: &Machine| {
        let alarms = view(machine).map(|view| view.alarms().clone()).unwrap_or_default();
        alarms.into_iter().eq([(MemberId(0), AlarmKind::Corrupt)])
    };
    scene.until("the alarm is raised", |machines| machines.iter().all(raised));
    for member in 0..NAMES.len() {
        let refused = scene.put(member).expect_err("a write into a cluster that is corrupt");
        assert_eq!(refused.code(), Code::DataLoss, "{refused:?}");
        assert_eq!(refused.message(), "etcdserver: corrupt cluster");
        scene.read(member, true).expect("reads go on");
    }
    scene.pass(Duration::from_secs(5));
    for machine in &scene.machines {
        assert!(!is_fenced(machine) && names(machine).is_empty(), "somebody was accused");
    }
}

/// Two members differ, and only the third can tell which is wrong: it decides when it comes back.
fn two_that_differ_wait_for_the_third() {
    let mut scene = Scene::new(6);
    let leader = scene.leader();
    let (victim, third) = ((leader + 1) % NAMES.len(), (leader + 2) % NAMES.len());
    scene.end(third, None);
    scene.forge(victim, FORGED);
    scene.pass(Duration::from_secs(5));
    let accused =
        |machines: &[Machine]| machines.iter().any(|it| is_fenced(it) || !names(it).is_empty());
    assert!(!accused(&scene.machines), "nobody knows yet");
    scene.start(third);
    scene.until("it is ready to be rebuilt", |machines| machines[victim].wants_rebuild());
    scene.restart(victim, None);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// The same, but the third stays away for long: writes stop until it returns, rather than continue with a wrong state.
fn two_that_differ_do_not_wait_for_ever() {
    let mut scene = Scene::new(7);
    let leader = scene.leader();
    let (victim, third) = ((leader + 1) % NAMES.len(), (leader + 2) % NAMES.len());
    // Few writes, so that the third member can still receive the entries: it must not take a disputed state.
    scene.pause(true);
    scene.end(third, None);
    scene.forge(victim, FORGED);
    for _ in 0..10 {
        scene.put(leader).expect("two of three");
    }
    scene.until("the alarm is raised", |machines| {
        view(&machines[leader]).is_some_and(|view| !view.alarms().is_empty())
    });
    assert!(!is_fenced(&scene.machines[leader]) && !is_fenced(&scene.machines[victim]));
    scene.start(third);
    scene.until("it is ready to be rebuilt", |machines| machines[victim].wants_rebuild());
    scene.restart(victim, None);
    scene.pause(false);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// A leader and a follower differ, and the third needs a state. If it took the leader's, that would become the
/// majority's, and a correct member would be rebuilt into the wrong state.
fn a_disputed_state_is_not_taken() {
    let mut scene = Scene::new(9);
    let leader = scene.leader();
    let (right, third) = ((leader + 1) % NAMES.len(), (leader + 2) % NAMES.len());
    scene.pause(true);
    scene.end(third, None);
    scene.forge(leader, FORGED);
    // The third member's log is dropped, so it needs a snapshot.
    for _ in 0..100 {
        scene.put(leader).expect("two of three");
    }
    scene.start(third);
    scene.until("the alarm is raised", |machines| {
        view(&machines[leader]).is_some_and(|view| !view.alarms().is_empty())
    });
    scene.pass(Duration::from_secs(10));
    for member in [leader, right, third] {
        assert!(!is_fenced(&scene.machines[member]), "nobody knows who is right");
        assert!(names(&scene.machines[member]).is_empty(), "somebody was accused");
    }
    let sent = scene.machines[leader].node().map_or(0, |node| node.status().snapshot_sent_bytes);
    assert!(sent > 0, "it was never offered");
    let at = |member: usize| view(&scene.machines[member]).expect("it runs").at();
    assert!(at(third) < at(right), "the disputed state was taken");
}

/// A founder that starts after the beginning of the log was dropped has no state, and knows only the founding members.
/// It asks them before it takes a state.
fn who_comes_late_is_given_a_state() {
    let mut scene = Scene::without(13, 2);
    for _ in 0..10 {
        scene.write_some();
    }
    scene.start(2);
    scene.until("it serves", |machines| serves(&machines[2]));
    let sent =
        |machine: &Machine| machine.node().map_or(0, |node| node.status().snapshot_sent_bytes);
    assert!(scene.machines.iter().any(|machine| sent(machine) > 0), "no state was needed");
    scene.write_some();
    scene.ensure_all_is_well();
}

/// Restarts, power cuts, snapshots to members that were away, deletes, leases and compactions all lead to equal states.
fn nobody_is_accused_of_living() {
    let mut snapshots = 0;
    for seed in 10..12 {
        let mut scene = Scene::new(seed);
        for round in 0..9 {
            let member = usize::try_from((seed + round) % 3).unwrap();
            let power_fails = (round % 2 == 0).then_some(seed + round);
            scene.end(member, power_fails);
            // Long enough that the log it needs is dropped.
            if round % 3 == 0 {
                for _ in 0..5 {
                    scene.write_some();
                }
            }
            scene.start(member);
            scene.until("it serves again", |machines| serves(&machines[member]));
            scene.write_some();
            let sent = |machine: &Machine| {
                machine.node().map_or(0, |node| node.status().snapshot_sent_bytes)
            };
            snapshots += scene.machines.iter().map(sent).max().unwrap_or(0);
            for machine in &scene.machines {
                assert!(!is_fenced(machine) && names(machine).is_empty(), "seed {seed}");
            }
        }
        scene.ensure_all_is_well();
    }
    assert!(snapshots > 0, "no state was ever sent");
}

/// After ten minutes of agreement, a rebuilt member may be rebuilt as often again.
fn a_rebuild_is_forgotten_after_long_agreement() {
    let mut scene = Scene::with_tick(8, 50);
    let victim = (scene.leader() + 1) % NAMES.len();
    is_found_and_rebuilt(&mut scene, victim);
    scene.write_some();
    scene.pause(true);
    scene.pass(Duration::from_secs(500));
    assert_eq!(scene.machines[victim].rebuilds(), 1);
    scene.pass(Duration::from_secs(120));
    assert_eq!(scene.machines[victim].rebuilds(), 0);
    scene.pause(false);
    scene.ensure_all_is_well();
}
