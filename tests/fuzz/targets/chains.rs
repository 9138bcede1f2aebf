//! Runs the target of this name in `tests/parsers` with libFuzzer.

#![no_main]

use kvd_parsers::Target;

libfuzzer_sys::fuzz_target!(
    init: Target::named("chains").prepare(env!("CARGO_MANIFEST_DIR")),
    |input: &[u8]| {
        Target::named("chains").run(input);
    }
);
