//! The handovers and the sick members that this member knows of, and its own probation.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::ids::{MemberId, Term};
use tokio::time::Instant;

use super::Reason;

/// The longest probation. After this time without a relapse, the next one is short again.
const PROBATION_MAX: Duration = Duration::from_secs(3600);

/// A leader has handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The former leader.
    pub from: MemberId,
    /// The term in which it led.
    pub term: Term,
    /// Why it left.
    pub reason: Reason,
    /// When.
    pub at: Instant,
}

/// The figures about leadership, for the metrics.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The handovers of all leaders since this process started.
    pub counts: BTreeMap<Reason, u64>,
    /// The last of them.
    pub last: Option<Handover>,
    /// The members that have been worse off than another voter for some time.
    pub sick: BTreeMap<MemberId, Reason>,
}

impl Record {
    /// Notes a handover, and returns whether it is news: a member repeats its last one in every report.
    pub(super) fn note(&mut self, handover: Handover) -> bool {
        let is_new = self.last.is_none_or(|it| (it.term, it.from) < (handover.term, handover.from));
        if is_new {
            *self.counts.entry(handover.reason).or_default() += 1;
            self.last = Some(handover);
        }
        is_new
    }
}

/// The time in which a formerly sick leader is the last choice. A disk may be slow only under a leader's load; without
/// a probation, leadership would then go round for ever.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Probation {
    /// The length and the end of the last one.
    last: Option<(Duration, Instant)>,
}

impl Probation {
    /// Begins a probation of this length, or of twice the last one after a relapse.
    pub(super) fn begin(&mut self, now: Instant, first: Duration) {
        let relapse = self.last.filter(|(_, end)| now < *end + PROBATION_MAX);
        let length = relapse.map_or(first, |(before, _)| PROBATION_MAX.min(2 * before));
        self.last = Some((length, now + length));
    }

    pub(super) fn lasts(&self, now: Instant) -> bool {
        self.last.is_some_and(|(_, end)| now < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relapse_doubles_the_probation_until_it_is_forgotten() {
        let (mut probation, mut now) = (Probation::default(), Instant::now());
        let first = Duration::from_secs(10);
        assert!(!probation.lasts(now));
        for (pause, times) in [(first, 1), (first, 2), (first, 4), (PROBATION_MAX, 1)] {
            now += pause;
            probation.begin(now, first);
            now += times * first;
            assert!(probation.lasts(now - Duration::from_millis(1)) && !probation.lasts(now));
        }
    }
}
