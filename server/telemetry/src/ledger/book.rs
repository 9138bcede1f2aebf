//! The usage of all names of one kind, such as clients, in the running and the past periods of each tier.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::table::{Name, Table, heaviest};
use super::usage::{Majority, Usage};

/// Time is divided three times, into periods of different lengths.
pub(super) const TIERS: [Tier; 3] = [
    Tier { period_ms: 1000, kept: 5 },
    Tier { period_ms: 10_000, kept: 6 },
    Tier { period_ms: 60_000, kept: 60 },
];

/// Only so many names, those with the most watches, pay for them while they are idle. This limits the work of each second.
const WATCHERS_CHARGED: usize = 512;

#[derive(Clone, Copy, Debug)]
pub(super) struct Tier {
    pub(super) period_ms: u64,
    /// The number of past periods that are kept.
    pub(super) kept: usize,
}

impl Tier {
    /// Adds a period that has ended, and forgets the oldest.
    pub(super) fn push<T>(self, past: &mut VecDeque<T>, period: T) {
        past.truncate(self.kept - 1);
        past.push_front(period);
    }
}

/// Consecutive periods of one tier.
#[derive(Debug)]
pub(super) struct Periods {
    pub(super) tier: usize,
    pub(super) has_running: bool,
    /// Zero is the one that ended last.
    pub(super) past: Range<usize>,
}

/// The usage of one name in one period.
#[derive(Clone, Debug, Default)]
pub(super) struct Sum {
    pub(super) usage: Usage,
    /// For a client, its prefixes by their cost.
    pub(super) prefixes: Majority<Name>,
}

impl Sum {
    fn add(&mut self, other: &Self) {
        self.usage.add(&other.usage);
        self.prefixes.add(&other.prefixes);
    }
}

/// The heaviest names of a period.
pub(super) type Rows = Arc<[(Name, Sum)]>;

#[derive(Debug)]
pub(super) struct Book {
    /// The running period of each tier, without what the running periods of finer tiers have.
    running: Table<[Sum; TIERS.len()]>,
    /// The newest first.
    past: [VecDeque<Rows>; TIERS.len()],
    /// The most rows of a past period.
    rows_max: [usize; TIERS.len()],
    /// The rank of a name is the number of its open watches, and the value has their prefixes. Requests evict no name here.
    watchers: Table<Majority<Name>>,
}

impl Book {
    pub(super) fn new(capacity: usize, rows_max: [usize; TIERS.len()]) -> Self {
        let (running, watchers) = (Table::new(capacity), Table::new(capacity));
        Self { running, past: Default::default(), rows_max, watchers }
    }

    /// Adds to the usage of a name, and returns the shared form of that name.
    pub(super) fn charge(
        &mut self,
        (hash, name): (u64, &[u8]),
        prefix: Option<&Name>,
        usage: &Usage,
    ) -> &Name {
        charge(&mut self.running, hash, || name.into(), prefix, usage)
    }

    /// Counts an open watch, and returns the shared form of the name.
    pub(super) fn open_watch(
        &mut self,
        (hash, name): (u64, &[u8]),
        prefix: Option<&Name>,
    ) -> &Name {
        let before = self.watchers.get_mut(hash).map_or(0, |entry| entry.rank);
        let entry = self.watchers.entry(hash, || name.into());
        entry.rank = before + 1;
        if let Some(prefix) = prefix {
            entry.value.vote(prefix, 1);
        }
        &entry.name
    }

    pub(super) fn close_watch(&mut self, hash: u64) {
        match self.watchers.get_mut(hash) {
            Some(entry) if entry.rank > 1 => entry.rank -= 1,
            _ => self.watchers.remove(hash),
        }
    }

    /// Charges the open watches for this time.
    pub(super) fn charge_watches(&mut self, ms: u64) {
        let watchers = self.watchers.entries().iter().collect();
        for watcher in heaviest(watchers, WATCHERS_CHARGED, |it| it.rank) {
            let (name, prefix) = (|| Arc::clone(&watcher.name), watcher.value.winner(watcher.rank));
            let usage = Usage::of_watches(watcher.rank, ms);
            charge(&mut self.running, watcher.hash, name, prefix, &usage);
        }
    }

    /// Ends the running period of a tier, after those of all finer tiers.
    pub(super) fn seal(&mut self, tier: usize) {
        let used = self.running.entries().iter().filter(|it| it.value[tier].usage.cost > 0);
        let kept = heaviest(used.collect(), self.rows_max[tier], |it| it.value[tier].usage.cost);
        let rows = kept.iter().map(|it| (Arc::clone(&it.name), it.value[tier].clone())).collect();
        TIERS[tier].push(&mut self.past[tier], rows);
        if tier + 1 == TIERS.len() {
            return self.running.clear();
        }
        for sums in self.running.values_mut() {
            let ended = std::mem::take(&mut sums[tier]);
            sums[tier + 1].add(&ended);
        }
    }

    /// The period of a tier that ended last.
    pub(super) fn last(&self, tier: usize) -> &[(Name, Sum)] {
        self.past[tier].front().map_or(&[], |rows| rows)
    }

    /// The running period of a tier.
    pub(super) fn running(&self, tier: usize) -> Rows {
        let sums = self.running.entries().iter().filter_map(|entry| {
            let mut sum = Sum::default();
            entry.value[..=tier].iter().for_each(|part| sum.add(part));
            (sum.usage != Usage::default()).then(|| (Arc::clone(&entry.name), sum))
        });
        sums.collect()
    }

    /// Periods of a tier. Open watches are known only for the running one.
    pub(super) fn pages(&self, Periods { tier, has_running, past }: &Periods) -> Pages {
        let past = self.past[*tier].iter().take(past.end).skip(past.start).cloned();
        let watchers = self.watchers.entries().iter().filter(|_| *has_running);
        Pages {
            periods: past.chain(has_running.then(|| self.running(*tier))).collect(),
            watches: watchers.map(|entry| (Arc::clone(&entry.name), entry.rank)).collect(),
        }
    }
}

fn charge<'a>(
    running: &'a mut Table<[Sum; TIERS.len()]>,
    hash: u64,
    name: impl FnOnce() -> Name,
    prefix: Option<&Name>,
    usage: &Usage,
) -> &'a Name {
    let entry = running.entry(hash, name);
    entry.rank = entry.rank.saturating_add(usage.cost);
    entry.value[0].usage.add(usage);
    if let Some(prefix) = prefix {
        entry.value[0].prefixes.vote(prefix, usage.cost);
    }
    &entry.name
}

/// A copy of some periods. It is quick to make; adding it up takes longer, and needs no ledger.
#[derive(Debug)]
pub(super) struct Pages {
    periods: Vec<Rows>,
    watches: Vec<(Name, u64)>,
}

impl Pages {
    /// The sum and the open watches of the heaviest names, the highest cost first.
    pub(super) fn ranking(&self, count: usize) -> Vec<(&Name, (Sum, u64))> {
        let mut names: BTreeMap<&Name, (Sum, u64)> = BTreeMap::new();
        for (name, sum) in self.periods.iter().flat_map(|rows| rows.iter()) {
            names.entry(name).or_default().0.add(sum);
        }
        for (name, watches) in &self.watches {
            names.entry(name).or_default().1 = *watches;
        }
        let mut ranking: Vec<_> = names.into_iter().collect();
        ranking.sort_by_key(|(_, (sum, _))| std::cmp::Reverse(sum.usage.cost));
        ranking.truncate(count);
        ranking
    }
}
