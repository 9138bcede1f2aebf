//! One line of history: its snapshots, the parts of its journal, and the routes through them.
//!
//! Parts may overlap, because a failed write may have been stored, and because a former leader may write after its
//! successor has begun. A route takes the part that reaches furthest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use kvd_core::ids::{ClusterId, Index, Revision};
use kvd_core::mutants::{Mutant, active};

use super::{Damaged, HistoryDirectory, Moment, Name, Point, Recorded, Roster, Route};
use super::{Span, clock, shown};
use crate::store::Object;

/// A part of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) after: Index,
    pub(super) end: Point,
    bytes: u64,
}

impl Part {
    pub(super) fn name(&self) -> Name {
        Name::Part(self.after, self.end)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.after == self.end.at.index
    }
}

/// The files in the directory of a history.
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(crate) directory: HistoryDirectory,
    pub(super) rosters: BTreeSet<(Duration, Roster)>,
    /// With the size of each.
    pub(super) snapshots: BTreeMap<Point, u64>,
    pub(super) checked: BTreeSet<Point>,
    /// In order.
    pub(super) parts: Vec<Part>,
    /// The paths of unfinished uploads, each with the file that it would have become.
    pub(super) unfinished: Vec<(String, Name)>,
}

impl History {
    pub(crate) fn empty(directory: HistoryDirectory) -> Self {
        Self {
            directory,
            rosters: BTreeSet::new(),
            snapshots: BTreeMap::new(),
            checked: BTreeSet::new(),
            parts: Vec::new(),
            unfinished: Vec::new(),
        }
    }

    /// The histories in a listing. Other files are ignored.
    pub(crate) fn all(objects: &[Object]) -> Vec<Self> {
        let mut all = BTreeMap::new();
        for Object { path, bytes } in objects {
            let Some((directory, file)) = path.split_once('/') else { continue };
            let whole = file.split_once('#').map_or(file, |(whole, _)| whole);
            let Some((directory, name)) =
                HistoryDirectory::parse(directory).zip(Name::parse(whole))
            else {
                continue;
            };
            let history = all.entry(directory).or_insert_with(|| Self::empty(directory));
            match name {
                name if whole != file => history.unfinished.push((path.clone(), name)),
                Name::Members(uptime, roster) => history.rosters.extend([(uptime, roster)]),
                Name::Snapshot(point) => history.snapshots.extend([(point, *bytes)]),
                Name::Checked(point) => history.checked.extend([point]),
                Name::Part(after, end) => history.parts.push(Part { after, end, bytes: *bytes }),
            }
        }
        all.values_mut().for_each(|history| history.parts.sort());
        all.into_values().collect()
    }

    /// The points of all snapshots and parts, in order.
    pub(super) fn points(&self) -> BTreeSet<Point> {
        let snapshots = self.snapshots.keys().chain(self.checked.last()).copied();
        self.parts.iter().map(|part| part.end).chain(snapshots).collect()
    }

    /// The newest point. The mark of a check counts, because it shows that its snapshot was lost.
    pub(crate) fn last(&self) -> Option<Point> {
        self.journal_end().max(self.snapshots.keys().next_back().max(self.checked.last()).copied())
    }

    pub(super) fn journal_end(&self) -> Option<Point> {
        self.parts.iter().map(|part| part.end).max()
    }

    /// The path and size of each part that has entries, the newest first.
    pub(crate) fn newest_parts(&self) -> impl Iterator<Item = (String, u64)> {
        let parts = self.parts.iter().rev().filter(|part| !part.is_idle());
        parts.map(|part| (self.directory.path(&part.name()), part.bytes))
    }

    /// The newest roster.
    pub(crate) fn roster(&self) -> Option<&Roster> {
        self.rosters.last().map(|(_, roster)| roster)
    }

    /// The points from which a leader can continue the journal, the best first. Each later one leaves a gap.
    pub(crate) fn starts(&self) -> Vec<Point> {
        let end = self.journal_end();
        let is_later = |point: &Point| end.is_none_or(|end| point.at.index > end.at.index);
        let mut starts: Vec<_> =
            end.into_iter().chain(self.snapshots.keys().copied().filter(is_later)).collect();
        starts.dedup_by_key(|point| point.at.index);
        starts
    }

    /// The index of the newest checked snapshot, if the journal continues it to the end.
    pub(crate) fn base(&self) -> Option<Index> {
        let checked = self.snapshots.keys().rfind(|point| self.checked.contains(point))?;
        let (_, end) = self.walk(*checked, |_| false, &Damaged::new());
        (end.at.index >= self.last()?.at.index).then_some(checked.at.index)
    }

    /// The points before and after each gap that begins before this index.
    pub(crate) fn gaps_before(&self, index: Index) -> Vec<(Point, Point)> {
        let ends = self.walks().map(|(_, _, end, goal)| (end, goal));
        ends.filter(|(end, goal)| end.at.index < goal.at.index.min(index)).collect()
    }

    /// Follows the journal from a point until the goal or a gap. Returns the parts, and the last point.
    fn walk(
        &self,
        from: Point,
        is_goal: impl Fn(&Point) -> bool,
        damaged: &Damaged,
    ) -> (Vec<Part>, Point) {
        let (mut taken, mut end) = (Vec::new(), from);
        let mut parts = self.parts.iter().peekable();
        while !is_goal(&end) {
            let mut reach = end.at.index;
            if active(Mutant::GapSkipped) {
                let next = self.parts.iter().find(|part| part.end > end);
                reach = next.map_or(reach, |next| next.after.max(reach));
            }
            let follows = |part: &&Part| part.after <= reach;
            let candidates = std::iter::from_fn(|| parts.next_if(follows));
            let is_whole = |part: &&Part| !damaged.contains(&self.directory.path(&part.name()));
            let candidates = candidates.filter(|part| part.end > end).filter(is_whole);
            let Some(next) = candidates.max_by_key(|part| part.end) else { break };
            end = next.end;
            taken.push(*next);
        }
        (taken, end)
    }

