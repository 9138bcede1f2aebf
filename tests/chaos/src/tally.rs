//! What each kind of fault costs the clients: the longest time without an acknowledged write, and failed requests.
//!
//! A fault is charged with everything from its beginning to the beginning of the next one, so its recovery counts.
//!
//! A client sends nothing while it waits. So a failed request also counts for those that were due meanwhile; otherwise a
//! member that hangs would seem to fail fewer requests than one that refuses at once.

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
    /// The requests that were really sent, and the failed ones among them.
    sent: (u64, u64),
    /// The mean time between two operations of a client.
    interval: Nanos,
}

impl Tally {
    /// The time before the first fault has the row `none`.
    pub(crate) fn new(interval: Nanos) -> Self {
        let mut tally = Self {
            rows: BTreeMap::new(),
            current: String::new(),
            last_write: 0,
            writes: 0,
            sent: (0, 0),
            interval,
        };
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
    pub(crate) fn record(&mut self, begun: Nanos, now: Nanos, ending: Ending, wrote: bool) {
        let failed = u64::from(ending != Ending::Ok);
        let skipped = failed * (now.saturating_sub(begun) / self.interval);
        self.sent = (self.sent.0 + 1, self.sent.1 + failed);
        if let Some(row) = self.rows.get_mut(&self.current) {
            row.requests += 1 + skipped;
            row.failed += failed + skipped;
        }
        if wrote {
            self.close_gap(now);
            self.last_write = now;
            self.writes += 1;
        }
    }

    /// The number of requests, of failed ones, and of acknowledged writes.
    pub(crate) fn totals(&self) -> (u64, u64, u64) {
        (self.sent.0, self.sent.1, self.writes)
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
        let mut tally = Tally::new(1000);
        tally.record(0, 10, Ending::Ok, true);
        tally.charge(12, "kill");
        tally.record(0, 50, Ending::Ok, false);
        tally.record(0, 60, Ending::Unknown, false);
        tally.stop(100);
        tally.record(0, 500, Ending::Ok, true);
        let rows = tally.rows();
        let figures = |row: &FaultRow| (row.longest_gap.as_nanos(), row.requests, row.failed);
        assert_eq!((figures(&rows[0]), figures(&rows[1])), ((90, 2, 1), (10, 1, 0)));
    }

    #[test]
    fn hanging_fails_as_many_requests_as_refusing() {
        let (mut hanging, mut refusing) = (Tally::new(10), Tally::new(10));
        hanging.record(0, 99, Ending::Unknown, false);
        (0..10).for_each(|at| refusing.record(10 * at, 10 * at + 1, Ending::Failed, false));
        assert_eq!((hanging.rows()[0].failed, refusing.rows()[0].failed), (10, 10));
        assert_eq!(hanging.totals(), (1, 1, 0));
    }
}
