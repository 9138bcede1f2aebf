//! Turns observations into incidents, and joins the incidents of several members; pure.

use std::collections::VecDeque;

use kvd_proto::insight::Incident;
use kvd_proto::insight::incident::Kind;
use kvd_proto::peer::Incidents;

/// The incidents that a member keeps, and that a survey reports.
const INCIDENTS_MAX: usize = 200;

/// Members observe once a second, so their reports of one incident may be this far apart.
const TOLERANCE_MS: u64 = 2000;

/// Something that is wrong at this moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) member: u64,
    pub(super) detail: String,
    /// For how long it has lasted, if that is known.
    pub(super) age_ms: u64,
}

impl Fault {
    pub(super) fn new(kind: Kind, member: u64, detail: &str) -> Self {
        Self { kind, member, detail: detail.to_owned(), age_ms: 0 }
    }

    fn is(&self, incident: &Incident) -> bool {
        (incident.kind(), &incident.members[..], &incident.detail)
            == (self.kind, &[self.member], &self.detail)
    }
}

/// The incidents of one member, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Record {
    incidents: VecDeque<Incident>,
}

impl Record {
    /// Continues the record of an earlier process, which either has noted its end or has crashed.
    pub(super) fn resume(earlier: Incidents, member: u64, now_ms: u64) -> Self {
        let mut record = Self { incidents: earlier.incidents.into() };
        let mut has_noted_end = false;
        for incident in record.incidents.iter_mut().filter(|it| it.is_ongoing) {
            incident.is_ongoing = false;
            if incident.kind() == Kind::Down {
                (incident.ended_ms, has_noted_end) = (now_ms.max(incident.begun_ms), true);
            }
        }
        if !has_noted_end {
            record.add(Fault::new(Kind::Crash, member, ""), now_ms, false);
        }
        record
    }

    /// Begins the faults that are new, and ends the incidents that are not among them. Returns whether any began or ended.
    pub(super) fn observe(&mut self, mut faults: Vec<Fault>, now_ms: u64) -> bool {
        let mut has_changed = false;
        let mut last_end_ms = 0;
        for incident in self.incidents.iter_mut().filter(|it| it.is_ongoing) {
            incident.ended_ms = now_ms.max(incident.begun_ms);
            match faults.iter().position(|fault| fault.is(incident)) {
                Some(at) => drop(faults.swap_remove(at)),
                None => (incident.is_ongoing, has_changed) = (false, true),
            }
            if !incident.is_ongoing && is_shared(incident) {
                last_end_ms = now_ms;
            }
        }
        has_changed |= !faults.is_empty();
        for fault in faults {
            // The election after the return of a quorum is not as old as the time without a leader.
            let age_ms = fault.age_ms.min(now_ms - last_end_ms);
            self.add(Fault { age_ms, ..fault }, now_ms, true);
        }
        has_changed
    }

    /// Notes something that is over already.
    pub(super) fn happened(&mut self, fault: Fault, now_ms: u64) {
        self.add(fault, now_ms, false);
    }

    fn add(&mut self, fault: Fault, now_ms: u64, is_ongoing: bool) {
        if self.incidents.len() >= INCIDENTS_MAX {
            let oldest_ended = self.incidents.iter().position(|it| !it.is_ongoing);
            self.incidents.remove(oldest_ended.unwrap_or(0));
        }
        self.incidents.push_back(Incident {
            kind: fault.kind.into(),
            members: vec![fault.member],
            detail: fault.detail,
            begun_ms: now_ms.saturating_sub(fault.age_ms),
            ended_ms: now_ms,
            is_ongoing,
        });
    }

    /// Whether a copy from this time would understate an ongoing incident by more than a tenth.
    pub(super) fn has_outgrown(&self, copied_ms: u64) -> bool {
        let mut ongoing = self.incidents.iter().filter(|it| it.is_ongoing);
        ongoing.any(|it| it.ended_ms.saturating_sub(copied_ms) > (it.ended_ms - it.begun_ms) / 10)
    }

    pub(super) fn message(&self, now_ms: u64) -> Incidents {
        Incidents { now_ms, incidents: self.incidents.iter().cloned().collect() }
    }
}

/// Whether the incidents of several members at one time are one incident.
fn is_shared(incident: &Incident) -> bool {
    matches!(incident.kind(), Kind::NoLeader | Kind::NoQuorum)
}

