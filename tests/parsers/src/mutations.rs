//! Runs each fuzz target with seeded mutations of its valid inputs. `KVD_RUNS` sets their number.

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use kvd_kit::{isolate, settings};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::{TARGETS, Target, limit_memory};

/// Values at the limits of fixed-size numbers and varints.
const LIMITS: [&[u8]; 6] = [
    &[0; 8],
    &[0xff; 8],
    &[0x1f, 0xff, 0xff, 0xff],
    &[0xff, 0xff, 0xff, 0x1f],
    &[0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
];

/// A test for each target, with its number of mutated inputs.
macro_rules! targets {
    ($($name:ident: $runs:literal),* $(,)?) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() -> Result<()> {
                // The limit on memory is for a whole process.
                isolate::in_own_process(&[], || fuzz(Target::named(stringify!($name)), $runs))
            }
        )*
    };
}

targets! {
    authority: 2000,
    bbolt: 200,
    chains: 1000,
    codecs: 20_000,
    etcd_wal: 300,
    grpc_frames: 500,
    journal: 1000,
    log: 400,
    peer_frames: 2000,
    snapshot: 1000,
}

fn fuzz(target: Target, usual: u64) -> Result<()> {
    limit_memory();
    let mut random = StdRng::seed_from_u64(settings::seed());
    let seeds = target.seeds();
    for (number, seed) in seeds.iter().enumerate() {
        ensure!(target.run(seed), "the parser refuses the valid input {number}");
    }
    let (runs, mut accepted) = (settings::runs(usual), 0);
    for _ in 0..runs {
        let mut input = seeds.choose(&mut random).expect("each target has seeds").clone();
        input[1] = random.random();
        for _ in 0..random.random_range(1..=3) {
            mutate(&mut input, &mut random);
        }
        match catch_unwind(|| target.run(&input)) {
            Ok(is_accepted) => accepted += u64::from(is_accepted),
            Err(_) => bail!("a property does not hold for b\"{}\"", input.escape_ascii()),
        }
    }
    eprintln!("the parser accepted {accepted} of {runs} inputs");
    ensure!(runs < usual || (1..runs).contains(&accepted), "the mutations test too little");
    Ok(())
}

/// Changes bytes after the mode and the chunking.
fn mutate(input: &mut Vec<u8>, random: &mut StdRng) {
    let at = random.random_range(2..=input.len());
    let end = input.len().min(at + random.random_range(1..=40));
    let limit = *LIMITS.choose(random).expect("there are limits");
    let old = input.get(at).copied().unwrap_or_default();
    let (removed, new) = match random.random_range(0..8) {
        0 => (end - at, Vec::new()),
        1 => (0, input[at..end].to_vec()),
        2 => (1, limit.to_vec()),
        3 => (limit.len(), limit.to_vec()),
        4 => (1, vec![random.random()]),
        5 => (1, vec![random.random_range(0..4)]),
        _ => (1, vec![old ^ 1 << random.random_range(0..8)]),
    };
    input.splice(at..input.len().min(at + removed), new);
}

/// The gate does not build `tests/fuzz`, so its programs may contain nothing but the calls that are compiled here.
#[test]
fn each_target_has_a_test_and_a_program_for_cargo_fuzz() -> Result<()> {
    let _compiles = |input: &[u8]| {
        Target::named(NAMES[0]).prepare(env!("CARGO_MANIFEST_DIR"));
        Target::named(NAMES[0]).run(input);
    };
    ensure!(TARGETS.iter().map(|target| target.name).eq(NAMES.iter().copied()));
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz");
    let manifest = fs::read_to_string(package.join("Cargo.toml"))?;
    ensure!(manifest.matches("[[bin]]").count() == NAMES.len(), "{manifest}");
    for name in NAMES {
        let path = format!("targets/{name}.rs");
        ensure!(manifest.contains(&format!("name = \"{name}\"\npath = \"{path}\"")), "{name}");
        assert_eq!(fs::read_to_string(package.join(path))?, PROGRAM.replace("NAME", name));
    }
    Ok(())
}

const PROGRAM: &str = r#"//! Runs the target of this name in `tests/parsers` with libFuzzer.

#![no_main]

use kvd_parsers::Target;

libfuzzer_sys::fuzz_target!(
    init: Target::named("NAME").prepare(env!("CARGO_MANIFEST_DIR")),
    |input: &[u8]| {
        Target::named("NAME").run(input);
    }
);
"#;
