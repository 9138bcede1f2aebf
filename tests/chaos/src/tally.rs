//! What each kind of fault costs the clients: the longest time without an acknowledged write, and failed requests.
//!
//! A fault is charged with everything from its beginning to the beginning of the next one, so its recovery counts.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_check::Nanos;

use crate::report::{Ending, FaultRow};

/// The rows of all faults so far.
#[derive(Debug)]
pub(crate) struct Tally {
    rows: BTreeMap<String, FaultRow>,
    current: String,
    last_write: Nanos,
    writes: u64,
}

impl Tally {
    /// The time before the first fault has the row `none`.
    pub(crate) fn new() -> Self {
        let mut tally =
            Self { rows: BTreeMap::new(), current: String::new(), last_write: 0, writes: 0 };
        tally.charge(0, "none");
        tally
    }

    /// From now on, this fault is charged.
    pub(crate) fn charge(&mut self, now: Nanos, fault: &str) {
        self.close_gap(now);
        fault.clone_into(&mut self.current);
        let new = FaultRow { fault: fault.to_owned(), ..FaultRow::default() };
        self.rows.entry(fault.to_owned()).or_insert(new).times += 1;
    }

    /// A request has ended.
    pub(crate) fn record(&mut self, now: Nanos, ending: Ending, wrote: bool) {
        if let Some(row) = self.rows.get_mut(&self.current) {
            row.requests += 1;
            row.failed += u64::from(ending != Ending::Ok);
        }
        if wrote {
            self.close_gap(now);
            self.last_write = now;
            self.writes += 1;
        }
    }

    /// The number of requests, of failed ones, and of acknowledged writes.
    pub(crate) fn totals(&self) -> (u64, u64, u64) {
        let sum = |of: fn(&FaultRow) -> u64| self.rows.values().map(of).sum();
        (sum(|row| row.requests), sum(|row| row.failed), self.writes)
    }

    /// The clients stop now, so nothing is charged any more.
    pub(crate) fn stop(&mut self, now: Nanos) {
        self.close_gap(now);
        self.current.clear();
    }

    /// One row for each fault.
    pub(crate) fn rows(&self) -> Vec<FaultRow> {
        self.rows.values().cloned().collect()
    }

    fn close_gap(&mut self, now: Nanos) {
        if let Some(row) = self.rows.get_mut(&self.current) {
            let gap = Duration::from_nanos(now.saturating_sub(self.last_write));
            row.longest_gap = row.longest_gap.max(gap);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_that_never_ends_counts_and_reads_do_not_end_one() {
        let mut tally = Tally::new();
        tally.record(10, Ending::Ok, true);
        tally.charge(12, "kill");
        tally.record(50, Ending::Ok, false);
        tally.record(60, Ending::Unknown, false);
        tally.stop(100);
        tally.record(500, Ending::Ok, true);
        let rows = tally.rows();
        let figures = |row: &FaultRow| (row.longest_gap.as_nanos(), row.requests, row.failed);
        assert_eq!((figures(&rows[0]), figures(&rows[1])), ((90, 2, 1), (10, 1, 0)));
    }
}
