//! Adds up the accounts of all members; pure.
//!
//! Each member reports by its own clock. Its times are shifted by the difference between that clock and the asking member's,
//! and its intervals by the nearest whole number of intervals.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use kvd_proto::{insight as pb, peer};
use kvd_telemetry::ledger::{INTERVAL_MS, INTERVALS, Latencies, Majority, SLOW_REQUESTS, hottest};

/// The rows of the heat map for the hottest prefixes of the hour.
pub(super) const HEAT_OF_HOUR: usize = 16;

/// The most further rows, for those of the present.
pub(super) const HEAT_OF_PRESENT: usize = 4;

/// A member's answer.
pub(super) struct Part {
    pub(super) member: String,
    /// When it arrived, by the asking member's clock.
    pub(super) arrived_ms: u64,
    pub(super) reply: Result<peer::AccountsReply, String>,
}

/// The sum of the parts, with at most `limit` rows in each ranking.
pub(super) fn merge(now_ms: u64, limit: usize, parts: Vec<Part>) -> pb::LoadReply {
    let mut sum = Sum::new(now_ms);
    for Part { member, arrived_ms, reply } in parts {
        match reply {
            Ok(reply) => sum.add(&member, arrived_ms, reply),
            Err(error) => sum.reply.missing.push(pb::Missing { member, error }),
        }
    }
    sum.finish(limit)
}

#[derive(Default)]
struct Sum {
    reply: pb::LoadReply,
    /// By user, certificate and address.
    clients: BTreeMap<[String; 3], (pb::Usage, Majority<Bytes>)>,
    prefixes: BTreeMap<Bytes, pb::Usage>,
    directories: BTreeMap<Bytes, pb::Usage>,
    keys: BTreeMap<Bytes, pb::Usage>,
    /// One for each of the reply's intervals.
    latencies: Vec<Latencies>,
    /// Prefixes with a cost for each of them.
    heat: BTreeMap<Bytes, Vec<u64>>,
}

impl Sum {
    fn new(now_ms: u64) -> Self {
        let last_ms = now_ms - now_ms % INTERVAL_MS;
        let intervals = (0..INTERVALS as u64).rev().map(|age| pb::Interval {
            begun_ms: last_ms.saturating_sub(age * INTERVAL_MS),
            usage: Some(pb::Usage::default()),
            ..pb::Interval::default()
        });
        let reply = pb::LoadReply { now_ms, intervals: intervals.collect(), ..Default::default() };
        Self { reply, latencies: vec![Latencies::default(); INTERVALS], ..Self::default() }
    }

    fn add(&mut self, member: &str, arrived_ms: u64, reply: peer::AccountsReply) {
        let load = reply.load.unwrap_or_default();
        let shifted = |time_ms: u64| time_ms.saturating_add(arrived_ms).saturating_sub(load.now_ms);
        self.reply.covered_ms = self.reply.covered_ms.max(load.covered_ms);
        add(self.reply.total.get_or_insert_default(), load.total);
        for pb::ClientUsage { client, usage, prefix } in load.clients {
            let pb::Client { user, certificate, address } = client.unwrap_or_default();
            let (sum, prefixes) = self.clients.entry([user, certificate, address]).or_default();
            add(sum, usage);
            if let Some(prefix) = prefix {
                prefixes.vote(&prefix, usage.unwrap_or_default().cost);
            }
        }
        for pb::PrefixUsage { prefix, usage } in load.prefixes {
            add(self.prefixes.entry(prefix).or_default(), usage);
        }
        for (sums, rows) in [(&mut self.directories, load.directories), (&mut self.keys, load.keys)]
        {
            for pb::KeyUsage { key, usage, .. } in rows {
                add(sums.entry(key).or_default(), usage);
            }
        }
        if load.begun_ms > 0 && self.reply.begun_ms == 0 {
            // Periods begin with an interval, which the time of the response must not blur.
            let middle_ms = shifted(load.begun_ms).saturating_add(INTERVAL_MS / 2);
            self.reply.begun_ms = (middle_ms - middle_ms % INTERVAL_MS).max(1);
            self.reply.ended_ms =
                self.reply.begun_ms.saturating_add(load.ended_ms.saturating_sub(load.begun_ms));
        }
        self.reply.slow.extend(load.slow.into_iter().map(|slow| pb::SlowRequest {
            member: member.to_owned(),
            begun_ms: shifted(slow.begun_ms),
            ..slow
        }));
        let places = load.intervals.iter().zip(&reply.latencies).map(|(interval, latencies)| {
            self.add_interval(shifted(interval.begun_ms), interval, latencies)
        });
        let places: Vec<_> = places.collect();
        // A member that has not begun the last interval yet has its watches all the same.
        if places.last().is_some_and(|place| *place != Some(INTERVALS - 1)) {
            let watches = load.total.unwrap_or_default().watches;
            let last = self.reply.intervals[INTERVALS - 1].usage.get_or_insert_default();
            add(last, Some(pb::Usage { watches, ..pb::Usage::default() }));
        }
        for pb::Heat { prefix, costs } in load.heat {
            let row = self.heat.entry(prefix).or_insert_with(|| vec![0; INTERVALS]);
            for (place, cost) in places.iter().zip(costs) {
                if let Some(place) = *place {
                    row[place] = row[place].saturating_add(cost);
                }
            }
        }
    }

