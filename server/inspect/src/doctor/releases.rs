//! Findings about members that run different releases.

use std::collections::BTreeSet;

use super::outage::answering;
use super::{Finding, advice, problem};
use crate::survey::{Row, State, View, name};
use crate::text;

/// The members that others refuse because their release is too old.
pub(super) fn refused(view: &View) -> impl Iterator<Item = &Row> {
    // 0.3.0 is the first release that names itself in its metrics, and the last that accepts those which do not.
    let refuses = |state: &State| state.release.as_ref().is_some_and(|it| !it.starts_with("0.3."));
    let is_older = |state: &State| state.release.is_none() && state.started.is_some();
    let any_refuses = answering(view).any(|(_, state)| refuses(state));
    answering(view).filter(move |(_, state)| any_refuses && is_older(state)).map(|(row, _)| row)
}

/// Such a member can be the reason why none leads.
pub(super) fn too_old(view: &View) -> impl Iterator<Item = Finding> {
    refused(view).map(|row| {
        problem(
            format!("{} runs a release before 0.3.0, so members of 0.4.0 and later refuse it", name(row)),
            "restart it with the release of the others if they have a quorum; otherwise see \"From 0.2.0 or older\" in upgrade.md",
        )
    })
}

pub(super) fn versions(view: &View) -> Option<Finding> {
    let versions: BTreeSet<String> = answering(view)
        .map(|(_, state)| text::key(state.release_or_version().as_bytes()))
        .collect();
    (versions.len() > 1).then(|| {
        advice(
            format!("members run different versions: {}", Vec::from_iter(versions).join(", ")),
            "finish the upgrade: new features wait for the last member",
        )
    })
}
