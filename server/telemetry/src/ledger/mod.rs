//! The ledger: the last hour of a member's requests, by client, prefix, directory and key, in limited memory. It is pure:
//! callers pass the time, in milliseconds since 1970.
//!
//! ```text
//!   period   kept   clients   prefixes   directories; keys
//!   running         2,048     1,024      256      the lighter half goes when there are more (table)
//!   1 s      5      1,024     256        64       the heaviest of each period (book)
//!   10 s     6      512       128        64
//!   1 min    60     64        64         16
//!   10 s     359    -         24         -        with totals and latencies, for charts (excerpt)
//!   ever            -         1,024      -        only the number of writes, for a counter
//! ```
//!
//! Totals are exact. The usage of a client or a prefix is never too high; it lacks the periods in which it was too light to
//! be kept. That of a directory or a key comes from a sample. Periods end when the ledger is next used, so it needs no timer.

mod book;
mod excerpt;
mod latency;
mod names;
mod sample;
mod slow;
mod table;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::VecDeque;
use std::sync::Arc;

use self::book::{Book, Periods, Sum, TIERS, Tier};
pub use self::excerpt::{History, Interval, Line, Window, hottest};
pub use self::latency::Latencies;
use self::names::hash;
pub use self::names::{Client, Key, NAME_BYTES_MAX, Prefix, directories, is_innermost};
use self::sample::Sampler;
use self::slow::Slowest;
pub use self::slow::{SLOW_REQUESTS, SlowRequest, Step, Steps, Timing};
use self::table::{Name, Table, heaviest};
pub use self::usage::{CALL_COST, Charge, KEY_COST, Majority, Usage, WATCH_COST};

/// The tier whose periods are the intervals of the history.
const INTERVAL_TIER: usize = 1;

/// The length of an interval of the history.
pub const INTERVAL_MS: u64 = TIERS[INTERVAL_TIER].period_ms;

/// The intervals of an hour, including the running one.
pub const INTERVALS: usize = 360;

/// The clients that are followed at a time.
pub const CLIENTS_MAX: usize = 2048;

/// The prefixes that are followed at a time.
pub const PREFIXES_MAX: usize = 1024;

/// The keys, and the directories, that are followed at a time.
pub const KEYS_MAX: usize = 256;

/// The prefixes that are kept of each interval of the history.
const HEAT_PREFIXES: usize = 24;

const SECOND_MS: u64 = TIERS[0].period_ms;
const MINUTE_MS: u64 = TIERS[2].period_ms;

/// No period that ended so long ago is kept.
const FORGOTTEN_MS: u64 = 62 * MINUTE_MS;

/// The accounts of one member.
#[derive(Debug)]
pub struct Ledger {
    begun_ms: u64,
    /// The latest time that was passed in. Threads read the clock before they get the ledger, so it may seem to go back.
    now_ms: u64,
    /// The end of the running period of the finest tier.
    ends_ms: u64,
    /// Open watches are charged up to this time.
    charged_ms: u64,
    watches: u64,
    /// The totals of the running and of the past periods, arranged as in a [`Book`].
    running: [Usage; TIERS.len()],
    past: [VecDeque<Usage>; TIERS.len()],
    clients: Book,
    prefixes: Book,
    directories: Book,
    keys: Book,
    sampler: Sampler,
    /// The writes below each prefix since the ledger began.
    writes: Table<u64>,
    /// Of the running interval.
    latencies: Latencies,
    /// The newest first.
    intervals: VecDeque<Arc<Interval>>,
    slowest: Slowest,
}

