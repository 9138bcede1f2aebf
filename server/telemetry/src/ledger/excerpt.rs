//! What is read from a ledger. Excerpts are quick to make, and are added up without the ledger, so requests need not wait.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::book::{Pages, Sum};
use super::latency::Latencies;
use super::names::{Client, Prefix};
use super::table::Name;
use super::usage::Usage;

/// The usage in the last seconds or minutes.
#[derive(Debug)]
pub struct Window {
    /// From the begin of its first period to the end of its last one, which may be in the future.
    pub periods_ms: Range<u64>,
    /// The time that it covers.
    pub covered_ms: u64,
    /// The exact sum, with all clients and prefixes that were not kept.
    pub total: Usage,
    /// All watches that are open.
    pub watches: u64,
    pub(super) clients: Pages,
    pub(super) prefixes: Pages,
    pub(super) directories: Pages,
    pub(super) keys: Pages,
}

/// The usage of a client or a prefix in a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<N> {
    /// The client or the prefix.
    pub name: N,
    /// Never more than it really used.
    pub usage: Usage,
    /// Its watches that are open.
    pub watches: u64,
    /// For a client, the prefix that most of its cost belongs to.
    pub prefix: Option<Prefix>,
}

impl Window {
    /// So many clients, the highest cost first.
    #[must_use]
    pub fn clients(&self, count: usize) -> Vec<Line<Client>> {
        self.clients.ranking(count).into_iter().map(|row| line(row, Client::from_bytes)).collect()
    }

    /// So many prefixes, the highest cost first.
    #[must_use]
    pub fn prefixes(&self, count: usize) -> Vec<Line<Prefix>> {
        self.prefixes.ranking(count).into_iter().map(|row| line(row, Prefix::from_bytes)).collect()
    }

    /// So many directories, the highest cost first.
    pub fn directories(&self, count: usize) -> impl Iterator<Item = (&[u8], Usage)> {
        self.directories.ranking(count).into_iter().map(|(name, (sum, _))| (&**name, sum.usage))
    }

    /// So many keys, the highest cost first.
    pub fn keys(&self, count: usize) -> impl Iterator<Item = (&[u8], Usage)> {
        self.keys.ranking(count).into_iter().map(|(name, (sum, _))| (&**name, sum.usage))
    }
}

fn line<N>((name, (sum, watches)): (&Name, (Sum, u64)), named: fn(&[u8]) -> N) -> Line<N> {
    let prefix = sum.prefixes.winner(sum.usage.cost).map(|prefix| Prefix::from_bytes(prefix));
    Line { name: named(name), usage: sum.usage, watches, prefix }
}

/// Ten seconds of the last hour.
#[derive(Debug)]
pub struct Interval {
    /// A multiple of its length.
    pub begun_ms: u64,
    /// The part of it in which the ledger existed.
    pub covered_ms: u64,
    /// The exact sum.
    pub usage: Usage,
    /// The watches that were open at its end.
    pub watches: u64,
    /// The latencies of calls with one response.
    pub latencies: Latencies,
    /// The cost of its heaviest prefixes.
    pub(super) heat: Box<[(Name, u64)]>,
}

/// The last hour.
#[derive(Debug)]
pub struct History {
    /// Since the ledger began, the oldest first. The last one is still running.
    pub intervals: Vec<Arc<Interval>>,
}

impl History {
    /// The [`hottest`] prefixes, each with its cost in every interval.
    #[must_use]
    pub fn heat(&self, of_hour: usize, of_present: usize) -> Vec<(&[u8], Vec<u64>)> {
        let costs = || {
            let intervals = self.intervals.iter().enumerate();
            intervals.flat_map(|(at, it)| it.heat.iter().map(move |it| (&*it.0, at, it.1)))
        };
        hottest(costs, self.intervals.len(), of_hour, of_present)
    }
}

/// The rows of a heat map: the prefixes with the highest cost in all intervals, followed by those with the highest in the
/// last two, because the last one may just have begun. `costs` gives a prefix, an interval's index, and a cost to add there.
pub fn hottest<'a, I: Iterator<Item = (&'a [u8], usize, u64)>>(
    costs: impl Fn() -> I,
    intervals: usize,
    of_hour: usize,
    of_present: usize,
) -> Vec<(&'a [u8], Vec<u64>)> {
    let mut rows: Vec<(&[u8], Vec<u64>)> = Vec::new();
    for (first, count) in [(0, of_hour), (intervals.saturating_sub(2), of_present)] {
        let mut sums: BTreeMap<&[u8], u64> = BTreeMap::new();
        for (prefix, _, cost) in costs().filter(|(_, at, cost)| *at >= first && *cost > 0) {
            let sum = sums.entry(prefix).or_default();
            *sum = sum.saturating_add(cost);
        }
        let mut ranking: Vec<_> = sums.into_iter().collect();
        ranking.sort_by_key(|(_, sum)| Reverse(*sum));
        for (prefix, _) in ranking.into_iter().take(count) {
            if rows.iter().all(|(known, _)| *known != prefix) {
                rows.push((prefix, vec![0; intervals]));
            }
        }
    }
    let mut cells: BTreeMap<_, _> = rows.iter_mut().map(|(prefix, row)| (*prefix, row)).collect();
    for (prefix, at, cost) in costs() {
        if let Some(cell) = cells.get_mut(prefix).and_then(|row| row.get_mut(at)) {
            *cell = cell.saturating_add(cost);
        }
    }
    rows
}