    /// Adds a member's interval to the nearest one, and returns the index of that; `None` if it is too old.
    fn add_interval(
        &mut self,
        begun_ms: u64,
        interval: &pb::Interval,
        latencies: &peer::Latencies,
    ) -> Option<usize> {
        let middle_ms = begun_ms.saturating_add(INTERVAL_MS / 2);
        let nearest = middle_ms.checked_sub(self.reply.intervals[0].begun_ms)? / INTERVAL_MS;
        let nearest = usize::try_from(nearest).unwrap_or(usize::MAX);
        let place = nearest.min(INTERVALS - 1);
        let sum = &mut self.reply.intervals[place];
        let mut usage = interval.usage.unwrap_or_default();
        if nearest > place {
            // The member has begun the next interval already. Its watches were counted with the one before.
            usage.watches = 0;
        }
        add(sum.usage.get_or_insert_default(), Some(usage));
        sum.covered_ms = sum.covered_ms.max(interval.covered_ms).min(INTERVAL_MS);
        self.latencies[place].add(latencies.first as usize, &latencies.counts);
        Some(place)
    }

    fn finish(self, limit: usize) -> pb::LoadReply {
        let Self { mut reply, clients, prefixes, directories, keys, latencies, heat } = self;
        reply.total.get_or_insert_default();
        [reply.directories, reply.keys] = [directories, keys].map(|sums| {
            let rows = first(sums.into_iter().collect(), limit, |(_, usage)| usage.cost);
            let row = |(key, usage)| pb::KeyUsage { key, usage: Some(usage), ..Default::default() };
            rows.into_iter().map(row).collect()
        });
        let clients = first(clients.into_iter().collect(), limit, |(_, (usage, _))| usage.cost);
        reply.clients.extend(clients.into_iter().map(|(names, (usage, prefixes))| {
            let [user, certificate, address] = names;
            let client = Some(pb::Client { user, certificate, address });
            pb::ClientUsage {
                client,
                usage: Some(usage),
                prefix: prefixes.winner(usage.cost).cloned(),
            }
        }));
        let prefixes = first(prefixes.into_iter().collect(), limit, |(_, usage)| usage.cost);
        let prefixes = prefixes.into_iter();
        reply
            .prefixes
            .extend(prefixes.map(|(prefix, it)| pb::PrefixUsage { prefix, usage: Some(it) }));
        for (interval, latencies) in reply.intervals.iter_mut().zip(latencies) {
            (interval.p50_us, interval.p99_us) =
                (latencies.percentile(50), latencies.percentile(99));
        }
        let costs = || {
            heat.iter().flat_map(|(prefix, costs)| {
                costs.iter().enumerate().map(move |(at, cost)| (&prefix[..], at, *cost))
            })
        };
        for (prefix, costs) in hottest(costs, INTERVALS, HEAT_OF_HOUR, HEAT_OF_PRESENT) {
            reply.heat.push(pb::Heat { prefix: Bytes::copy_from_slice(prefix), costs });
        }
        reply.slow = first(reply.slow, SLOW_REQUESTS, |slow| slow.took_us);
        reply
    }
}

/// The heaviest items, in descending order.
fn first<T>(mut items: Vec<T>, count: usize, weight: impl Fn(&T) -> u64) -> Vec<T> {
    items.sort_by_key(|item| Reverse(weight(item)));
    items.truncate(count);
    items
}

fn add(sum: &mut pb::Usage, part: Option<pb::Usage>) {
    let part = part.unwrap_or_default();
    *sum = pb::Usage {
        requests: sum.requests.saturating_add(part.requests),
        bytes_in: sum.bytes_in.saturating_add(part.bytes_in),
        bytes_out: sum.bytes_out.saturating_add(part.bytes_out),
        refusals: sum.refusals.saturating_add(part.refusals),
        waiting_us: sum.waiting_us.saturating_add(part.waiting_us),
        watches: sum.watches.saturating_add(part.watches),
        cost: sum.cost.saturating_add(part.cost),
        writes: sum.writes.saturating_add(part.writes),
    };
}