impl Ledger {
    /// An empty ledger that begins now.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self {
            begun_ms: now_ms,
            now_ms,
            ends_ms: end_of_period(now_ms, SECOND_MS),
            charged_ms: now_ms,
            watches: 0,
            running: Default::default(),
            past: Default::default(),
            clients: Book::new(CLIENTS_MAX, [1024, 512, 64]),
            prefixes: Book::new(PREFIXES_MAX, [256, 128, 64]),
            directories: Book::new(KEYS_MAX, [64, 64, 16]),
            keys: Book::new(KEYS_MAX, [64, 64, 16]),
            sampler: Sampler::default(),
            writes: Table::new(PREFIXES_MAX),
            latencies: Latencies::default(),
            intervals: VecDeque::new(),
            slowest: Slowest::default(),
        }
    }

    /// Counts a request, or a part of a stream. With a `timing`, it also counts as a latency, and may be a slow request.
    pub fn charge(
        &mut self,
        now_ms: u64,
        client: &Client,
        prefix: Option<&Prefix>,
        charge: &Charge,
        timing: Option<&Timing>,
    ) {
        self.advance(now_ms);
        let usage = Usage::from(charge);
        self.running[0].add(&usage);
        let shared =
            prefix.map(|it| self.prefixes.charge((it.0.hash, it.as_bytes()), None, &usage));
        if let Some((prefix, name)) = prefix.zip(shared).filter(|_| charge.writes > 0) {
            let entry = self.writes.entry(prefix.0.hash, || Arc::clone(name));
            (entry.rank, entry.value) = (entry.rank + charge.writes, entry.value + charge.writes);
        }
        self.clients.charge((client.0.hash, client.0.as_bytes()), shared, &usage);
        let Some(timing) = timing else { return };
        self.latencies.record(timing.took_us);
        if self.slowest.wants(timing.took_us) {
            self.slowest.keep(SlowRequest {
                begun_ms: now_ms.saturating_sub(timing.took_us / 1000),
                client: *client,
                prefix: prefix.copied(),
                bytes_out: charge.bytes_out,
                timing: *timing,
            });
        }
    }

    /// Counts the request that was charged last for its key, and for the directory of that key.
    pub fn charge_key(&mut self, key: &Key, charge: &Charge) {
        let usage = Usage::from(charge);
        let Some(weight) = self.sampler.weight(usage.cost) else { return };
        let (key, usage) = (key.as_bytes(), usage.times(weight));
        let directory = &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)];
        self.directories.charge((hash(directory), directory), None, &usage);
        // A list begins at its directory.
        if key != directory {
            self.keys.charge((hash(key), key), None, &usage);
        }
    }

    /// Counts a watch until [`Self::close_watch`].
    pub fn open_watch(&mut self, now_ms: u64, client: &Client, prefix: &Prefix) {
        self.advance(now_ms);
        self.watches += 1;
        let shared = self.prefixes.open_watch((prefix.0.hash, prefix.as_bytes()), None);
        self.clients.open_watch((client.0.hash, client.0.as_bytes()), Some(shared));
    }

    /// Ends a watch that was opened with these names.
    pub fn close_watch(&mut self, now_ms: u64, client: &Client, prefix: &Prefix) {
        self.advance(now_ms);
        self.watches = self.watches.saturating_sub(1);
        self.prefixes.close_watch(prefix.0.hash);
        self.clients.close_watch(client.0.hash);
    }

    /// The usage in the fewest periods that cover the last seconds, up to an hour.
    pub fn window(&mut self, now_ms: u64, seconds: u32) -> Window {
        self.advance(now_ms);
        self.charge_watches(self.now_ms);
        let wanted_ms = u64::from(seconds) * SECOND_MS;
        let reaches = |tier: &Tier| wanted_ms <= tier.period_ms * tier.kept as u64;
        let tier = TIERS.iter().position(reaches).unwrap_or(TIERS.len() - 1);
        let Tier { period_ms, kept } = TIERS[tier];
        let running_ms = self.now_ms % period_ms;
        let periods = wanted_ms.saturating_sub(running_ms).div_ceil(period_ms);
        let periods = usize::try_from(periods).unwrap_or(kept).min(kept);
        self.excerpt(&Periods { tier, has_running: true, past: 0..periods })
    }

    /// The usage in the interval that was running so long ago, or in its minute if the interval is forgotten.
    pub fn window_of_age(&mut self, now_ms: u64, age_ms: u64) -> Window {
        self.advance(now_ms);
        self.charge_watches(self.now_ms);
        let then_ms = self.now_ms.saturating_sub(age_ms);
        let ended = |tier: usize| {
            let period_ms = TIERS[tier].period_ms;
            usize::try_from(self.now_ms / period_ms - then_ms / period_ms).unwrap_or(usize::MAX)
        };
        let is_kept = ended(INTERVAL_TIER) <= TIERS[INTERVAL_TIER].kept;
        let tier = if is_kept { INTERVAL_TIER } else { TIERS.len() - 1 };
        let past = ended(tier).saturating_sub(1)..ended(tier);
        self.excerpt(&Periods { tier, has_running: past.is_empty(), past })
    }

    fn excerpt(&self, periods: &Periods) -> Window {
        let Periods { tier, has_running, ref past } = *periods;
        let period_ms = TIERS[tier].period_ms;
        let before = |count: usize| {
            (self.now_ms - self.now_ms % period_ms)
                .saturating_sub(period_ms.saturating_mul(count as u64))
        };
        let (begun_ms, ended_ms) = match has_running {
            true => (before(past.end), self.now_ms),
            false => (before(past.end), before(past.start)),
        };
        let mut total = if has_running { self.running_total(tier) } else { Usage::default() };
        self.past[tier].iter().take(past.end).skip(past.start).for_each(|it| total.add(it));
        let is_kept = past.end <= TIERS[tier].kept;
        Window {
            periods_ms: begun_ms..if has_running { before(0) + period_ms } else { ended_ms },
            covered_ms: if is_kept {
                ended_ms.saturating_sub(begun_ms.max(self.begun_ms))
            } else {
                0
            },
            total,
            watches: if has_running { self.watches } else { 0 },
            clients: self.clients.pages(periods),
            prefixes: self.prefixes.pages(periods),
            directories: self.directories.pages(periods),
            keys: self.keys.pages(periods),
        }
    }

    /// So many prefixes with the most writes since the ledger began, and these writes.
    #[must_use]
    pub fn most_written(&self, count: usize) -> Vec<(Prefix, u64)> {
        let most = heaviest(self.writes.entries().iter().collect(), count, |it| it.value);
        most.into_iter().map(|it| (Prefix::from_bytes(&it.name), it.value)).collect()
    }

    /// The last hour in intervals.
    pub fn history(&mut self, now_ms: u64) -> History {
        self.advance(now_ms);
        self.charge_watches(self.now_ms);
        let begun_ms = self.now_ms - self.now_ms % INTERVAL_MS;
        let (usage, rows) =
            (self.running_total(INTERVAL_TIER), self.prefixes.running(INTERVAL_TIER));
        let running = self.interval(begun_ms, self.now_ms, usage, &rows);
        History { intervals: self.intervals.iter().rev().cloned().chain([running]).collect() }
    }

    /// The slowest requests of the last five to six minutes, the slowest first.
    pub fn slowest(&mut self, now_ms: u64) -> Vec<SlowRequest> {
        self.advance(now_ms);
        self.slowest.list()
    }

    fn running_total(&self, tier: usize) -> Usage {
        let mut total = Usage::default();
        self.running[..=tier].iter().for_each(|part| total.add(part));
        total
    }

    fn advance(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        while self.ends_ms <= self.now_ms {
            self.end_periods();
        }
    }

    /// Ends the running period of the finest tier, and all others that end with it.
    fn end_periods(&mut self) {
        let mut ended_ms = self.ends_ms;
        self.charge_watches(ended_ms);
        self.sampler.end_second();
        for (at, tier) in TIERS.into_iter().enumerate() {
            if !ended_ms.is_multiple_of(tier.period_ms) {
                break;
            }
            let total = std::mem::take(&mut self.running[at]);
            tier.push(&mut self.past[at], total);
            if let Some(coarser) = self.running.get_mut(at + 1) {
                coarser.add(&total);
            }
            for book in
                [&mut self.clients, &mut self.prefixes, &mut self.directories, &mut self.keys]
            {
                book.seal(at);
            }
            if at == INTERVAL_TIER {
                let rows = self.prefixes.last(at);
                let interval = self.interval(ended_ms - INTERVAL_MS, ended_ms, total, rows);
                self.latencies = Latencies::default();
                self.intervals.truncate(INTERVALS - 2);
                self.intervals.push_front(interval);
            }
        }
        // After a long pause, periods that would be forgotten at once are skipped: first minutes, then seconds.
        if ended_ms.is_multiple_of(MINUTE_MS) {
            self.slowest.end_minute();
            ended_ms +=
                (self.now_ms - ended_ms).saturating_sub(FORGOTTEN_MS) / MINUTE_MS * MINUTE_MS;
            self.charged_ms = ended_ms;
        }
        let is_long_ago = self.now_ms - ended_ms > 2 * INTERVAL_MS;
        self.ends_ms = end_of_period(ended_ms, if is_long_ago { INTERVAL_MS } else { SECOND_MS });
    }

    /// Charges the watches that are open now for the time since the last call, which is within one period.
    fn charge_watches(&mut self, until_ms: u64) {
        let ms = until_ms - std::mem::replace(&mut self.charged_ms, until_ms);
        if self.watches > 0 && ms > 0 {
            self.running[0].add(&Usage::of_watches(self.watches, ms));
            self.clients.charge_watches(ms);
            self.prefixes.charge_watches(ms);
        }
    }

    fn interval(
        &self,
        begun_ms: u64,
        until_ms: u64,
        usage: Usage,
        prefixes: &[(Name, Sum)],
    ) -> Arc<Interval> {
        let heat = heaviest(prefixes.iter().collect(), HEAT_PREFIXES, |(_, sum)| sum.usage.cost);
        Arc::new(Interval {
            begun_ms,
            covered_ms: until_ms - begun_ms.max(self.begun_ms),
            usage,
            watches: self.watches,
            latencies: self.latencies.clone(),
            heat: heat.iter().map(|(name, sum)| (Arc::clone(name), sum.usage.cost)).collect(),
        })
    }
}

fn end_of_period(time_ms: u64, period_ms: u64) -> u64 {
    time_ms - time_ms % period_ms + period_ms
}
