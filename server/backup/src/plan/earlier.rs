//! Backups in format 1, which release a91b04f writes. They are only read.
//!
//! ```text
//!   2026-12-24T04-43-18.250Z_r1207/   a chain, named by the time and the revision of its snapshot
//!     snapshot.db
//!     journal-00000000_2026-…Z.log    the entries that followed, up to this time; no file if there were none
//! ```
//!
//! The names have no cluster and no index. So chains count as one line of history as long as their times, revisions and
//! indexes rise, and only the replay finds out whether entries are missing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use kvd_core::ids::{ClusterId, Index, Revision};

use super::name::{SNAPSHOT, parse_time};
use super::{
    Damaged, History, JUMP, Moment, PRECISION, Recorded, Roster, Route, Span, owner, shown,
};
use crate::store::Object;

/// A snapshot, and the entries that followed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    directory: String,
    begun: SystemTime,
    revision: i64,
    /// The number, time and path of each part, in order. A part that was written twice has two paths.
    parts: Vec<(u32, SystemTime, String)>,
    bytes: u64,
    /// `None` if the journal is empty or cannot be read.
    pub(crate) content: Option<Content>,
}

/// Facts from the first and the last part of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    /// The index of the snapshot.
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) has_put: bool,
}

impl Chain {
    fn parse(directory: &str) -> Option<Self> {
        let (begun, revision) = directory.split_once("_r")?;
        let (begun, revision) = (parse_time(begun)?, revision.parse().ok()?);
        let directory = directory.to_owned();
        Some(Self { directory, begun, revision, parts: Vec::new(), bytes: 0, content: None })
    }

    /// The paths of its first and its last part.
    pub(crate) fn ends(&self) -> Option<[&str; 2]> {
        Some([&self.parts.first()?.2, &self.parts.last()?.2])
    }

    fn until(&self) -> SystemTime {
        self.parts.last().map_or(self.begun, |(_, until, _)| *until)
    }

    fn snapshot(&self) -> String {
        format!("{}/{SNAPSHOT}", self.directory)
    }

    /// The time after which a part is missing.
    fn breaks_at(&self) -> Option<SystemTime> {
        let (mut next, mut time) = (0, self.begun);
        for (number, until, _) in &self.parts {
            if *number > next {
                return Some(time);
            }
            (next, time) = (number.saturating_add(1), *until);
        }
        None
    }

    /// Whether its cluster can have had this state later.
    fn can_lead_to(&self, time: SystemTime, revision: i64, index: Option<Index>) -> bool {
        let rises = |from: u64, to: u64| to.checked_sub(from).is_some_and(|step| step < JUMP);
        let has_put = self.content.is_some_and(|content| content.has_put);
        let least = self.revision.unsigned_abs() + u64::from(has_put);
        time + PRECISION >= self.until()
            && rises(least, revision.unsigned_abs())
            && self.content.zip(index).is_none_or(|(content, index)| rises(content.last.0, index.0))
    }
}

/// Whether this is the name of a chain's directory.
pub(crate) fn is_chain(directory: &str) -> bool {
    Chain::parse(directory).is_some()
}

/// The chains in a listing that have a snapshot or a journal, the oldest first.
pub(crate) fn chains(objects: &[Object]) -> Vec<Chain> {
    let mut chains = BTreeMap::new();
    for Object { path, bytes } in objects {
        let Some((directory, file)) = path.split_once('/') else { continue };
        let Some(chain) = Chain::parse(directory) else { continue };
        let part = file.strip_prefix("journal-").and_then(|part| {
            let (number, until) = part.strip_suffix(".log")?.split_once('_')?;
            Some((number.parse().ok()?, parse_time(until)?, path.clone()))
        });
        if part.is_some() || file == SNAPSHOT {
            let chain = chains.entry(directory).or_insert(chain);
            chain.bytes += bytes;
            chain.parts.extend(part);
        }
    }
    chains.values_mut().for_each(|chain| chain.parts.sort());
    chains.into_values().collect()
}

/// Chains that one cluster can have written; never empty.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    chains: Vec<Chain>,
    /// The members at its end; empty as long as they are unknown.
    pub(crate) roster: Roster,
}

/// Puts each chain into the line that it continues most closely.
pub(super) fn lines(chains: Vec<Chain>) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for chain in chains {
        let index = chain.content.map(|content| content.first);
        let fitting =
            lines.iter_mut().filter(|it| it.can_lead_to(chain.begun, chain.revision, index));
        match fitting.max_by_key(|line| line.chains.last().map(|last| last.revision)) {
            Some(line) => line.chains.push(chain),
            None => lines.push(Line { chains: vec![chain], roster: Roster::new() }),
        }
    }
    lines
}

