//! The simulator's long searches: many seeds, and all mutants.

mod mutants;
mod seeds;

use kvd_sim::batch::Runner;

fn runner(mutant: Option<&str>) -> Runner {
    Runner { program: env!("CARGO_BIN_EXE_kvd-sim").into(), mutant: mutant.map(str::to_owned) }
}
