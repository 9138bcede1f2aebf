//! Compacts history automatically while this member leads. The flags choose how much history stays: that of a period,
//! or a number of revisions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvd_config::AutoCompaction;
use kvd_core::command::{Command, Compact};
use kvd_core::ids::Revision;
use kvd_core::outcome::Rejection;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::error::RequestError;
use crate::request::Writer;

/// How often history is compacted if a number of revisions is kept; etcd's.
const REVISIONS_EVERY: Duration = Duration::from_secs(300);

/// The longest pause between two compactions if the period is longer than this; etcd's.
const PERIOD_MAX: Duration = Duration::from_secs(3600);

/// Samples of the revision between two compactions; etcd's.
const SAMPLES: u32 = 10;

/// Decides when to compact, and up to which revision.
#[derive(Debug)]
struct Schedule {
    keep: AutoCompaction,
    /// The store's revision at each sample, as far back as the period reaches.
    seen: VecDeque<Revision>,
    /// When the next compaction is due at the earliest.
    due_at: Instant,
    /// The revision of the last compaction.
    last: Revision,
}

impl Schedule {
    fn new(keep: AutoCompaction, now: Instant) -> Self {
        let first = match keep {
            AutoCompaction::Periodic(period) => period,
            AutoCompaction::Revisions(_) => REVISIONS_EVERY,
        };
        Self { keep, seen: VecDeque::new(), due_at: now + first, last: Revision(0) }
    }

    /// Time between two samples.
    fn look_every(&self) -> Duration {
        match self.keep {
            AutoCompaction::Periodic(period) => period.min(PERIOD_MAX) / SAMPLES,
            AutoCompaction::Revisions(_) => REVISIONS_EVERY,
        }
    }

    /// Samples the current revision. If a compaction is due, returns the revision to compact to.
    fn look(&mut self, now: Instant, revision: Revision) -> Option<Revision> {
        let target = match self.keep {
            AutoCompaction::Revisions(kept) => Revision(revision.0.saturating_sub(kept)),
            AutoCompaction::Periodic(period) => {
                let looks = period.as_nanos().div_ceil(self.look_every().as_nanos().max(1));
                self.seen.push_back(revision);
                while self.seen.len() as u128 > looks + 1 {
                    self.seen.pop_front();
                }
                *self.seen.front()?
            }
        };
        (now >= self.due_at && target > self.last && target > Revision(0)).then_some(target)
    }

    /// Notes that history was compacted to this revision.
    fn done(&mut self, now: Instant, target: Revision) {
        self.last = target;
        self.due_at = now
            + match self.keep {
                AutoCompaction::Periodic(period) => period.min(PERIOD_MAX),
                AutoCompaction::Revisions(_) => Duration::ZERO,
            };
    }
}

/// Every member takes samples, so that a new leader need not start over.
pub(super) async fn compact(cluster: Cluster, writer: Arc<Writer>, keep: AutoCompaction) {
    let mut schedule = Schedule::new(keep, Instant::now());
    loop {
        let due = schedule.look(Instant::now(), cluster.view().revision());
        if let Some(target) = due.filter(|_| cluster.leads()) {
            match writer.write_own(Command::Compact(Compact { revision: target.0 })).await {
                Ok(()) => {
                    tracing::info!(revision = %target, "history was compacted automatically");
                    schedule.done(Instant::now(), target);
                }
                Err(RequestError::Rejected(Rejection::Compacted)) => {
                    schedule.done(Instant::now(), target)
                }
                Err(error) => {
                    tracing::warn!(revision = %target, %error, "history was not compacted; the member will try again");
                }
            }
        }
        tokio::time::sleep(schedule.look_every()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a schedule for this many minutes, with one new revision a minute. Returns the minute and the revision of
    /// each compaction.
    fn run(keep: AutoCompaction, minutes: u64) -> Vec<(u64, i64)> {
        let begin = Instant::now();
        let mut schedule = Schedule::new(keep, begin);
        let (mut now, mut compactions) = (begin, Vec::new());
        while now <= begin + Duration::from_secs(60 * minutes) {
            let minute = (now - begin).as_secs() / 60;
            let revision = Revision(i64::try_from(minute).unwrap() + 1);
            if let Some(target) = schedule.look(now, revision) {
                compactions.push((minute, target.0));
                schedule.done(now, target);
            }
            now += schedule.look_every();
        }
        compactions
    }

    #[test]
    fn history_of_a_time_is_kept() {
        let hours = |hours: u64| AutoCompaction::Periodic(Duration::from_secs(3600 * hours));
        assert_eq!(run(hours(1), 190), [(60, 1), (120, 61), (180, 121)]);
        // A longer period is compacted every hour, once it has passed.
        assert_eq!(run(hours(3), 310), [(180, 1), (240, 61), (300, 121)]);
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        assert_eq!(run(AutoCompaction::Revisions(10), 21), [(10, 1), (15, 6), (20, 11)]);
    }

    #[test]
    fn a_store_that_stands_still_is_compacted_once() {
        let begin = Instant::now();
        let mut schedule = Schedule::new(AutoCompaction::Revisions(1), begin);
        let later = begin + REVISIONS_EVERY;
        assert_eq!(schedule.look(begin, Revision(9)), None, "it has just begun");
        assert_eq!(schedule.look(later, Revision(9)), Some(Revision(8)));
        schedule.done(later, Revision(8));
        assert_eq!(schedule.look(later + REVISIONS_EVERY, Revision(9)), None);
    }
}