impl Line {
    fn can_lead_to(&self, time: SystemTime, revision: i64, index: Option<Index>) -> bool {
        let before = || self.chains.iter().rev().filter(|chain| chain.begun <= time);
        let mut known = before().take(1).chain(before().find(|chain| chain.content.is_some()));
        before().next().is_some() && known.all(|chain| chain.can_lead_to(time, revision, index))
    }

    /// Whether the same cluster went on to write that history after an upgrade.
    pub(crate) fn leads_to(&self, history: &History) -> bool {
        let is_shared = |(_, first): &(_, Roster)| {
            self.roster.is_empty() || owner::has_half(&self.roster, first)
        };
        if !history.rosters.first().is_none_or(is_shared) {
            return false;
        }
        let points = history.points();
        let is_later = |point: &super::Point| {
            self.can_lead_to(point.time, point.at.revision.0, Some(point.at.index))
        };
        points.first().is_some_and(is_later)
            && points.last().is_some_and(|last| {
                is_later(last) && self.chains.last().is_some_and(|chain| chain.begun <= last.time)
            })
    }
}

/// The route from the snapshot of the first chain through the journals of all.
fn route_through(chains: &[Chain], until: Moment, least_revision: i64) -> Option<Route> {
    let (first, last) = (chains.first()?, chains.last()?);
    let parts = chains.iter().flat_map(|chain| &chain.parts);
    Some(Route {
        snapshot: first.snapshot(),
        index: None,
        begun: first.begun,
        parts: parts.map(|(_, _, path)| path.clone()).collect(),
        until,
        ends: last.until(),
        least_revision: Revision(least_revision),
        least_index: Index(0),
        misdated: Index(0),
    })
}

impl Recorded for Line {
    fn id(&self) -> String {
        self.chains.first().map(|chain| chain.directory.clone()).unwrap_or_default()
    }

    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    fn spans(&self) -> Vec<Span> {
        let nexts = self.chains.iter().skip(1).map(Some).chain([None]);
        let span = |(chain, next): (&Chain, Option<&Chain>)| Span {
            history: self.id(),
            cluster: None,
            from: chain.begun,
            to: chain.breaks_at().unwrap_or(chain.until()),
            revision: chain.revision,
            last_revision: None,
            bytes: chain.bytes,
            gap_until: chain.breaks_at().map(|_| next.map_or(chain.until(), |next| next.begun)),
        };
        self.chains.iter().zip(nexts).map(span).collect()
    }

    fn extent(&self) -> Option<(RangeInclusive<i64>, RangeInclusive<SystemTime>)> {
        let (first, last) = (self.chains.first()?, self.chains.last()?);
        // Each entry makes at most one revision.
        let entries = match last.content {
            Some(content) => content.last.0.saturating_sub(content.first.0),
            None if last.parts.is_empty() => 0,
            None => JUMP,
        };
        let revisions = first.revision..=last.revision.saturating_add_unsigned(entries);
        Some((revisions, first.begun..=last.until()))
    }

    fn route(&self, moment: Moment, damaged: &Damaged) -> anyhow::Result<Route> {
        let is_start = |chain: &Chain| match moment {
            Moment::Newest => true,
            Moment::Revision(revision) => chain.revision <= revision,
            Moment::Time(time) => chain.begun <= time,
        };
        let last = self.chains.iter().rposition(is_start);
        let last = last.context("the backup has no snapshot from before that moment")?;
        let mut least_revision = self.chains[last].revision;
        if matches!(moment, Moment::Time(time) if time > self.chains[last].until()) {
            // Only the next snapshot can show that the cluster was idle.
            let end = shown(self.chains[last].until());
            let next = self.chains.get(last + 1);
            least_revision = next
                .with_context(|| format!("the backup ends at {end}, before that time"))?
                .revision;
        }
        let first = self.chains[..=last].iter().rposition(|it| !damaged.contains(&it.snapshot()));
        let route = first
            .and_then(|first| route_through(&self.chains[first..=last], moment, least_revision));
        let route = route.context("no usable snapshot is from before that moment")?;
        ensure!(!route.parts.iter().any(|part| damaged.contains(part)), "the journal has a gap");
        Ok(route)
    }

    fn routes(&self) -> Vec<Route> {
        self.chains.chunks(1).filter_map(|chain| route_through(chain, Moment::Newest, 0)).collect()
    }

    fn hashes(&self) -> BTreeMap<Index, Vec<(u64, String)>> {
        BTreeMap::new()
    }
}
