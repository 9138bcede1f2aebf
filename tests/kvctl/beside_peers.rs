//! kvctl beside etcd's tools, in zsh and fish, and with jq. With `KVD_RECORD=1`, the comparisons also write the
//! recordings for `answers.rs`.

use std::fs;

use anyhow::Result;
use kvd_kit::cluster::{Program, loopback_address};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::{running, settings};

use crate::kvctl::completion::{NOTE, completes};
use crate::kvctl::holder::Scene;
use crate::kvctl::support::{KVCTL, kvctl, recording_path, same_lines, start, works};
use crate::kvctl::{examples, golden, streams};

#[test]
fn commands_of_3_5_print_the_same() -> Result<()> {
    golden::compare(Etcd::V3_5)
}

#[test]
fn commands_of_3_6_print_the_same() -> Result<()> {
    golden::compare(Etcd::V3_6)
}

#[test]
fn commands_of_3_7_print_the_same() -> Result<()> {
    golden::compare(Etcd::V3_7)
}

#[test]
fn streams_print_the_same() -> Result<()> {
    let (server, address) = (Program::etcd()?, loopback_address());
    let theirs = streams::transcript(&server, &Etcd::V3_5.program("etcdctl")?, address)?;
    if settings::is_recording() {
        fs::write(recording_path("streams"), streams::portable(&theirs))?;
    }
    same_lines(&theirs, &streams::transcript(&server, KVCTL.as_ref(), address)?)
}

#[test]
fn lock_and_elect_print_the_same() -> Result<()> {
    let scene = Scene::new()?;
    let theirs = scene.endings(&Etcd::V3_5.program("etcdctl")?)?;
    if settings::is_recording() {
        fs::write(recording_path("held"), &theirs)?;
    }
    same_lines(&theirs, &scene.endings(KVCTL.as_ref())?)
}

/// Only kvd reports the steps of a write, and knows the times of revisions.
#[test]
fn another_server_is_told_apart_before_anything_is_written() -> Result<()> {
    let cluster = start(1)?;
    works(kvctl(&cluster).args(["put", "k", "v"]))?;
    let refusals = [
        (&["trace", "put", "k", "w"][..], "nothing was written"),
        (&["undelete", "k", "--at", "1m ago"], "name the revision"),
    ];
    for (arguments, expected) in refusals {
        let output = running::output(kvctl(&cluster).args(arguments), b"")?;
        let told = String::from_utf8(output.stderr)?;
        assert!(!output.status.success() && told.contains(expected), "{told}");
    }
    assert_eq!(works(kvctl(&cluster).args(["get", "k", "--print-value-only"]))?, "v\n");
    Ok(())
}

#[test]
fn every_example_with_jq_works() -> Result<()> {
    programs::find("jq")?;
    examples::all_work(examples::needs_jq)
}

/// The setup begins with the line that users have in zsh's own configuration.
#[test]
fn zsh_completes() -> Result<()> {
    let setup = format!("autoload -U compinit; compinit -u -D\nsource ./completion\n{NOTE}");
    completes("zsh", ".zshrc", &setup, "zsh -i")
}

#[test]
fn fish_completes() -> Result<()> {
    let setup = "source completion\nfunction kvctl; echo $argv > called; exit; end\n";
    let start = "fish --no-config --interactive --init-command 'source setup'";
    completes("fish", "setup", setup, start)
}
