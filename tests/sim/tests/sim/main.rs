//! Scenes, drills, seeds of random faults, and mutants. `cargo sim` runs them.
//!
//! `KVD_ONLY=repair::` selects scenes. `KVD_RUNS=1000` runs more seeds, and with `KVD_SEED=5000` others.

mod mutants;
mod seeds;
mod turmoil;

use std::time::Instant;

use kvd_kit::settings;
use kvd_sim::batch::{Runner, Script, in_parallel};

/// The drills of the gate.
const DRILLS: [&str; 8] = [
    "frozen-leader",
    "slow-leader",
    "full-leader",
    "uncallable-leader",
    "frozen-follower",
    "paused-follower",
    "all-slow",
    "all-frozen",
];

fn runner(mutant: Option<&str>) -> Runner {
    Runner { program: env!("CARGO_BIN_EXE_kvd-sim").into(), mutant: mutant.map(str::to_owned) }
}

fn assert_all_pass(scripts: &[Script<'_>], seeds: &[u64]) {
    let runs = scripts.iter().flat_map(|script| seeds.iter().map(|seed| (*script, *seed)));
    let results = in_parallel(&runs.collect::<Vec<_>>(), |(script, seed)| {
        let (begun, result) = (Instant::now(), runner(None).play(*script, *seed));
        result.map(|said| eprintln!("{script:?}, seed {seed}, {:.1?}: {said}", begun.elapsed()))
    });
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn every_scene_passes() {
    let mut names = runner(None).scenes().unwrap();
    let wanted = settings::only().unwrap_or_default();
    names.retain(|name| name.contains(&wanted));
    assert!(!names.is_empty(), "no scene has {wanted:?} in its name");
    let scenes: Vec<_> = names.iter().map(|name| Script::Scene(name)).collect();
    assert_all_pass(&scenes, &[settings::chosen_seed().unwrap_or(0)]);
}

#[test]
fn a_sick_member_costs_no_more_than_promised() {
    assert_all_pass(&DRILLS.map(Script::Drill), &settings::seeds(1).collect::<Vec<_>>());
}

#[test]
fn every_drill_keeps_its_limits() {
    let drills: Vec<_> = kvd_sim::drill::names().map(Script::Drill).collect();
    assert_all_pass(&drills, &settings::seeds(3).collect::<Vec<_>>());
}

#[test]
fn a_seed_decides_every_byte() {
    for script in [Script::Faults, Script::Scene("repair::a_member_returns_in_a_newer_term")] {
        let [one, other] = [(); 2].map(|()| runner(None).log(script, 3).unwrap());
        assert!(one.0.len() > 10_000, "hardly a log: {} bytes", one.0.len());
        assert!(one == other, "{script:?} did not do the same twice");
    }
}