#[cfg(test)]
mod tests {
    use kvd_telemetry::ledger::{Charge, Client, Ledger, Prefix, Steps, Timing};

    use super::*;
    use crate::service::insight::own::accounts_of;

    /// 3 s after the begin of an interval.
    const NOW: u64 = 1_800_000_003_000;

    /// The part of a member whose clock shows `clock_ms`, and which has run for a minute.
    fn part(member: &str, clock_ms: u64, serve: impl Fn(&mut Ledger)) -> Part {
        let mut ledger = Ledger::new(clock_ms - 60_000);
        serve(&mut ledger);
        let request = peer::AccountsRequest { seconds: 5, age_ms: None };
        let reply = Ok(accounts_of(Box::new(ledger), clock_ms, request));
        Part { member: member.to_owned(), arrived_ms: NOW, reply }
    }

    fn serve(ledger: &mut Ledger, at_ms: u64, user: &str, requests: u64, took_us: u64) {
        let (client, prefix) =
            (Client::new(user, "", None), Prefix::of(format!("{user}/").as_bytes()));
        let timing = Timing { method: "Put", code: 0, took_us, steps: Steps::default() };
        let charge = Charge { requests, ..Charge::default() };
        ledger.charge(at_ms, &client, Some(&prefix), &charge, Some(&timing));
    }

    #[test]
    fn a_client_that_is_last_on_every_member_can_be_first_in_the_sum() {
        let parts = ["a", "b", "c"].map(|member| {
            part(member, NOW, |ledger| {
                (0..900).for_each(|it| serve(ledger, NOW - 2000, &format!("{member}{it}"), 10, 1));
                serve(ledger, NOW - 2000, "spread", 4, 1);
            })
        });
        let load = merge(NOW, 2, parts.into());
        let first = &load.clients[0];
        assert_eq!(
            (&*first.client.clone().unwrap().user, first.usage.unwrap().requests),
            ("spread", 12)
        );
        assert_eq!((first.prefix.clone().unwrap(), load.clients.len()), ("spread/".into(), 2));
        assert_eq!((load.total.unwrap().requests, load.covered_ms), (27_012, 5000));
    }

    #[test]
    fn clocks_need_not_agree() {
        let clocks = [("a", NOW, 10), ("b", NOW + 86_401_000, 1000), ("c", NOW - 7_202_000, 1000)];
        let parts = clocks.map(|(member, clock_ms, took_us)| {
            part(member, clock_ms, |ledger| serve(ledger, clock_ms - 28_000, "u", 1, took_us))
        });
        let dead = Part { member: "d".to_owned(), arrived_ms: NOW, reply: Err("dead".to_owned()) };
        let load = merge(NOW, 9, parts.into_iter().chain([dead]).collect());
        assert_eq!(
            load.missing,
            [pb::Missing { member: "d".to_owned(), error: "dead".to_owned() }]
        );
        let (busy, place) = (&load.intervals[INTERVALS - 4], INTERVALS - 4);
        assert_eq!((busy.begun_ms, busy.usage.unwrap().requests), (NOW - 33_000, 3));
        assert_eq!((busy.p50_us, busy.p99_us, busy.covered_ms), (992, 992, INTERVAL_MS));
        assert_eq!(load.heat[0].costs[place], busy.usage.unwrap().cost);
        assert_eq!(load.intervals.iter().filter(|it| it.covered_ms > 0).count(), 7);
        let slow: Vec<_> = load.slow.iter().map(|it| (&*it.member, NOW - it.begun_ms)).collect();
        assert_eq!(slow, [("b", 28_001), ("c", 28_001), ("a", 28_000)]);
    }

    #[test]
    fn the_last_interval_has_the_watches_of_a_member_that_is_ahead_or_behind_once() {
        for (now_ms, clock_ms) in [(NOW + 6900, NOW + 7100), (NOW - 2900, NOW - 3100)] {
            let watch = |ledger: &mut Ledger| {
                ledger.open_watch(clock_ms - 30_000, &Client::new("u", "", None), &Prefix::of(b""));
            };
            let load =
                merge(now_ms, 9, vec![Part { arrived_ms: now_ms, ..part("a", clock_ms, watch) }]);
            assert_eq!(load.intervals[INTERVALS - 1].usage.unwrap().watches, 1, "{clock_ms}");
        }
    }
}
