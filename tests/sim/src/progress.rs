//! Judges progress after every tick. A *healthy quorum* is a quorum of intact members whose links to each other work.
//!
//! - Once a healthy quorum has existed for [`limit_ms`], each of its members has acknowledged a write within that time,
//!   whatever happens to the other members. The exception is a member that cannot reach a leader which a quorum reaches.
//! - Once the faults have not changed for the same time, leadership moves at most once, and only away from a member
//!   with a fault.

use crate::net::NAMES;

/// Milliseconds after its repair for which a link still counts as impaired. turmoil never sends a lost packet again, so
/// the members must first notice that their connections are dead.
const LINK_RECOVERY_MS: u64 = 4_500;

/// Milliseconds within which a healthy quorum acknowledges writes: time to notice a fault, an election whose votes split
/// once, and the pauses of reconnecting members and of the clients. Distant members need round trips for each of these.
#[must_use]
pub fn limit_ms(election_ms: u64, round_trip_ms: u64) -> u64 {
    3 * election_ms + 1_500 + 20 * round_trip_ms
}

/// The faults in force.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// For each member, whether it runs as a voter on a disk without a fault.
    pub healthy: Vec<bool>,
    /// Pairs of members whose link has a fault, in either direction.
    pub impaired: Vec<(usize, usize)>,
    /// Number of faults so far; some are over at once.
    pub strikes: u64,
}

/// The judge. Times are in simulated milliseconds.
#[derive(Debug)]
pub struct Progress {
    limit_ms: u64,
    condition: Condition,
    /// When the condition last changed, or will have changed when all repaired links have recovered.
    changed_ms: u64,
    /// For each member, when it last was not healthy.
    unhealthy_ms: Vec<u64>,
    /// For each pair of members, the time from which their link works.
    works_from_ms: Vec<Vec<u64>>,
    /// For each member, until when it need not serve: it cannot reach a leader which a quorum reaches.
    excused_ms: Vec<u64>,
    leader: Option<usize>,
    /// Whether leadership has used its one move in this condition.
    has_moved: bool,
    /// The longest time without an acknowledged write at a member of a healthy quorum.
    pub longest_ms: u64,
    /// Whether a healthy quorum existed beside a fault for longer than the limit; only then the run proves progress.
    pub has_outlasted: bool,
}

impl Progress {
    /// A judge of this many members, from this moment on.
    #[must_use]
    pub fn new(members: usize, limit_ms: u64, now_ms: u64) -> Self {
        Self {
            limit_ms,
            condition: Condition::default(),
            changed_ms: now_ms,
            unhealthy_ms: vec![now_ms; members],
            works_from_ms: vec![vec![0; members]; members],
            excused_ms: vec![0; members],
            leader: None,
            has_moved: false,
            longest_ms: 0,
            has_outlasted: false,
        }
    }

    /// Notes the faults in force, and judges the member that was elected last.
    ///
    /// # Errors
    /// Leadership moved without a reason.
    pub fn look(
        &mut self,
        now_ms: u64,
        condition: Condition,
        leader: Option<usize>,
    ) -> Result<(), String> {
        self.note(now_ms, condition);
        let before = std::mem::replace(&mut self.leader, leader);
        let Some((from, to)) = before.zip(leader).filter(|(from, to)| from != to) else {
            return Ok(());
        };
        let calm_ms = now_ms.saturating_sub(self.changed_ms);
        let has_quorum = self.members().any(|member| self.in_quorum_since(member) < now_ms);
        if calm_ms <= self.limit_ms || !has_quorum {
            return Ok(());
        }
        let has_moved = std::mem::replace(&mut self.has_moved, true);
        if has_moved || !self.has_fault(from, now_ms) {
            let (from, to, condition) = (NAMES[from], NAMES[to], &self.condition);
            return Err(format!(
                "leadership moved from {from} to {to}, though nothing changed for {calm_ms} ms: {condition:?}"
            ));
        }
        Ok(())
    }

    /// Judges when each member last acknowledged a write; called after [`Self::look`], while clients write.
    ///
    /// # Errors
    /// A member of a healthy quorum acknowledged none for too long.
    pub fn judge_writes(&mut self, now_ms: u64, acknowledged_ms: &[u64]) -> Result<(), String> {
        // Links often work sooner than they count. Once a quorum has served, it has evidently reached the leader.
        let mut served_ms = acknowledged_ms[self.members()].to_vec();
        served_ms.sort_unstable();
        self.excuse_parted(now_ms, served_ms[(served_ms.len() - 1) / 2]);
        for member in self.members() {
            let since_ms = self.in_quorum_since(member).max(self.excused_ms[member]);
            let is_due = now_ms.saturating_sub(since_ms) > self.limit_ms;
            self.has_outlasted |= is_due && self.members().any(|at| self.has_fault(at, now_ms));
            let waited_ms = now_ms.saturating_sub(since_ms.max(acknowledged_ms[member]));
            self.longest_ms = self.longest_ms.max(waited_ms);
            if waited_ms > self.limit_ms {
                let (name, condition) = (NAMES[member], &self.condition);
                return Err(format!(
                    "{name} is in a healthy quorum, but acknowledged no write for {waited_ms} ms: {condition:?}"
                ));
            }
        }
        Ok(())
    }

    /// Whether every excuse has ended more than the limit ago, so that [`Self::judge_writes`] has judged the recovery
    /// from the last fault.
    #[must_use]
    pub fn is_past_recovery(&self, now_ms: u64) -> bool {
        let excused_ms = self.excused_ms.iter().copied().fold(self.changed_ms, u64::max);
        now_ms > excused_ms + self.limit_ms
    }

