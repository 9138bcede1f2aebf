//! The files of its own history that a leader may delete.
//!
//! Ages are differences of [`Point::uptime`], so a wrong time of day deletes nothing, and neither does a cluster that
//! was off for a week.

use std::time::Duration;

use kvd_core::mutants::{Mutant, active};

use super::{History, Name, Point};

/// The paths of the files without which every moment of the last `kept` can still be restored. Snapshots come first,
/// because a snapshot without its journal would look like a gap.
pub(crate) fn outdated(history: &History, kept: Duration) -> Vec<String> {
    let Some(last) = history.last() else { return Vec::new() };
    let age = |point: &Point| match active(Mutant::RetentionByWallClock) {
        true => last.time.duration_since(point.time).unwrap_or_default(),
        false => last.uptime.saturating_sub(point.uptime),
    };
    let is_base = |point: &&Point| age(point) >= kept && history.checked.contains(point);
    let base = history.snapshots.keys().rfind(is_base);
    let is_old = |point: &&Point| base.is_some_and(|base| *point < base);

    let snapshots = history.snapshots.keys().filter(is_old).copied().map(Name::Snapshot);
    let checked = history.checked.iter().filter(is_old).copied().map(Name::Checked);
    let parts = history.parts.windows(2).filter_map(|pair| {
        let [part, next] = pair else { return None };
        let is_repeated = part.is_idle() && next.is_idle() && part.after == next.after;
        (is_repeated || is_old(&&part.end)).then(|| part.name())
    });
    // The first roster links the history to backups in format 1.
    let rosters = history.rosters.iter().skip(1).rev().skip(1);
    let rosters = rosters.map(|(uptime, roster)| Name::Members(*uptime, roster.clone()));
    let names = snapshots.chain(checked).chain(parts).chain(rosters);
    names.map(|name| history.directory.path(&name)).collect()
}

/// The paths of uploads that will never be finished, the newest first. The caller must not be writing a snapshot.
pub(crate) fn abandoned(history: &History) -> Vec<String> {
    let end = history.journal_end();
    let newest = history.rosters.last().map(|(uptime, _)| *uptime);
    let is_abandoned = |name: &Name| match name {
        Name::Snapshot(_) | Name::Checked(_) => !active(Mutant::UploadsLeftBehind),
        // The caller may be writing the next part or roster.
        Name::Part(_, point) => Some(*point) <= end,
        Name::Members(uptime, _) => Some(*uptime) <= newest,
    };
    let abandoned = history.unfinished.iter().filter(|(_, name)| is_abandoned(name));
    let mut paths: Vec<String> = abandoned.map(|(path, _)| path.clone()).collect();
    paths.sort_by(|one, other| other.cmp(one));
    paths
}
