//! Decides from the names of files alone which history a restore means, which files it reads, and which files a leader
//! may delete; pure.

mod clock;
pub(crate) mod earlier;
mod history;
mod name;
pub(crate) mod owner;
pub(crate) mod retention;
mod rival;
pub(crate) mod survivors;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use humantime::{format_rfc3339_millis, parse_rfc3339_weak};
use kvd_core::ids::{ClusterId, Index, Revision};
use kvd_core::mutants::{Mutant, active};

use self::earlier::{Chain, Line};
pub(crate) use self::history::History;
pub use self::name::StateId;
pub(crate) use self::name::{HistoryDirectory, Name, Point, Roster};
use crate::store::Object;

/// The most by which the date of an entry may be late. If a date is less certain, a restore to that time is refused.
pub(crate) const PRECISION: Duration = Duration::from_secs(3);

/// Interval between two parts of a journal, and so the most that the loss of the cluster costs while the store works.
pub(crate) const PART_INTERVAL: Duration = Duration::from_secs(10);

/// A restore skips 1,000,000,000 indexes, and by default as many revisions. A cluster does not use half as many between
/// two snapshots.
const JUMP: u64 = 500_000_000;

/// Ranges that an error names for one history. `snapshot list` shows all.
const RANGES_SHOWN: usize = 5;

/// A moment to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The newest one.
    Newest,
    /// When the store had this revision.
    Revision(i64),
    /// This time.
    Time(SystemTime),
}

impl Moment {
    /// Reads a revision, or a time like `2026-12-24T04:43:18Z`; the `T` may be a space, and the `Z` may be left out.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let revision = text.parse().ok().filter(|revision| *revision > 0).map(Self::Revision);
        revision.or_else(|| parse_rfc3339_weak(text).ok().map(Self::Time))
    }
}

/// A snapshot, and how far the journal continues it before the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The id of its history.
    pub history: String,
    /// The cluster that wrote it. Format 1 does not say.
    pub cluster: Option<ClusterId>,
    /// The time of the snapshot.
    pub from: SystemTime,
    /// The time up to which the journal has all writes.
    pub to: SystemTime,
    /// The revision of the snapshot.
    pub revision: i64,
    /// The revision at its end. Format 1 does not say.
    pub last_revision: Option<i64>,
    /// Bytes of its files.
    pub bytes: u64,
    /// If entries are missing after it, the time until which nothing can be restored.
    pub gap_until: Option<SystemTime>,
}

/// The files that lead to a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) snapshot: String,
    /// The index of the snapshot. Format 1 does not say.
    pub(crate) index: Option<Index>,
    /// The time of the snapshot.
    pub(crate) begun: SystemTime,
    /// The parts of the journal, in order. They may overlap.
    pub(crate) parts: Vec<String>,
    /// The moment at which the replay stops.
    pub(crate) until: Moment,
    /// The time up to which the parts have all writes.
    pub(crate) ends: SystemTime,
    /// The moment is not before this revision.
    pub(crate) least_revision: Revision,
    /// The moment is not long before this entry, unless a clock was wrong.
    pub(crate) least_index: Index,
    /// The entries up to this one are from before the moment, whatever their dates say.
    pub(crate) misdated: Index,
}

/// The paths of files that turned out to be unusable.
pub(crate) type Damaged = BTreeSet<String>;

/// A line of history, in any format.
pub(crate) trait Recorded {
    fn id(&self) -> String;
    /// The cluster that wrote it. Format 1 does not say.
    fn cluster(&self) -> Option<ClusterId>;
    fn spans(&self) -> Vec<Span>;
    /// The revisions and times from its beginning to its end, including gaps.
    fn extent(&self) -> Option<(RangeInclusive<i64>, RangeInclusive<SystemTime>)>;
    /// The shortest route that avoids the damaged files.
    fn route(&self, moment: Moment, damaged: &Damaged) -> anyhow::Result<Route>;
    /// One route for each span.
    fn routes(&self) -> Vec<Route>;
    /// The hashes of the state that the cluster recorded, by index, each with a file that has it.
    fn hashes(&self) -> BTreeMap<Index, Vec<(u64, String)>>;
}

/// All histories at a location.
pub(crate) struct Catalog {
    pub(crate) histories: Vec<History>,
    pub(crate) earlier: Vec<Line>,
}

impl Catalog {
    /// Whether a directory at the top of a location has backups.
    pub(crate) fn has_backups(directory: &str) -> bool {
        HistoryDirectory::parse(directory).is_some()
            || earlier::is_chain(directory)
            || name::is_of_later_format(directory)
    }

