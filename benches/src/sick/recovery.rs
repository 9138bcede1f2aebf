//! The course of a fault, computed from the writes before and during it.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::quantiles::Quantiles;
use crate::steady::{Write, quantiles};

/// Writes have recovered if their p99 is at most so many times the quiet one.
const RECOVERED_FACTOR: u64 = 2;

/// A recovery counts only if the fault lasts at least so much longer, because a few fast writes prove nothing.
const RECOVERED_MICROS_MIN: u64 = 1_000_000;

/// How the writes fared.
#[derive(Serialize)]
pub(super) struct Recovery {
    /// The waits of the writes that ended before the fault. It may have delayed those that were in flight.
    pub(super) quiet: Quantiles,
    /// The waits of the writes that were due during the fault.
    pub(super) sick: Quantiles,
    /// The longest time during the fault in which no write was acknowledged.
    pub(super) gap_max_seconds: f64,
    /// The earliest time in the fault from which the remaining writes have recovered. A failed write counts as slow.
    pub(super) recovered_seconds: Option<f64>,
}

impl Recovery {
    /// The writes are in the order in which they were due. The fault's times count from the opening of the window.
    pub(super) fn of(writes: &[Write], fault: Range<Duration>) -> Result<Self> {
        let fault = u64::try_from(fault.start.as_micros())?..u64::try_from(fault.end.as_micros())?;
        let due_before = |micros| writes.partition_point(|write| write.due_micros < micros);
        let (first, end) = (due_before(fault.start), due_before(fault.end));
        let mut ended = writes[..first].to_vec();
        ended.retain(|write| write.due_micros + write.wait_micros <= fault.start);
        ensure!(!ended.is_empty() && first < end, "there is no write before or during the fault");
        let quiet = quantiles(&ended, |write| write.wait_micros)?;
        let limit_micros = RECOVERED_FACTOR * quiet.p99_micros;
        let seconds = |micros: u64| micros as f64 / 1e6;
        Ok(Self {
            quiet,
            sick: quantiles(&writes[first..end], |write| write.wait_micros)?,
            gap_max_seconds: seconds(longest_gap(writes, &fault)),
            recovered_seconds: recovered(&writes[first..end], limit_micros)
                .filter(|due| due + RECOVERED_MICROS_MIN <= fault.end)
                .map(|due| seconds(due - fault.start)),
        })
    }
}

fn longest_gap(writes: &[Write], fault: &Range<u64>) -> u64 {
    let acknowledged = writes.iter().filter(|write| !write.failed);
    let moments = acknowledged.map(|write| write.due_micros + write.wait_micros);
    let mut moments: Vec<u64> = moments.filter(|moment| fault.contains(moment)).collect();
    moments.extend([fault.start, fault.end]);
    moments.sort_unstable();
    moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
}

/// When the first fast write was due from which at most one write in a hundred is slow.
fn recovered(writes: &[Write], limit_micros: u64) -> Option<u64> {
    let (mut slow, mut earliest) = (0, None);
    for (later, write) in writes.iter().rev().enumerate() {
        if write.failed || write.wait_micros > limit_micros {
            slow += 1;
        } else if 100 * slow <= later + 1 {
            earliest = Some(write.due_micros);
        }
    }
    earliest
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 100 writes a second with a fault from 1 s to 11 s. `fare` gives the wait in milliseconds of the write that is
    /// due at a millisecond, or `None` if it fails at once. Returns the gap and the recovery in milliseconds.
    fn course(fare: fn(u64) -> Option<u64>) -> (f64, Option<f64>) {
        let write = |due: u64| Write {
            due_micros: due * 1000,
            delay_micros: 0,
            wait_micros: fare(due).unwrap_or(0) * 1000,
            failed: fare(due).is_none(),
        };
        let writes: Vec<Write> = (0..12_000).step_by(10).map(write).collect();
        let fault = Duration::from_secs(1)..Duration::from_secs(11);
        let recovery = Recovery::of(&writes, fault).unwrap();
        let millis = |seconds: f64| (seconds * 1e3).round();
        (millis(recovery.gap_max_seconds), recovery.recovered_seconds.map(millis))
    }

    #[test]
    fn a_fault_without_an_effect_needs_no_recovery() {
        assert_eq!(course(|_| Some(5)), (10.0, Some(0.0)));
        assert_eq!(course(|due| Some(if due == 9000 { 15 } else { 5 })), (20.0, Some(0.0)));
    }

    #[test]
    fn waiting_and_failing_both_make_a_gap() {
        let waits = |due| Some(if (1000..3000).contains(&due) { 3020 - due } else { 5 });
        assert_eq!(course(waits), (2005.0, Some(2000.0)));
        let fails = |due| (!(1000..3000).contains(&due)).then_some(5);
        assert_eq!(course(fails), (2005.0, Some(2000.0)));
    }

    #[test]
    fn slow_writes_make_no_gap_but_do_not_recover() {
        assert_eq!(course(|due| Some(if due < 1000 { 5 } else { 11 })), (11.0, None));
    }

    #[test]
    fn writes_that_the_fault_catches_in_flight_are_not_quiet() {
        assert_eq!(course(|due| Some(if due < 950 { 5 } else { 3000 })), (2950.0, None));
    }

    #[test]
    fn a_relapse_or_the_end_of_the_fault_is_no_recovery() {
        let relapses = |due| (!(7000..8000).contains(&due)).then_some(5);
        assert_eq!(course(relapses), (1010.0, Some(7000.0)));
        assert_eq!(course(|due| (!(1000..10_500).contains(&due)).then_some(5)), (9505.0, None));
    }
}
