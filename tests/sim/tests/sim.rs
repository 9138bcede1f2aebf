//! The scenes, the most important drills, and a few seeds of random faults. The gate runs more seeds.
//!
//! `KVD_ONLY=repair::` selects scenes. `KVD_RUNS=1000` runs more seeds, and with `KVD_SEED=5000` others.

use std::time::Instant;

use kvd_kit::settings;
use kvd_sim::batch::{Runner, Script, in_parallel, is_long};

/// The lab runs all drills, with more seeds.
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

fn runner() -> Runner {
    Runner { program: env!("CARGO_BIN_EXE_kvd-sim").into(), mutant: None }
}

fn assert_all_pass(scripts: &[Script<'_>], seeds: &[u64]) {
    let runs = scripts.iter().flat_map(|script| seeds.iter().map(|seed| (*script, *seed)));
    let results = in_parallel(&runs.collect::<Vec<_>>(), |(script, seed)| {
        let (begun, result) = (Instant::now(), runner().play(*script, *seed));
        result.map(|said| eprintln!("{script:?}, seed {seed}, {:.1?}: {said}", begun.elapsed()))
    });
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn every_scene_passes() {
    let mut names = runner().scenes().unwrap();
    let wanted = settings::only().unwrap_or_default();
    names.retain(|name| name.contains(&wanted) && !is_long(name));
    assert!(!names.is_empty(), "no scene has {wanted:?} in its name");
    let scenes: Vec<_> = names.iter().map(|name| Script::Scene(name)).collect();
    assert_all_pass(&scenes, &[settings::chosen_seed().unwrap_or(0)]);
}

#[test]
fn a_sick_member_costs_no_more_than_promised() {
    assert_all_pass(&DRILLS.map(Script::Drill), &settings::seeds(1).collect::<Vec<_>>());
}

#[test]
fn faults_lose_and_invent_nothing() {
    let begun = Instant::now();
    let batch = runner().run_all(&settings::seeds(6).collect::<Vec<_>>());
    eprintln!("{:>12}  seconds it took\n{}", begun.elapsed().as_secs(), batch.text());
    assert!(batch.failures.is_empty(), "{} seeds failed, see above", batch.failures.len());
}

#[test]
fn a_seed_decides_every_byte() {
    for script in [Script::Faults, Script::Scene("repair::a_member_returns_in_a_newer_term")] {
        let [one, other] = [(); 2].map(|()| runner().log(script, 3).unwrap());
        assert!(one.0.len() > 10_000, "hardly a log: {} bytes", one.0.len());
        assert!(one == other, "{script:?} did not do the same twice");
    }
}
