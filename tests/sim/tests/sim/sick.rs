//! The most important drills of `src/drill.rs`, which has their limits. The lab runs all of them, with more seeds.

use kvd_kit::settings;
use kvd_sim::batch::Runner;

fn drill(name: &str) {
    let mutant = std::env::var(super::MUTANT).ok();
    let runner = Runner { program: env!("CARGO_BIN_EXE_kvd-sim").into(), mutant };
    for seed in settings::seeds(1) {
        match runner.drill(name, seed) {
            Ok(measured) => eprintln!("{name}, seed {seed}: {measured}"),
            Err(exceeded) => panic!("{exceeded}"),
        }
    }
}

#[test]
fn frozen_leader() {
    drill("frozen-leader");
}

#[test]
fn slow_leader() {
    drill("slow-leader");
}

#[test]
fn full_leader() {
    drill("full-leader");
}

#[test]
fn uncallable_leader() {
    drill("uncallable-leader");
}

#[test]
fn frozen_follower() {
    drill("frozen-follower");
}

#[test]
fn all_slow() {
    drill("all-slow");
}

#[test]
fn all_frozen() {
    drill("all-frozen");
}
