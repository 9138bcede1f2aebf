//! Compares the core with a simple model of etcd's key-value store, written only from etcd's rules.
//!
//! Every answer, event, revision, read and hash must be the same, whatever compaction, checkpoints, crashes and open
//! Views do meanwhile. A failure prints the shortest history that shows it, and how to repeat it. `KVD_RUNS` sets the
//! number of histories.

mod expect;
mod hash;
mod member;
mod quota;
mod steps;
mod store;
mod txn;
mod world;

use std::cell::Cell;

use kvd_kit::settings;
use proptest::collection::vec;
use proptest::strategy::BoxedStrategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};

use self::steps::{Step, step, step_with_quotas};
use self::world::World;

/// Number of histories in a thorough run.
const CASES: u32 = 400;

/// Number of steps in a history.
const STEPS: std::ops::Range<usize> = 1..260;

/// Minimum number of commands that such a run commits: with fewer, most steps would have no effect.
const COMMITTED_MIN: usize = 20_000;

/// Minimum number of commands that quotas refuse in a run with quotas.
const REFUSED_MIN: usize = 1000;

#[test]
fn the_core_does_what_the_model_does() {
    compare(World::new, step(), World::commands, COMMITTED_MIN);
}

#[test]
fn quotas_count_what_the_model_counts() {
    compare(World::with_users, step_with_quotas(), World::refused_by_quotas, REFUSED_MIN);
}

/// Takes random histories. All together must have at least `least` of the commands that `count` counts.
fn compare(
    world: fn() -> World,
    step: BoxedStrategy<Step>,
    count: fn(&World) -> usize,
    least: usize,
) {
    let cases = u32::try_from(settings::runs(settings::sample(CASES).into())).unwrap();
    let seed = settings::seed();
    let config =
        Config { cases, max_shrink_iters: 4096, failure_persistence: None, ..Config::default() };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let committed = Cell::new(0);
    let outcome = TestRunner::new_with_rng(config, rng).run(&vec(step, STEPS), |steps| {
        let mut world = world();
        let taken = steps.iter().try_for_each(|step| world.take(step));
        taken.and_then(|()| world.finish()).map_err(TestCaseError::fail)?;
        committed.set(committed.get() + count(&world));
        Ok(())
    });
    match outcome {
        // A sample varies more than a thorough run, so it needs only half of its share.
        Ok(()) => assert!(
            cases < settings::sample(CASES)
                || committed.get() >= least / (2 * settings::stride::<usize>() - 1),
            "only {} commands in {cases} histories",
            committed.get()
        ),
        Err(TestError::Fail(reason, _)) => {
            panic!("{reason}")
        }
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}