    fn note(&mut self, now_ms: u64, condition: Condition) {
        for member in self.members().filter(|member| !condition.healthy[*member]) {
            self.unhealthy_ms[member] = now_ms;
        }
        for (one, other) in condition.impaired.iter().copied() {
            self.works_from_ms[one][other] = now_ms + LINK_RECOVERY_MS;
            self.works_from_ms[other][one] = now_ms + LINK_RECOVERY_MS;
        }
        if condition != self.condition {
            let mut before = self.condition.impaired.iter();
            let is_repaired = before.any(|link| !condition.impaired.contains(link));
            let recovery_ms = if is_repaired { LINK_RECOVERY_MS } else { 0 };
            self.changed_ms = self.changed_ms.max(now_ms + recovery_ms);
            (self.condition, self.has_moved) = (condition, false);
        }
        // A fourth member may not have joined yet, or may have left.
        if self.parted(now_ms).len() <= self.members().len() / 2 {
            self.excuse_parted(now_ms, now_ms);
        }
    }

    /// The members whose link to the leader does not count.
    fn parted(&self, now_ms: u64) -> Vec<usize> {
        let Some(leader) = self.leader else { return Vec::new() };
        self.members().filter(|member| self.works_from_ms[leader][*member] >= now_ms).collect()
    }

    /// A quorum reached the leader at `reached_ms`, so the members that are parted from it did not need to serve then.
    fn excuse_parted(&mut self, now_ms: u64, reached_ms: u64) {
        for member in self.parted(now_ms) {
            self.excused_ms[member] = self.excused_ms[member].max(reached_ms);
        }
    }

    /// The time since which the oldest healthy quorum with this member exists; not in the past if there is none.
    fn in_quorum_since(&self, member: usize) -> u64 {
        let members = self.members().len();
        let since = |quorum: u32| {
            let within = || self.members().filter(move |at| quorum & 1 << at != 0);
            let links =
                within().flat_map(|one| within().map(move |at| self.works_from_ms[one][at]));
            links.chain(within().map(|at| self.unhealthy_ms[at])).max()
        };
        let quorums =
            (0..1_u32 << members).filter(|set| set.count_ones() as usize == members / 2 + 1);
        quorums
            .filter(|quorum| quorum & 1 << member != 0)
            .filter_map(since)
            .min()
            .unwrap_or(u64::MAX)
    }

    fn has_fault(&self, member: usize, now_ms: u64) -> bool {
        !self.condition.healthy[member] || self.works_from_ms[member].iter().any(|at| *at >= now_ms)
    }

    fn members(&self) -> std::ops::Range<usize> {
        0..self.unhealthy_ms.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT_MS: u64 = 100;

    fn condition(sick: &[usize], impaired: &[(usize, usize)]) -> Condition {
        let healthy = (0..3).map(|member| !sick.contains(&member)).collect();
        Condition { healthy, impaired: impaired.to_vec(), strikes: 0 }
    }

    /// The first member leads throughout; only these members acknowledge writes.
    fn passes(condition: &Condition, serving: &[usize]) -> bool {
        let mut progress = Progress::new(3, LIMIT_MS, 0);
        (1..3 * LIMIT_MS).all(|now_ms| {
            let acknowledged = [0, 1, 2].map(|at| if serving.contains(&at) { now_ms } else { 0 });
            progress.look(now_ms, condition.clone(), Some(0)).unwrap();
            progress.judge_writes(now_ms, &acknowledged).is_ok()
        })
    }

    #[test]
    fn each_member_of_a_healthy_quorum_must_serve() {
        assert!(!passes(&condition(&[], &[]), &[0, 1]));
        assert!(passes(&condition(&[0], &[]), &[1, 2]));
        assert!(!passes(&condition(&[0], &[]), &[1]));
        assert!(passes(&condition(&[0, 1], &[]), &[]), "no quorum is healthy");
        assert!(passes(&condition(&[0], &[(1, 2)]), &[]), "no healthy quorum can talk");
        assert!(!passes(&condition(&[], &[(0, 1), (0, 2)]), &[0]), "the leader is uncallable");
        assert!(passes(&condition(&[], &[(0, 1)]), &[0, 2]), "a quorum reaches the leader");
        assert!(passes(&condition(&[], &[(0, 1), (0, 2)]), &[0, 2]), "one link works after all");
        assert!(!passes(&condition(&[], &[(0, 2)]), &[0, 2]), "its own link has no fault");
    }

    #[test]
    fn a_cluster_that_stays_down_after_a_partition_is_convicted_before_the_clients_stop() {
        let mut progress = Progress::new(3, LIMIT_MS, 0);
        progress.look(1, condition(&[], &[(0, 1), (0, 2), (1, 2)]), Some(0)).unwrap();
        for now_ms in 2.. {
            progress.look(now_ms, condition(&[], &[]), Some(0)).unwrap();
            if progress.judge_writes(now_ms, &[0; 3]).is_err() {
                return assert!(now_ms > LINK_RECOVERY_MS);
            }
            assert!(!progress.is_past_recovery(now_ms), "the clients stop at {now_ms} ms");
        }
    }

    #[test]
    fn only_a_leader_with_a_fault_is_replaced_and_only_once() {
        let allows = |sick: &[usize], leaders: &[usize], step_ms: u64| {
            let mut progress = Progress::new(3, LIMIT_MS, 0);
            let mut looks = leaders.iter().zip(1..);
            looks.all(|(at, step)| {
                progress.look(step * step_ms, condition(sick, &[]), Some(*at)).is_ok()
            })
        };
        assert!(allows(&[0], &[0, 1], 2 * LIMIT_MS));
        assert!(!allows(&[], &[0, 1], 2 * LIMIT_MS));
        assert!(!allows(&[0], &[0, 1, 0], 2 * LIMIT_MS));
        assert!(allows(&[0], &[0, 1, 0], 1), "the fault is new");
    }
}
