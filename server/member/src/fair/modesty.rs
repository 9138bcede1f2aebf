//! Tells whether some client asks for much less than the others.
//!
//! One census is too short for that: among many equal clients, one has always just begun or was held up. So each client
//! counts with its highest cost in any census of the last seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A flow or a user is modest if the average one has this many times its cost.
const MODEST_FACTOR: u64 = 4;

/// A cost is remembered for one to two of these periods. So long, a modest client is expected to come back.
const PERIOD: Duration = Duration::from_secs(4);

/// The most flows that are remembered, and the most users. Further ones are not compared.
const REMEMBERED_MAX: usize = 16_384;

#[derive(Debug)]
pub(super) struct Modesty {
    flows: Peaks<[u64; 4]>,
    users: Peaks<u64>,
    period_begun: Instant,
}

/// The highest costs in the last period and in this one.
#[derive(Debug, Default)]
struct Peaks<K>(BTreeMap<K, (u64, u64)>);

impl Modesty {
    pub(super) fn new(now: Instant) -> Self {
        Self { flows: Peaks::default(), users: Peaks::default(), period_begun: now }
    }

    /// Notes the costs of one census, and returns whether there is a modest client. A flow's name begins with its user.
    pub(super) fn judge(
        &mut self,
        costs: impl Iterator<Item = ([u64; 4], u64)>,
        now: Instant,
    ) -> bool {
        if now - self.period_begun >= 2 * PERIOD {
            *self = Self::new(now);
        } else if now - self.period_begun >= PERIOD {
            self.flows.begin_period();
            self.users.begin_period();
            self.period_begun = now;
        }
        let mut users = BTreeMap::<u64, u64>::new();
        for (flow, cost) in costs {
            self.flows.note(flow, cost);
            let sum = users.entry(flow[0]).or_default();
            *sum = sum.saturating_add(cost);
        }
        users.into_iter().for_each(|(user, cost)| self.users.note(user, cost));
        self.flows.has_modest() || self.users.has_modest()
    }
}

impl<K: Ord> Peaks<K> {
    fn note(&mut self, client: K, cost: u64) {
        if self.0.len() < REMEMBERED_MAX || self.0.contains_key(&client) {
            let (_, peak) = self.0.entry(client).or_default();
            *peak = cost.max(*peak);
        }
    }

    fn begin_period(&mut self) {
        self.0.retain(|_, (last, this)| {
            *last = std::mem::take(this);
            *last > 0
        });
    }

    fn has_modest(&self) -> bool {
        let mut peaks = self.0.values().map(|(last, this)| *last.max(this));
        let average = peaks.clone().fold(0, u64::saturating_add) / peaks.len().max(1) as u64;
        peaks.any(|peak| peak < average / MODEST_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict after each census, one a second. A census has the user and the cost of each connection.
    fn verdicts(censuses: &[&[(u64, u64)]]) -> Vec<bool> {
        let begun = Instant::now();
        let mut modesty = Modesty::new(begun);
        let judge = |(second, census): (u64, &&[(u64, u64)])| {
            let costs = (0..).zip(*census).map(|(at, (user, cost))| ([*user, 0, at, 0], *cost));
            modesty.judge(costs, begun + Duration::from_secs(second))
        };
        (0..).zip(censuses).map(judge).collect()
    }

    #[test]
    fn a_client_is_modest_beside_the_average() {
        assert_eq!(verdicts(&[&[], &[(7, 1)], &[(7, 40), (7, 99)]]), [false; 3]);
        assert_eq!(verdicts(&[&[(7, 9), (7, 99)]]), [true]);
        assert_eq!(verdicts(&[&[&[(7, 9); 99][..], &[(8, 9)]].concat()]), [true]);
    }

    #[test]
    fn a_client_that_begins_late_or_is_held_up_does_not_stay_modest() {
        let (uneven, even) = (&[(7, 99), (7, 1)], &[(7, 99), (7, 99)]);
        assert_eq!(verdicts(&[uneven, even, uneven, uneven]), [true, false, false, false]);
    }

    #[test]
    fn a_modest_client_is_expected_back_for_some_seconds() {
        let mut censuses = [&[(7, 99)][..]; 9];
        censuses[0] = &[(7, 99), (7, 1)];
        assert_eq!(verdicts(&censuses)[7..], [true, false]);
    }
}
