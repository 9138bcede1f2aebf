//! Data directories that are copied, swapped and moved.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_kit::wait::TIMEOUT;

use super::members::start;
use crate::operator::flags;
use crate::operator::plan::Step;
use crate::operator::site::{Ended, Site};

/// Writes between a copy of a folder and its use.
const WRITES_BETWEEN: u64 = 100;

/// A member's current data directory.
pub(super) fn data_dir(site: &Site, at: usize) -> anyhow::Result<PathBuf> {
    let given = flags::value(site.member(at).arguments(), "data-dir");
    Ok(given.context("a data directory")?.into())
}

/// An unused path beside a folder.
fn beside(folder: &Path, what: &str) -> PathBuf {
    let free = |number: &u32| !folder.with_extension(format!("{what}{number}")).exists();
    let number = (0..).find(free).unwrap_or_default();
    folder.with_extension(format!("{what}{number}"))
}

pub(super) fn copy(from: &Path, to: &Path, runs: bool) -> anyhow::Result<()> {
    let copied = Command::new("cp").arg("-a").args([from, to]).output()?;
    // A running member may remove files while they are copied.
    ensure!(runs || copied.status.success(), "{}", String::from_utf8_lossy(&copied.stderr));
    Ok(())
}

/// Starts a copy of a running member's data directory on another host.
pub(super) fn start_copy(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let original = site.seats[site.chosen(step)?[0]].at;
    let from = data_dir(site, original)?;
    let to = beside(&from, "copy");
    copy(&from, &to, true)?;
    let (place, name) = (site.cluster.place()?, site.member(original).name().to_owned());
    let list = flags::value(site.member(original).arguments(), "initial-cluster");
    let at = start(site, &place, |arguments| {
        flags::set(arguments, "name", &name);
        flags::set(arguments, "data-dir", &to.display().to_string());
        flags::set(arguments, "initial-cluster", &list.unwrap_or_default());
    })?;
    let refusal = site.must_speak(at)?;
    if refusal.is_none() {
        site.probe(at)?;
        site.load.pulse.wait(WRITES_BETWEEN, TIMEOUT).context("while a copy runs")?;
        site.probe(at)?;
    }
    site.cluster.member(at).kill()?;
    Ok(refusal.map_or(Ended::Done, Ended::Refused))
}

/// Replaces a member's data directory with an old copy; if the copy is refused, the newest one is put back.
pub(super) fn old_copy(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let at = site.seats[site.chosen(step)?[0]].at;
    let folder = data_dir(site, at)?;
    let (old, newest) = (beside(&folder, "old"), beside(&folder, "newest"));
    site.stop(at)?;
    copy(&folder, &old, false)?;
    site.start_again(at)?;
    site.load.pulse.wait(WRITES_BETWEEN, TIMEOUT)?;
    site.stop(at)?;
    fs::rename(&folder, &newest)?;
    fs::rename(&old, &folder)?;
    site.cluster.member(at).spawn()?;
    let refusal = site.must_speak(at)?;
    let Some(refusal) = refusal else { return Ok(Ended::Done) };
    fs::remove_dir_all(&folder)?;
    fs::rename(&newest, &folder)?;
    site.start_again(at).context("with its newest data")?;
    Ok(Ended::Refused(refusal))
}

/// Starts two members with each other's data directory, then with their own.
pub(super) fn swap(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let places = site.chosen(step)?;
    let two = [site.seats[places[0]].at, site.seats[places[1]].at];
    let refusals = start_swapped(site, two)?;
    let refusal = refusals.into_iter().flatten().next();
    for at in two {
        site.cluster.member(at).kill()?;
    }
    swap_folders(site, two)?;
    for at in two {
        site.cluster.member(at).spawn()?;
    }
    two.iter().try_for_each(|at| site.must_serve(*at)).context("with its own data again")?;
    Ok(refusal.map_or(Ended::Done, Ended::Refused))
}

fn start_swapped(site: &mut Site, two: [usize; 2]) -> anyhow::Result<[Option<String>; 2]> {
    for at in two {
        site.stop(at)?;
    }
    swap_folders(site, two)?;
    for at in two {
        site.cluster.member(at).spawn()?;
    }
    Ok([site.must_speak(two[0])?, site.must_speak(two[1])?])
}

fn swap_folders(site: &Site, two: [usize; 2]) -> anyhow::Result<()> {
    let (one, other) = (data_dir(site, two[0])?, data_dir(site, two[1])?);
    let aside = beside(&one, "swapped");
    fs::rename(&one, &aside)?;
    fs::rename(&other, &one)?;
    Ok(fs::rename(&aside, &other)?)
}

/// Moves the log to a separate folder, and back.
pub(super) fn move_log(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let at = site.seats[site.chosen(step)?[0]].at;
    let folder = data_dir(site, at)?;
    let (within, outside) = (folder.join("member/wal"), beside(&folder, "wal"));
    site.stop(at)?;
    fs::rename(&within, &outside)?;
    let flag = outside.display().to_string();
    flags::set(site.cluster.member(at).arguments_mut(), "wal-dir", &flag);
    site.start_again(at).context("with its log moved")?;
    site.stop(at)?;
    fs::rename(&outside, &within)?;
    flags::remove(site.cluster.member(at).arguments_mut(), "wal-dir");
    site.start_again(at).context("with its log moved back")?;
    Ok(Ended::Done)
}

/// Moves the whole data directory.
pub(super) fn move_data(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let at = site.seats[site.chosen(step)?[0]].at;
    let folder = data_dir(site, at)?;
    let new = beside(&folder, "moved");
    site.stop(at)?;
    fs::rename(&folder, &new)?;
    let flag = new.display().to_string();
    flags::set(site.cluster.member(at).arguments_mut(), "data-dir", &flag);
    site.start_again(at).context("with its data moved")?;
    Ok(Ended::Done)
}
