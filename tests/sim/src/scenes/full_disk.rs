//! Starts a member on a full disk. It has missed entries, and must note that in a marker before it may vote.

use std::time::Duration;

use super::scene::{NAMES, Scene};

scenes![a_start_uses_the_reserve_and_without_one_waits_for_space,];

fn start_behind_on_a_full_disk(scene: &mut Scene, member: usize) {
    scene.end(member, None);
    scene.write_some();
    scene.machines[member].fill_disk(0);
    scene.start(member);
}

fn a_start_uses_the_reserve_and_without_one_waits_for_space() {
    let mut scene = Scene::new(41);
    let member = (scene.leader() + 1) % NAMES.len();
    start_behind_on_a_full_disk(&mut scene, member);
    scene.until("it runs on its reserve", |machines| machines[member].node().is_some());

    start_behind_on_a_full_disk(&mut scene, member);
    scene.pass(Duration::from_secs(2));
    assert!(scene.machines[member].node().is_none(), "it runs without its marker");
    scene.machines[member].empty_disk();
    scene.until("it runs", |machines| machines[member].node().is_some());
    scene.ensure_all_is_well();
}
