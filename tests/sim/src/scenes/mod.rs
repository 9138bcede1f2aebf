//! Scripts for situations that seeds reach too rarely. A scene fails by a panic.
//!
//! Scenes are part of this program and no tests of their own, because only a new process with simulated time and
//! randomness does the same each time.

#![allow(clippy::unwrap_used, reason = "a scene is a test")]

/// Lists the scenes of a module. The compiler reports a scene that is missing here as dead code.
macro_rules! scenes {
    ($($scene:ident),* $(,)?) => {
        pub(super) const SCENES: &[(&str, fn())] = &[$((stringify!($scene), $scene)),*];
    };
}

mod backups;
mod disaster;
mod diverged;
mod fair;
mod full_disk;
mod handover;
mod holes;
mod journal;
mod leader;
mod members;
mod patterns;
mod quota;
mod reads;
mod repair;
mod scene;
mod timing;
mod values;

/// All scenes, with names like `repair::a_member_repairs_a_rotten_end`.
pub(crate) fn all() -> impl Iterator<Item = (String, fn())> {
    let modules = [
        ("backups", backups::SCENES),
        ("disaster", disaster::SCENES),
        ("diverged", diverged::SCENES),
        ("fair", fair::SCENES),
        ("full_disk", full_disk::SCENES),
        ("handover", handover::SCENES),
        ("holes", holes::SCENES),
        ("journal", journal::SCENES),
        ("leader", leader::SCENES),
        ("members", members::SCENES),
        ("patterns", patterns::SCENES),
        ("quota", quota::SCENES),
        ("reads", reads::SCENES),
        ("repair", repair::SCENES),
        ("timing", timing::SCENES),
        ("values", values::SCENES),
    ];
    modules.into_iter().flat_map(|(module, scenes)| {
        scenes.iter().map(move |(name, scene)| (format!("{module}::{name}"), *scene))
    })
}

/// Plays the scene of this name.
pub(crate) fn play(name: &str) -> Result<String, String> {
    let (_, scene) = all()
        .find(|(known, _)| known == name)
        .ok_or_else(|| format!("there is no scene {name}"))?;
    scene();
    Ok("passed".to_owned())
}
