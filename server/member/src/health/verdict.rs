//! Decides whether clients should leave this member. A pure function of the signs and the time.
//!
//! A member refuses requests only if the other voters are a quorum without it, and are clearly better off. If all disks
//! stall together, or there is no other member, a client gains nothing by leaving, and loses a request that would have
//! succeeded a moment later.

use std::time::Duration;

use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer::HealthReport;
use kvd_storage::space::Level;
use tokio::time::Instant;

use super::{Condition, DiskHealth, Sickness};
use crate::limits::{HEALTHY_AFTER, HEALTHY_AFTER_MAX, RELAPSE_WITHIN};

/// A member is better off if its disk keeps it waiting at most this fraction of the time.
const BETTER: u32 = 4;

/// Without a better member, health checks fail after this many times the limit of a stall.
const ALONE: u32 = 6;

/// A member's measurements of its own health.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signs {
    pub(crate) disk: DiskHealth,
    /// A fault of the network.
    pub(crate) link: Option<Sickness>,
    /// Whether it hears from a leader.
    pub(crate) has_leader: bool,
    /// How long the log has lacked a committed entry. Applying does not count, because load delays it on all members.
    pub(crate) behind: Duration,
    /// The wait from which a disk counts as stalled.
    pub(crate) stall_limit: Duration,
}

impl Signs {
    /// The fault of the disk or of the network. A stalled disk comes first, because it makes calls fail too.
    pub(crate) fn fault(&self) -> Option<Sickness> {
        self.disk_fault().or(self.link)
    }

    fn disk_fault(&self) -> Option<Sickness> {
        let (disk, limit) = (self.disk, self.stall_limit);
        if disk.space == Level::Critical {
            Some(Sickness::DiskFull)
        } else if disk.stalled >= limit && !active(Mutant::StallUnnoticed) {
            Some(Sickness::DiskStalled)
        } else if self.behind >= 2 * limit && (limit / BETTER..limit).contains(&disk.longest) {
            Some(Sickness::DiskSlow)
        } else {
            None
        }
    }

    /// Whether a member that sent this report could serve this member's clients.
    pub(crate) fn is_better(&self, report: &HealthReport) -> bool {
        let disk = DiskHealth::from(report);
        let wait_max = match self.disk_fault() {
            Some(Sickness::DiskFull) => self.stall_limit,
            Some(Sickness::DiskSlow) => self.disk.longest / BETTER,
            _ => self.stall_limit.max(self.disk.longest) / BETTER,
        };
        let is_quick = disk.longest <= wait_max && disk.stalled < self.stall_limit;
        !report.sick && disk.space > Level::Critical && is_quick
    }

    /// Whether a sick member would still keep its clients waiting. The limits are lower than those for falling sick, so
    /// that a member near them does not come and go.
    fn is_recovering(&self) -> bool {
        !self.has_leader || self.disk.stalled.max(self.behind) >= self.stall_limit / 2
    }
}

/// The member's condition, and as much of its past as prevents flapping.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) condition: Condition,
    /// When the member last had a reason to refuse requests.
    sick_at: Option<Instant>,
    /// How long it must have none before it serves again.
    hold: Duration,
}

