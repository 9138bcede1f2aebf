//! kvctl's limits on time: a command ends before its lease does, and a diagnosis comes before the command's timeout.

#![expect(dead_code, reason = "the other programs use the rest of the shared modules")]

mod diagnosis;
mod holder;
mod support;

use std::time::Instant;

use anyhow::Result;
use rustix::process::Signal;

use crate::kvctl::diagnosis::{Silent, explains_within};
use crate::kvctl::holder::{IGNORES_TERM, SHORT, Scene};

#[test]
fn the_group_of_a_paused_kvctl_ends_before_the_lease() -> Result<()> {
    let scene = Scene::new()?;
    let holder = scene.hold(SHORT, IGNORES_TERM)?;
    holder.kvctl.signal(Signal::STOP)?;
    holder.until_gone()?;
    assert_eq!(scene.taken()?, 1, "the group outlived the lock");
    Ok(())
}

#[test]
fn a_paused_store_ends_the_group_within_the_ttl() -> Result<()> {
    let scene = Scene::new()?;
    let holder = scene.hold(SHORT, holder::SLEEPS)?;
    scene.cluster.members()[0].pause()?;
    let begin = Instant::now();
    holder.until_gone()?;
    assert!(begin.elapsed() < SHORT, "{:?}", begin.elapsed());
    Ok(())
}

/// No diagnosis takes longer than this one.
#[test]
fn a_silent_network_is_explained_within_three_seconds() -> Result<()> {
    let silent = Silent::new()?;
    explains_within(3, &silent.endpoint, &[], "no connection within a second", "firewall")
}
