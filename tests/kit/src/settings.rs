//! The environment variables that change a run of tests. `tests/README.md` lists them.
//!
//! A value that makes no sense ends the test, because a default in its place would pass for the run that was requested.

use std::env;
use std::ffi::OsString;
use std::ops::{Div, Range};

/// `KVD_SEED`: the seed that the caller chose.
pub fn chosen_seed() -> Option<u64> {
    number("KVD_SEED")
}

/// The seed for a test's random choices: `KVD_SEED`, or else a new one. A failing test shows it.
pub fn seed() -> u64 {
    let seed = chosen_seed().unwrap_or_else(|| u64::from(std::process::id()));
    eprintln!("repeat with KVD_SEED={seed}");
    seed
}

/// `KVD_RUNS`: the number of seeds, rounds or cases that the caller chose.
pub fn chosen_runs() -> Option<u64> {
    let runs = number("KVD_RUNS");
    assert_ne!(runs, Some(0), "KVD_RUNS=0 would test nothing");
    runs
}

/// The number of seeds, rounds or cases of a test: `KVD_RUNS`, or else `usual`.
pub fn runs(usual: u64) -> u64 {
    chosen_runs().unwrap_or(usual)
}

/// The seeds of a test that tries `usual` seeds from 0 on. `KVD_SEED` alone selects one seed; with `KVD_RUNS`, it is
/// the first.
pub fn seeds(usual: u64) -> Range<u64> {
    match chosen_seed() {
        Some(first) => first..first.saturating_add(runs(1)),
        None => 0..runs(usual),
    }
}

/// A long search takes one of this many cases, and all of them with `KVD_THOROUGH=1`. The number is odd, so a search
/// through bytes or bits still meets each position in a word.
pub fn stride<N: From<u8>>() -> N {
    N::from(if is_set("KVD_THOROUGH") { 1 } else { 9 })
}

/// How many of `all` cases a long search takes; see [`stride`].
pub fn sample<N: From<u8> + Div<Output = N>>(all: N) -> N {
    all / stride()
}

/// `KVD_ONLY`: selects the transcripts, mutants or steps of a test that have this text in their names.
pub fn only() -> Option<String> {
    text("KVD_ONLY")
}

/// `KVD_RECORD=1`: a test writes its expected files and reports instead of comparing with them.
pub fn is_recording() -> bool {
    is_set("KVD_RECORD")
}

fn is_set(name: &str) -> bool {
    number(name).is_some_and(|value| value != 0)
}

/// An empty variable counts as unset.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

fn text(name: &str) -> Option<String> {
    Some(variable(name)?.to_string_lossy().into_owned())
}

fn number(name: &str) -> Option<u64> {
    let text = text(name)?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
