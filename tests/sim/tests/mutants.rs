//! The simulator finds each deliberate mistake that can be built into the server, within a thousand seeds or by a scene.
//!
//! `KVD_ONLY=skip-fsync` looks for one only.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use kvd_core::mutants::Mutant;
use kvd_sim::FOUND_BY_SCENES;
use kvd_sim::batch::Runner;

/// Maximum number of seeds per mutant.
const SEEDS: usize = 1000;

/// Mutants with the seed that last found each; it is tried first. Any change of the server or the simulator may change
/// these seeds, which makes this test slower until the list is updated.
/// `KVD_RECORD=1 cargo peers every_mutant_is_found` writes the rows that have changed into this file.
const FOUND_BY: &[(&str, u64)] = &[
    ("answer-before-visible", 3),
    ("answers-not-loaded", 0),
    ("apply-not-awaited", 0),
    ("apply-twice", 2),
    ("checks-skipped", 11),
    ("compacted-skipped", 4),
    ("compaction-local", 1),
    ("compaction-too-far", 4),
    ("compare-stale", 3),
    ("discarded-retried", 1),
    ("event-before-apply", 0),
    ("event-lost-on-resume", 0),
    ("event-twice", 0),
    ("filter-forgotten", 0),
    ("folder-unsynced", 2),
    ("forward-retried", 2),
    ("gap-ignored", 0),
    ("incarnation-unchecked", 25),
    ("leader-assumed", 9),
    ("lease-by-wall-clock", 0),
    ("lease-leaves-key", 0),
    ("lease-not-detached", 0),
    ("lease-without-slack", 0),
    ("leases-not-attached", 1),
    ("leases-not-loaded", 3),
    ("nested-needs-nothing", 11),
    ("no-read-barrier", 0),
    ("old-copy-votes", 16),
    ("past-needs-nothing", 3),
    ("prev-kv-forgotten", 0),
    ("progress-overtakes", 0),
    ("purge-early", 0),
    ("read-index-reused", 0),
    ("removed-goes-on", 4),
    ("round-joined-late", 0),
    ("rows-before-meta", 8),
    ("silence-is-consent", 0),
    ("skip-fsync", 2),
    ("truncation-forgotten", 1),
    ("txn-torn-apart", 0),
    ("vote-forgotten", 2),
    ("writes-need-nothing", 3),
];

#[test]
fn every_mutant_is_found() {
    let wanted = kvd_kit::settings::only();
    let mut rows = FOUND_BY.to_vec();
    rows.retain(|(mutant, _)| wanted.as_deref().is_none_or(|wanted| mutant.contains(wanted)));
    assert!(!rows.is_empty(), "no mutant has {wanted:?} in its name");
    let found = in_parallel(&rows, |(mutant, known)| find(mutant, *known));
    for ((mutant, known), found) in rows.iter().zip(&found) {
        match found {
            Some(seed) if seed != known => eprintln!("    (\"{mutant}\", {seed}),"),
            Some(_) => {}
            None => eprintln!("{mutant} lives on after {SEEDS} seeds"),
        }
    }
    // Without a mutant, these seeds must find nothing; otherwise finding a mutant would prove nothing.
    let healthy = Runner { program: env!("CARGO_BIN_EXE_kvd-sim").into(), mutant: None };
    let seeds: BTreeSet<u64> = found.iter().flatten().copied().collect();
    let seeds: Vec<u64> = seeds.into_iter().collect();
    let accused = in_parallel(&seeds, |seed| healthy.run(*seed).err());
    for failure in accused.iter().flatten() {
        eprintln!("seed {} fails without a mutant: {}", failure.seed, failure.what);
    }
    assert!(accused.iter().all(Option::is_none), "a seed fails without a mutant, see above");
    let survivors: Vec<&str> = rows
        .iter()
        .zip(&found)
        .filter(|(_, found)| found.is_none())
        .map(|((mutant, _), _)| *mutant)
        .collect();
    if kvd_kit::settings::is_recording() {
        record(&rows, &found);
    }
    assert!(survivors.is_empty(), "these live on after {SEEDS} seeds: {survivors:?}");
}

/// Replaces the seeds of these rows in this file.
fn record(rows: &[(&str, u64)], found: &[Option<u64>]) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mutants.rs");
    let mut text = std::fs::read_to_string(path).expect("the source is there");
    for ((mutant, known), found) in rows.iter().zip(found) {
        let row = |seed: u64| format!("(\"{mutant}\", {seed}),");
        text = text.replace(&row(*known), &row(found.unwrap_or(*known)));
    }
    std::fs::write(path, text).expect("the source can be written");
}

/// Searches for a mutant, first with the known seed; returns the seed that finds it.
fn find(mutant: &str, known: u64) -> Option<u64> {
    let program = env!("CARGO_BIN_EXE_kvd-sim").into();
    let runner = Runner { program, mutant: Some(mutant.to_owned()) };
    [known].into_iter().chain(0..).take(SEEDS).find(|seed| runner.run(*seed).is_err())
}

/// Calls `each` for all items, with one call per processor at a time; returns the results in their order.
fn in_parallel<T: Sync, R: Send>(all: &[T], each: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::new());
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers.min(all.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(one) = all.get(at) else { return };
                    let result = each(one);
                    done.lock().unwrap_or_else(PoisonError::into_inner).push((at, result));
                }
            });
        }
    });
    let mut done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}

#[test]
fn every_mutant_stands_in_one_list() {
    let listed: Vec<&str> =
        FOUND_BY.iter().map(|row| row.0).chain(FOUND_BY_SCENES.iter().map(|row| row.0)).collect();
    for mutant in Mutant::ALL.iter().map(|mutant| mutant.name()) {
        let times = listed.iter().filter(|name| **name == mutant).count();
        assert_eq!(times, 1, "{mutant} stands in {times} lists");
    }
    assert_eq!(listed.len(), Mutant::ALL.len(), "a list has a mutant that does not exist");
    assert!(FOUND_BY.len() >= 40);
}
