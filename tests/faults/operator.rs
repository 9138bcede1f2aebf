//! An operator does right and wrong things to a cluster while clients work: no acknowledged write is lost or doubled,
//! the cluster does not split in two, and each failure has a clear message.
//!
//! The three seeds together take every kind of step but the sicknesses. The lab tries those, and other seeds.

use anyhow::{Result, bail};
use kvd_kit::cluster::Program;
use kvd_tests::operator::plan::{Kind, SHORT_SEEDS, SHORT_STEPS};
use kvd_tests::operator::run::{Orders, run};

fn loses_nothing(seed: u64) -> Result<()> {
    match run(&Program::kvd()?, &Orders::new(seed, SHORT_STEPS, Kind::without_sicknesses())).failure
    {
        Some(failure) => bail!("{failure}"),
        None => Ok(()),
    }
}

#[test]
fn the_first_run_loses_nothing() -> Result<()> {
    loses_nothing(SHORT_SEEDS[0])
}

#[test]
fn the_second_run_loses_nothing() -> Result<()> {
    loses_nothing(SHORT_SEEDS[1])
}

#[test]
fn the_third_run_loses_nothing() -> Result<()> {
    loses_nothing(SHORT_SEEDS[2])
}