impl Verdict {
    /// The next verdict. `others_serve` says whether the better members are a quorum.
    pub(crate) fn next(self, signs: &Signs, others_serve: bool, now: Instant) -> Self {
        let others_serve = others_serve || active(Mutant::SickWithoutBetter);
        let before = self.condition.sickness();
        let since_sick = self.sick_at.map_or(Duration::MAX, |at| now - at);
        let lingers = before.filter(|_| signs.is_recovering());
        // A member that is cut off cannot ask the leader for its health. That leader has a quorum without it.
        let is_dispensable = others_serve || signs.link == Some(Sickness::CutOff);
        if let Some(cause) = signs.fault().or(lingers).filter(|_| is_dispensable) {
            let hold = match before {
                Some(_) => self.hold,
                None if since_sick < RELAPSE_WITHIN => HEALTHY_AFTER_MAX.min(2 * self.hold),
                None => HEALTHY_AFTER,
            };
            return Self { condition: Condition::Sick(cause), sick_at: Some(now), hold };
        }
        if before.is_some() && since_sick < self.hold {
            return self;
        }
        let is_unready = match self.condition {
            Condition::Healthy => signs.disk.stalled >= ALONE * signs.stall_limit,
            Condition::Unready(_) => signs.disk.longest >= signs.stall_limit,
            Condition::Sick(_) => signs.disk.stalled >= signs.stall_limit,
        };
        let unready = is_unready.then_some(Condition::Unready(Sickness::DiskStalled));
        Self { condition: unready.unwrap_or(Condition::Healthy), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Healthy, Sick, Unready};
    use super::Sickness::{CutOff, DiskFull, DiskSlow, DiskStalled, Unreachable};
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn waits(stalled_ms: u32, longest_ms: u32) -> Signs {
        let (stalled, longest) = (stalled_ms * MS, longest_ms * MS);
        let disk = DiskHealth { stalled, longest, sync: None, space: Level::Plenty };
        Signs { disk, link: None, has_leader: true, behind: Duration::ZERO, stall_limit: 500 * MS }
    }

    fn stalled(ms: u32) -> Signs {
        waits(ms, ms)
    }

    fn with_space(space: Level) -> Signs {
        Signs { disk: DiskHealth { space, ..stalled(0).disk }, ..stalled(0) }
    }

    fn behind(ms: u32, signs: Signs) -> Signs {
        Signs { behind: ms * MS, ..signs }
    }

    /// Each step has its time in milliseconds, the signs, whether the others serve, and the expected condition.
    #[track_caller]
    fn check(steps: &[(u32, Signs, bool, Condition)]) {
        let (start, mut verdict) = (Instant::now(), Verdict::default());
        for (at, signs, others_serve, expected) in steps {
            verdict = verdict.next(signs, *others_serve, start + *at * MS);
            assert_eq!(verdict.condition, *expected, "at {at} ms: {signs:?}");
        }
    }

    #[test]
    fn a_member_refuses_only_if_others_can_serve() {
        for (signs, with_others, alone) in [
            (stalled(499), Healthy, Healthy),
            (stalled(500), Sick(DiskStalled), Healthy),
            (stalled(3000), Sick(DiskStalled), Unready(DiskStalled)),
            (waits(0, 5000), Healthy, Healthy),
            (with_space(Level::Low), Healthy, Healthy),
            (with_space(Level::Critical), Sick(DiskFull), Healthy),
            (waits(100, 300), Healthy, Healthy),
            (behind(1000, waits(100, 300)), Sick(DiskSlow), Healthy),
            (behind(9000, waits(1, 20)), Healthy, Healthy),
            (Signs { link: Some(CutOff), ..stalled(0) }, Sick(CutOff), Sick(CutOff)),
            (Signs { link: Some(Unreachable), ..stalled(0) }, Sick(Unreachable), Healthy),
            (Signs { has_leader: false, ..stalled(0) }, Healthy, Healthy),
        ] {
            check(&[(0, signs, true, with_others)]);
            check(&[(0, signs, false, alone)]);
        }
    }

    #[test]
    fn it_returns_once_it_has_caught_up_and_later_after_a_relapse() {
        let (well, sick) = (stalled(0), Sick(DiskStalled));
        check(&[
            (0, stalled(500), true, sick),
            (1000, stalled(250), true, sick),
            (2500, Signs { has_leader: false, ..well }, true, sick),
            (3000, behind(2000, well), true, sick),
            (3999, well, true, sick),
            (4000, well, true, Healthy),
            (4100, stalled(250), true, Healthy),
            (5000, stalled(500), true, sick),
            (6999, well, true, sick),
            (7000, well, true, Healthy),
            (90_000, stalled(500), true, sick),
            (91_000, well, true, Healthy),
        ]);
    }

    #[test]
    fn it_serves_again_if_the_others_fail_too() {
        let full = with_space(Level::Critical);
        check(&[(0, full, true, Sick(DiskFull)), (1000, full, false, Healthy)]);
        check(&[
            (0, stalled(500), true, Sick(DiskStalled)),
            (500, stalled(1000), false, Sick(DiskStalled)),
            (1000, stalled(1500), false, Unready(DiskStalled)),
            (1100, waits(0, 1600), false, Unready(DiskStalled)),
            (3100, stalled(0), false, Healthy),
        ]);
    }

    #[test]
    fn a_better_member_is_clearly_better() {
        let report = |signs: Signs| HealthReport::from(signs.disk);
        let full = with_space(Level::Critical);
        for (own, other, is_better) in [
            (stalled(500), report(waits(0, 125)), true),
            (stalled(500), report(stalled(250)), false),
            (stalled(500), report(waits(0, 600)), false),
            (stalled(4000), report(waits(0, 600)), true),
            (stalled(4000), report(stalled(600)), false),
            (stalled(500), report(with_space(Level::Low)), true),
            (stalled(500), report(full), false),
            (stalled(500), HealthReport { sick: true, ..report(stalled(0)) }, false),
            (full, report(waits(0, 400)), true),
            (behind(1000, waits(0, 200)), report(waits(0, 50)), true),
            (behind(1000, waits(0, 200)), report(waits(0, 120)), false),
        ] {
            assert_eq!(own.is_better(&other), is_better, "{own:?}, {other:?}");
        }
    }
}
