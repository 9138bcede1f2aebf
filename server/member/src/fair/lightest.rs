//! Tells whether a steady client asks for much less than the others. Does no I/O.
//!
//! Among many equal clients, one has always just begun, and keys of a rare kind come and go. So a flow counts only after
//! some periods with requests, and with the higher cost of the last two.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Flow;

/// A flow is light if the usual one has this many times its cost.
const LIGHT_FACTOR: f64 = 8.0;

/// Costs are compared for such periods.
const PERIOD: Duration = Duration::from_millis(200);

/// The periods with requests after which a flow is steady.
const STEADY_PERIODS: u32 = 3;

/// The time without a request after which a flow is forgotten.
const REMEMBERED: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub(super) struct Lightest {
    flows: BTreeMap<Flow, Costs>,
    begun: Instant,
    /// The sum of the flows' costs in this period, and that of their squares.
    sums: (f64, f64),
    /// The usual cost in the last period, and the lightest steady flow's cost.
    usual: f64,
    lightest: Option<u64>,
}

#[derive(Debug)]
struct Costs {
    this: u64,
    /// Of the last two periods with requests.
    past: [u64; 2],
    periods: u32,
    seen: Instant,
}

impl Lightest {
    pub(super) fn new(now: Instant) -> Self {
        Self { flows: BTreeMap::new(), begun: now, sums: (0.0, 0.0), usual: 0.0, lightest: None }
    }

    /// Counts a request that was served.
    pub(super) fn count(&mut self, flow: Flow, cost: u64, now: Instant) {
        self.advance(now);
        let costs = self.flows.entry(flow).or_insert(Costs {
            this: 0,
            past: [0; 2],
            periods: 0,
            seen: now,
        });
        let (before, cost_f) = (costs.this as f64, cost as f64);
        (costs.this, costs.seen) = (costs.this.saturating_add(cost), now);
        self.sums = (self.sums.0 + cost_f, self.sums.1 + cost_f * (2.0 * before + cost_f));
    }

    /// The cost of the lightest steady flow in a period.
    pub(super) fn lightest(&mut self, now: Instant) -> Option<u64> {
        self.advance(now);
        self.lightest
    }

    /// Whether this member's lightest flow, or one of this cost elsewhere, is light beside the usual one here.
    pub(super) fn has_light(&self, elsewhere: Option<u64>) -> bool {
        let usual = self.usual.max(self.usual_so_far());
        self.lightest.into_iter().chain(elsewhere).any(|cost| LIGHT_FACTOR * cost as f64 <= usual)
    }

    /// The mean cost of a flow, weighted by that cost, so that many light flows do not hide a heavy one.
    fn usual_so_far(&self) -> f64 {
        self.sums.1 / self.sums.0.max(1.0)
    }

    fn advance(&mut self, now: Instant) {
        if now - self.begun < PERIOD {
            return;
        }
        self.flows.retain(|_, costs| now - costs.seen < REMEMBERED);
        for costs in self.flows.values_mut().filter(|costs| costs.this > 0) {
            costs.past = [std::mem::take(&mut costs.this), costs.past[0]];
            costs.periods = STEADY_PERIODS.min(costs.periods + 1);
        }
        let steady = self.flows.values().filter(|costs| costs.periods == STEADY_PERIODS);
        self.lightest = steady.map(|costs| costs.past[0].max(costs.past[1])).min();
        (self.usual, self.sums, self.begun) = (self.usual_so_far(), (0.0, 0.0), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict after periods, each with the cost of every connection.
    fn has_light(periods: &[&[u64]], elsewhere: Option<u64>) -> bool {
        let mut now = Instant::now();
        let mut lightest = Lightest::new(now);
        for costs in periods {
            let flows = (0..).zip(*costs).filter(|(_, cost)| **cost > 0);
            flows.for_each(|(at, cost)| lightest.count(Flow([0, at, 0]), *cost, now));
            now += PERIOD;
        }
        lightest.lightest(now);
        lightest.has_light(elsewhere)
    }

    #[test]
    fn a_steady_client_is_light_beside_a_heavy_one_on_any_member() {
        assert!(has_light(&[&[9, 9, 9, 9, 999][..]; 3], None));
        assert!(!has_light(&[&[40, 99][..]; 3], Some(40)));
        assert!(has_light(&[&[99]], Some(9)));
        assert!(has_light(&[&[99, 1][..], &[99], &[99], &[99], &[99]].repeat(3), None));
    }

    #[test]
    fn a_client_that_begins_late_is_held_up_or_is_rare_is_not_light() {
        assert!(!has_light(&[&[99], &[99, 1], &[99, 99], &[99, 1]], None));
        assert!(!has_light(&[&[99, 1], &[99, 1], &[99, 0], &[99, 0, 1], &[99, 0, 0, 1]], None));
    }
}
