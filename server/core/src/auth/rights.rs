//! The keys that a user may read or write: the union of the ranges of all permissions.

use bytes::Bytes;

use super::{Need, Permission, PermissionKind};
use crate::range::{KeyRange, key_after};

/// The ranges that some permissions permit together.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    read: Ranges,
    write: Ranges,
}

/// Ranges that neither overlap nor touch, in order.
#[derive(Debug, Default, PartialEq, Eq)]
struct Ranges(Vec<Interval>);

/// All keys from `start` up to `end`, or to the last one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    start: Bytes,
    end: End,
}

/// The first key after a range; a range without end comes after all others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    At(Bytes),
    Open,
}

impl Rights {
    pub(super) fn of<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in permissions {
            let interval = Interval::of(&permission.range());
            if permission.kind != PermissionKind::Write {
                read.push(interval.clone());
            }
            if permission.kind != PermissionKind::Read {
                write.push(interval);
            }
        }
        Self { read: Ranges::of(read), write: Ranges::of(write) }
    }

    /// About the memory that they take.
    pub(super) fn bytes(&self) -> usize {
        let all = self.read.0.iter().chain(&self.write.0);
        size_of::<Self>() + all.map(|one| size_of::<Interval>() + one.start.len()).sum::<usize>()
    }
}

/// Whether these rights together permit to read or write all keys that are needed. They permit nothing else.
pub(super) fn permit<'a>(all: impl Iterator<Item = &'a Rights> + Clone, need: &Need) -> bool {
    match need {
        Need::Read(range) => covers(all.map(|rights| &rights.read), range),
        Need::Write(range) => covers(all.map(|rights| &rights.write), range),
        Need::User | Need::Root | Need::Is(_) | Need::Holds(_) => false,
    }
}

/// Whether the union contains every key of the range. An empty range counts as its first key, so that it needs a right,
/// too.
fn covers<'a>(all: impl Iterator<Item = &'a Ranges> + Clone, range: &KeyRange) -> bool {
    let mut next: &[u8] = range.start();
    loop {
        let end = all.clone().filter_map(|ranges| ranges.end_after(next)).max();
        let Some(End::At(end)) = end else { return end.is_some() };
        match range {
            KeyRange::Key(_) => return true,
            KeyRange::Between { end: wanted, .. } if wanted <= end => return true,
            KeyRange::Between { .. } | KeyRange::From(_) => next = end,
        }
    }
}

impl Ranges {
    fn of(mut all: Vec<Interval>) -> Self {
        all.sort();
        let mut merged: Vec<Interval> = Vec::with_capacity(all.len());
        for next in all {
            match merged.last_mut() {
                Some(last) if End::At(next.start.clone()) <= last.end => {
                    last.end = last.end.clone().max(next.end);
                }
                _ => merged.push(next),
            }
        }
        Self(merged)
    }

    /// The end of the range that contains this key.
    fn end_after(&self, key: &[u8]) -> Option<&End> {
        let after = self.0.partition_point(|interval| interval.start <= key);
        match &self.0[after.checked_sub(1)?].end {
            End::At(end) if *end <= key => None,
            end => Some(end),
        }
    }
}

impl Interval {
    /// An empty range counts as its first key, as it does in a request.
    fn of(range: &KeyRange) -> Self {
        let end = match range {
            KeyRange::From(_) => End::Open,
            KeyRange::Between { end, .. } if !range.is_empty() => End::At(end.clone()),
            KeyRange::Key(_) | KeyRange::Between { .. } => End::At(key_after(range.start())),
        };
        Self { start: range.start().clone(), end }
    }
}
