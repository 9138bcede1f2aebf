//! How soon a browser shows the console of a large store. Only a release build must meet the limit.

use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::browser;
use kvd_tests::fault::steady;

#[test]
fn each_screen_appears_quickly_with_a_million_keys() -> anyhow::Result<()> {
    browser::play("speed", &Cluster::start(&Program::kvd()?, 3, &steady())?, &[])
}
