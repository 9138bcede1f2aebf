//! kvctl on kvd prints what etcdctl printed on etcd, and works in bash. `beside_peers.rs` makes the recordings.

use anyhow::Result;
use kvd_kit::cluster::{Program, loopback_address};

use crate::kvctl::completion::{NOTE, completes};
use crate::kvctl::holder::Scene;
use crate::kvctl::support::{KVCTL, recorded, same_lines};
use crate::kvctl::{examples, golden, streams};

#[test]
fn commands_print_the_recorded_answers() -> Result<()> {
    golden::compare_with_recordings()
}

#[test]
fn streams_print_the_recorded_answers() -> Result<()> {
    let ours = streams::transcript(&Program::kvd()?, KVCTL.as_ref(), loopback_address())?;
    same_lines(&recorded("streams")?, &streams::portable(&ours))
}

#[test]
fn lock_and_elect_print_the_recorded_answers() -> Result<()> {
    same_lines(&recorded("held")?, &Scene::new()?.endings(KVCTL.as_ref())?)
}

#[test]
fn the_examples_of_check_work() -> Result<()> {
    examples::all_work(is_check)
}

#[test]
fn the_other_examples_without_jq_work() -> Result<()> {
    examples::all_work(|script| !is_check(script) && !examples::needs_jq(script))
}

/// These examples load the cluster, so they run beside the others, on a cluster of their own.
fn is_check(script: &str) -> bool {
    script.contains("kvctl check ")
}

#[test]
fn bash_completes() -> Result<()> {
    completes("bash", "setup", &format!("source completion\n{NOTE}"), "bash --rcfile setup -i")
}
