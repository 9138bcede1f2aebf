//! The keys that a user may read or write: the union of the ranges of all permissions.

use bytes::Bytes;

use super::{Need, Permission, PermissionKind};
use crate::range::{End, KeyRange};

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

/// The first key of a need that these rights together don't permit to read or write. An empty range counts as its first
/// key, so that it needs a right, too.
pub(super) fn first_forbidden<'a>(
    all: impl Iterator<Item = &'a Rights> + Clone,
    need: &Need,
) -> Option<Bytes> {
    let (Need::Read(range) | Need::Write(range)) = need else { return None };
    let all = all.map(|it| if matches!(need, Need::Read(_)) { &it.read } else { &it.write });
    let mut next = range.start();
    loop {
        match (all.clone().filter_map(|ranges| ranges.end_after(next)).max(), range) {
            (None, _) => return Some(next.clone()),
            (Some(End::Open), _) | (_, KeyRange::Key(_)) => return None,
            (Some(End::At(end)), KeyRange::Between { end: wanted, .. }) if wanted <= end => {
                return None;
            }
            (Some(End::At(end)), _) => next = end,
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
        Some(&self.0[after.checked_sub(1)?].end).filter(|end| end.is_after(key))
    }
}

impl Interval {
    fn of(range: &KeyRange) -> Self {
        Self { start: range.start().clone(), end: End::of(range) }
    }
}