/// The incidents of all members, each once, the newest first. Each record comes with the time at which it arrived.
pub(crate) fn merge(records: impl IntoIterator<Item = (u64, Incidents)>) -> Vec<Incident> {
    let mut all = Vec::new();
    for (arrived_ms, Incidents { now_ms, incidents }) in records {
        let shifted = |time_ms: u64| time_ms.saturating_add(arrived_ms).saturating_sub(now_ms);
        all.extend(incidents.into_iter().map(|it| Incident {
            begun_ms: shifted(it.begun_ms),
            ended_ms: shifted(it.ended_ms),
            ..it
        }));
    }
    all.sort_by_key(|incident| incident.begun_ms);
    let mut merged: Vec<Incident> = Vec::new();
    for new in all {
        // Only a member itself reports these, so two reports are two incidents.
        let is_single = matches!(new.kind(), Kind::Down | Kind::Crash);
        let is_same = |old: &&mut Incident| {
            (old.kind, &old.detail) == (new.kind, &new.detail)
                && (is_shared(old) || old.members == new.members)
                && new.begun_ms <= old.ended_ms.saturating_add(TOLERANCE_MS)
        };
        match merged.iter_mut().rev().find(is_same).filter(|_| !is_single) {
            Some(old) => {
                old.ended_ms = old.ended_ms.max(new.ended_ms);
                old.is_ongoing |= new.is_ongoing;
                old.members.extend(new.members);
                old.members.sort_unstable();
                old.members.dedup();
            }
            None => merged.push(new),
        }
    }
    // The member's own account of a stop says more than that it was unreachable meanwhile.
    let is_explained = |silence: &Incident| {
        let near = |one: u64, other: u64| one.abs_diff(other) <= 2 * TOLERANCE_MS;
        silence.kind() == Kind::Unreachable
            && merged.iter().any(|stop| {
                matches!(stop.kind(), Kind::Down | Kind::Pause)
                    && stop.members == silence.members
                    && near(stop.begun_ms, silence.begun_ms)
                    && near(stop.ended_ms, silence.ended_ms)
            })
    };
    merged.iter().rev().filter(|it| !is_explained(it)).take(INCIDENTS_MAX).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(incidents: &[Incident]) -> Vec<(Kind, u64, u64, bool)> {
        incidents.iter().map(|it| (it.kind(), it.begun_ms, it.ended_ms, it.is_ongoing)).collect()
    }

    fn aged(kind: Kind, member: u64, age_ms: u64) -> Fault {
        Fault { age_ms, ..Fault::new(kind, member, "") }
    }

    #[test]
    fn an_outage_lasts_from_the_last_leader_and_outlives_a_crash() {
        let mut record = Record::default();
        assert!(record.observe(vec![aged(Kind::NoQuorum, 1, 1500)], 10_000));
        assert!(!record.observe(vec![aged(Kind::NoQuorum, 1, 41_500)], 50_000));
        assert!(record.has_outgrown(40_000) && !record.has_outgrown(49_000));
        assert!(record.observe(vec![aged(Kind::NoLeader, 1, 42_500)], 51_000));
        let resumed = Record::resume(record.message(51_000), 1, 90_000).message(0);
        let expected = [
            (Kind::NoQuorum, 8500, 51_000, false),
            (Kind::NoLeader, 51_000, 51_000, false),
            (Kind::Crash, 90_000, 90_000, false),
        ];
        assert_eq!(spans(&resumed.incidents), expected);
    }

    #[test]
    fn a_stop_lasts_until_the_next_start() {
        let mut record = Record::default();
        record.observe(vec![aged(Kind::Down, 1, 0)], 5000);
        let resumed = Record::resume(record.message(5000), 1, 9000).message(0);
        assert_eq!(spans(&resumed.incidents), [(Kind::Down, 5000, 9000, false)]);
    }

    #[test]
    fn many_repairs_do_not_displace_an_ongoing_incident() {
        let mut record = Record::default();
        record.observe(vec![aged(Kind::Alarm, 1, 0)], 1);
        (2..1000).for_each(|now_ms| record.happened(aged(Kind::Repair, 1, 0), now_ms));
        let kept = record.message(0).incidents;
        assert_eq!((kept.len(), kept[0].kind()), (INCIDENTS_MAX, Kind::Alarm));
    }

    #[test]
    fn members_with_different_clocks_report_one_outage() {
        let report = |member: u64, clock_ms: u64| {
            let mut record = Record::default();
            let faults = vec![aged(Kind::NoQuorum, member, 0), aged(Kind::Unreachable, 3, 0)];
            record.observe(faults, clock_ms - 20_000 + 500 * member);
            record.observe(Vec::new(), clock_ms - 10_000);
            (100_000, record.message(clock_ms))
        };
        let merged = merge([report(1, 100_000), report(2, 7_000_000)]);
        let members = Vec::from_iter(merged.iter().map(|it| it.members.clone()));
        assert_eq!(members, [vec![3], vec![1, 2]]);
        assert_eq!(spans(&merged)[1], (Kind::NoQuorum, 80_500, 90_000, false));
    }
}