    /// `chains` are those of [`earlier::chains`], with the contents that could be read.
    pub(crate) fn new(objects: &[Object], chains: Vec<Chain>) -> anyhow::Result<Self> {
        let directories = objects.iter().filter_map(|object| object.path.split('/').next());
        if let Some(later) = directories.into_iter().find(|it| name::is_of_later_format(it)) {
            bail!("a later release wrote the backups in {later}: use its kvctl");
        }
        Ok(Self { histories: History::all(objects), earlier: earlier::lines(chains) })
    }

    /// All histories that have any data, the oldest first; or only the one with this id.
    pub(crate) fn all(&self, id: Option<&str>) -> anyhow::Result<Vec<&dyn Recorded>> {
        let earlier = self.earlier.iter().map(|line| -> &dyn Recorded { line });
        let all = earlier.chain(self.histories.iter().map(|history| -> &dyn Recorded { history }));
        let mut all: Vec<_> = all.filter(|history| history.extent().is_some()).collect();
        all.sort_by_cached_key(|history| history.extent().map(|(_, times)| *times.start()));
        let Some(id) = id else { return Ok(all) };
        let found = all.iter().find(|history| history.id() == id).copied();
        Ok(vec![found.with_context(|| format!("there is no history {id:?}{}", describe(&all)))?])
    }

    /// The only history that can be meant. A history with a gap at that moment counts, and so does one that may not have
    /// stored it yet, because another one would silently give other data.
    pub(crate) fn choose(&self, moment: Moment, id: Option<&str>) -> anyhow::Result<&dyn Recorded> {
        let all = self.all(id)?;
        ensure!(!all.is_empty(), "there are no backups here");
        let has_moment = |history: &&dyn Recorded| {
            history.extent().is_some_and(|(revisions, times)| match moment {
                Moment::Newest => true,
                Moment::Revision(revision) => revisions.contains(&revision),
                Moment::Time(time) => times.contains(&time),
            })
        };
        let mut meant: Vec<_> = all.iter().copied().filter(has_moment).collect();
        if meant.is_empty() {
            // The route says why it is out of reach.
            let [only] = all[..] else { bail!("no history has that moment{}", describe(&all)) };
            return Ok(only);
        }
        for line in &self.earlier {
            let is_meant = |history: &&History| meant.iter().any(|it| it.id() == history.id());
            if self.histories.iter().filter(is_meant).any(|history| line.leads_to(history)) {
                meant.retain(|history| history.id() != line.id());
            }
        }
        if let [only] = meant[..] {
            let is_upgrade = |(line, history): (&Line, &History), other: &dyn Recorded| {
                let ids = [line.id(), history.id()];
                ids.contains(&only.id()) && ids.contains(&other.id()) && line.leads_to(history)
            };
            let pairs = self
                .earlier
                .iter()
                .flat_map(|line| self.histories.iter().map(move |it| (line, it)));
            meant.extend(all.iter().copied().filter(|other| {
                other.id() != only.id()
                    && !pairs.clone().any(|pair| is_upgrade(pair, *other))
                    && rival::may_be_meant(*other, only, moment)
            }));
        }
        match meant[..] {
            [only] => Ok(only),
            [.., newest] if active(Mutant::NewestHistoryAssumed) => Ok(newest),
            _ => bail!(
                "{} histories could be meant: choose one with --history{}",
                meant.len(),
                describe(&meant)
            ),
        }
    }
}

/// The ranges that these histories can restore, as lines that follow an error.
pub(crate) fn describe(histories: &[&dyn Recorded]) -> String {
    let mut text = String::new();
    for history in histories {
        let spans = history.spans();
        let ranges: Vec<_> = spans.chunk_by(|before, _| before.gap_until.is_none()).collect();
        if ranges.is_empty() {
            text += &format!("\n  history {} has no snapshot", history.id());
        }
        for range in &ranges[ranges.len().saturating_sub(RANGES_SHOWN)..] {
            let (Some(first), Some(last)) = (range.first(), range.last()) else { continue };
            let cluster = first.cluster.map(|id| format!(" of cluster {id}")).unwrap_or_default();
            let end = last.last_revision.map_or(" on".to_owned(), |end| format!(" to {end}"));
            text += &format!(
                "\n  history {}{cluster} has revisions from {}{end}, {} to {}",
                first.history,
                first.revision,
                shown(first.from),
                shown(last.to)
            );
        }
    }
    text
}

/// A time as `--at` takes it.
pub(crate) fn shown(time: SystemTime) -> String {
    format_rfc3339_millis(time).to_string()
}