    /// For each snapshot: its point, the walk from there, and the next snapshot or the end of the history.
    fn walks(&self) -> impl Iterator<Item = (Point, Vec<Part>, Point, Point)> {
        let snapshots = self.snapshots.keys().copied();
        snapshots.clone().zip(snapshots.skip(1).chain(self.last())).map(|(from, goal)| {
            let is_goal = |end: &Point| end.at.index >= goal.at.index;
            let (parts, end) = self.walk(from, is_goal, &Damaged::new());
            (from, parts, end, goal)
        })
    }

    fn route_of(&self, from: Point, parts: &[Part], until: Moment, ends: SystemTime) -> Route {
        let parts = parts.iter().filter(|part| !part.is_idle());
        Route {
            snapshot: self.directory.path(&Name::Snapshot(from)),
            index: Some(from.at.index),
            begun: from.time,
            parts: parts.map(|part| self.directory.path(&part.name())).collect(),
            until,
            ends,
            least_revision: from.at.revision,
            least_index: Index(0),
            misdated: Index(0),
        }
    }
}

impl Recorded for History {
    fn id(&self) -> String {
        format!("{:08x}", self.directory.history)
    }

    fn cluster(&self) -> Option<ClusterId> {
        Some(self.directory.cluster)
    }

    fn spans(&self) -> Vec<Span> {
        let span = |(from, parts, end, goal): (Point, Vec<Part>, Point, Point)| {
            let has_gap = end.at.index < goal.at.index;
            let end = if has_gap { end } else { goal };
            let bytes =
                parts.iter().map(|part| part.bytes).chain(self.snapshots.get(&from).copied());
            Span {
                history: self.id(),
                cluster: Some(self.directory.cluster),
                from: from.time,
                to: end.time,
                revision: from.at.revision.0,
                last_revision: Some(end.at.revision.0),
                bytes: bytes.sum(),
                gap_until: has_gap.then_some(goal.time),
            }
        };
        self.walks().map(span).collect()
    }

    fn extent(&self) -> Option<(RangeInclusive<i64>, RangeInclusive<SystemTime>)> {
        let points = self.points();
        let revisions = points.first()?.at.revision.0..=points.last()?.at.revision.0;
        let times = points.iter().map(|point| point.time);
        Some((revisions, times.clone().min()?..=times.max()?))
    }

    fn route(&self, moment: Moment, damaged: &Damaged) -> anyhow::Result<Route> {
        let last = self.last().context("the backup is empty")?;
        let found = match moment {
            Moment::Newest | Moment::Revision(_) => None,
            Moment::Time(time) => Some(clock::find(Vec::from_iter(self.points()), time)?),
        };
        let goal = found.map_or(last, |found| found.after);
        let is_start = |point: &Point| match moment {
            Moment::Newest => true,
            Moment::Revision(revision) => point.at.revision <= Revision(revision),
            Moment::Time(time) => point.time <= time && *point <= goal,
        };
        let is_goal = |point: &Point| match moment {
            Moment::Newest | Moment::Time(_) => point.at.index >= goal.at.index,
            Moment::Revision(revision) => point.at.revision >= Revision(revision),
        };
        if let Moment::Revision(wanted) = moment {
            let end = last.at.revision;
            ensure!(is_goal(&last), "the backup ends at revision {end}, before revision {wanted}");
        }
        let mut starts = self.snapshots.keys().copied().filter(is_start).peekable();
        ensure!(starts.peek().is_some(), "the backup has no snapshot from before that moment");
        let is_whole =
            |point: &Point| !damaged.contains(&self.directory.path(&Name::Snapshot(*point)));
        // An older snapshot would meet the same gap in the journal.
        let from =
            starts.rfind(is_whole).context("no usable snapshot is from before that moment")?;
        let (parts, end) = self.walk(from, is_goal, damaged);
        ensure!(
            is_goal(&end),
            "the journal has a gap after revision {} at {}",
            end.at.revision,
            shown(end.time)
        );
        let (least_index, misdated) =
            found.map(|it| (it.before.at.index, it.misdated)).unwrap_or_default();
        Ok(Route { least_index, misdated, ..self.route_of(from, &parts, moment, goal.time) })
    }

    fn routes(&self) -> Vec<Route> {
        let walks = self.walks();
        walks
            .map(|(from, parts, end, _)| self.route_of(from, &parts, Moment::Newest, end.time))
            .collect()
    }

    fn hashes(&self) -> BTreeMap<Index, Vec<(u64, String)>> {
        let snapshots = self.snapshots.keys().map(|point| (point.at, Name::Snapshot(*point)));
        let parts = self.parts.iter().map(|part| (part.end.at, part.name()));
        let mut hashes: BTreeMap<_, Vec<(u64, String)>> = BTreeMap::new();
        for (at, name) in snapshots.chain(parts) {
            let known = hashes.entry(at.index).or_default();
            if known.iter().all(|(hash, _)| *hash != at.hash) {
                known.push((at.hash, self.directory.path(&name)));
            }
        }
        hashes
    }
}
