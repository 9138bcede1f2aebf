//! The names of a backup's files.
//!
//! ```text
//!   v2-CLUSTER-HISTORY/            one line of history of one cluster
//!     members-UPTIME_ROSTER        the data directories of the cluster, by which a leader recognises its history
//!     state-POINT/snapshot.db      a database of etcd with its SHA-256, as `kvctl snapshot save` writes it
//!     state-POINT/checked          the snapshot was read back whole
//!     journal-INDEX_POINT.log      the log entries after INDEX, up to POINT
//!     idle-POINT                   the log had no new entry until then
//!     NAME#…                       an unfinished upload of NAME
//!
//!   POINT = INDEX_tTERM_rREVISION_hHASH_TIME_uUPTIME
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, SystemTime};

use humantime::{format_rfc3339_millis, parse_rfc3339};
use kvd_core::ids::{ClusterId, Index, Revision, Term};
use kvd_core::view::View;

/// The format of backups that this release writes. Format 1 is in [`super::earlier`].
pub(super) const FORMAT: u32 = 2;

pub(super) const SNAPSHOT: &str = "snapshot.db";

/// Identifies a state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateId {
    /// Its last log entry.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The store's revision.
    pub revision: Revision,
    /// See [`View::file_hash`].
    pub hash: u64,
}

impl StateId {
    /// The id of a View's state.
    #[must_use]
    pub fn of(view: &View) -> Self {
        let at = view.at();
        Self { index: at.index, term: at.term, revision: view.revision(), hash: view.file_hash() }
    }
}

/// A state, and when the cluster had it. Points are ordered without the time of day, which can be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Point {
    pub(crate) at: StateId,
    /// How long leaders have written this history, by their monotonic clocks. Retention counts in it.
    pub(crate) uptime: Duration,
    /// The time of day on the leader.
    pub(crate) time: SystemTime,
}

impl Point {
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('_');
        let mut next = |prefix| fields.next()?.strip_prefix(prefix);
        let at = StateId {
            index: Index(next("")?.parse().ok()?),
            term: Term(next("t")?.parse().ok()?),
            revision: Revision(next("r")?.parse().ok()?),
            hash: u64::from_str_radix(next("h")?, 16).ok()?,
        };
        let time = parse_time(next("")?)?;
        Some(Self { at, time, uptime: Duration::from_millis(next("u")?.parse().ok()?) })
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StateId { index: Index(index), term, revision, hash } = self.at;
        // Colons would need quotes in a shell.
        let time = format_rfc3339_millis(self.time).to_string().replace(':', "-");
        let uptime = self.uptime.as_millis();
        write!(f, "{index:020}_t{term}_r{revision}_h{hash:016x}_{time}_u{uptime}")
    }
}

pub(super) fn parse_time(text: &str) -> Option<SystemTime> {
    let (date, time) = text.split_once('T')?;
    parse_rfc3339(&format!("{date}T{}", time.replace('-', ":"))).ok()
}

/// A hash for each member's data directory and addresses.
pub(crate) type Roster = BTreeSet<u32>;

/// A file of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Members(Duration, Roster),
    Snapshot(Point),
    Checked(Point),
    /// The entries after the index, up to the point. If there are none, the file is empty.
    Part(Index, Point),
}

impl Name {
    /// Accepts only what [`fmt::Display`] writes, so that the value names the file again.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let name = match text.split_once('-')? {
            ("members", rest) => {
                let (uptime, roster) = rest.split_once('_')?;
                let roster = roster.split('.').map(|one| u32::from_str_radix(one, 16).ok());
                let uptime = Duration::from_millis(uptime.parse().ok()?);
                Self::Members(uptime, roster.collect::<Option<_>>()?)
            }
            ("state", rest) => match rest.split_once('/')? {
                (point, SNAPSHOT) => Self::Snapshot(Point::parse(point)?),
                (point, _) => Self::Checked(Point::parse(point)?),
            },
            ("journal", rest) => {
                let (after, point) = rest.strip_suffix(".log")?.split_once('_')?;
                let (after, point) = (Index(after.parse().ok()?), Point::parse(point)?);
                (after < point.at.index).then_some(Self::Part(after, point))?
            }
            ("idle", point) => Point::parse(point).map(|end| Self::Part(end.at.index, end))?,
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Members(uptime, roster) => {
                let roster: Vec<_> = roster.iter().map(|one| format!("{one:08x}")).collect();
                write!(f, "members-{}_{}", uptime.as_millis(), roster.join("."))
            }
            Self::Snapshot(point) => write!(f, "state-{point}/{SNAPSHOT}"),
            Self::Checked(point) => write!(f, "state-{point}/checked"),
            Self::Part(after, end) if *after == end.at.index => write!(f, "idle-{end}"),
            Self::Part(Index(after), end) => write!(f, "journal-{after:020}_{end}.log"),
        }
    }
}

/// The directory of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryDirectory {
    pub(crate) cluster: ClusterId,
    pub(crate) history: u32,
}

impl HistoryDirectory {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (cluster, history) = text.split_once('-')?.1.split_once('-')?;
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        let directory = Self { cluster, history: u32::from_str_radix(history, 16).ok()? };
        (directory.to_string() == text).then_some(directory)
    }

    /// The path of one of its files.
    pub(crate) fn path(self, name: &Name) -> String {
        format!("{self}/{name}")
    }
}

impl fmt::Display for HistoryDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{FORMAT}-{:016x}-{:08x}", self.cluster.0, self.history)
    }
}

/// Whether a later release wrote this directory.
pub(super) fn is_of_later_format(directory: &str) -> bool {
    let Some((format, rest)) = directory.strip_prefix('v').and_then(|it| it.split_once('-')) else {
        return false;
    };
    format.parse().is_ok_and(|format: u32| format > FORMAT)
        && HistoryDirectory::parse(&format!("v{FORMAT}-{rest}")).is_some()
}
