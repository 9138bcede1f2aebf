//! Decides whether leadership moves, to which voter, and why; pure.
//!
//! Nothing is judged by itself: a member is only ever worse than another one. Leadership moves if the leader is worse
//! than the successor in a graver respect than the other way round. So equal members keep their leader, and no
//! successor has a reason to hand back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvd_core::ids::{Index, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_storage::space::Level;

use super::reason::Reason;
use crate::health::DiskHealth;
use crate::health::Sickness::{self, CutOff, DiskFull, DiskSlow, DiskStalled, Unreachable};
use crate::limits::{SLOW_SYNC_MIN, SLOWER_FACTOR};
use crate::timing::Timing;

/// A member's report on itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fitness {
    /// `None` if the member responds to its leader, but no recent report of it has arrived.
    pub(crate) disk: Option<DiskHealth>,
    /// The part of the disk's stall that keeps it from voting and from taking entries.
    pub(crate) log_stalled: Duration,
    pub(crate) is_fenced: bool,
    pub(crate) is_stopping: bool,
    pub(crate) avoids: bool,
    /// It was sick lately, and may well be again.
    pub(crate) is_on_probation: bool,
    /// The members that do not respond to its calls, although their own calls arrive.
    pub(crate) cannot_call: BTreeSet<MemberId>,
}

/// A member that is running, as far as this one knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Present {
    pub(crate) fitness: Fitness,
    /// The last entry that it has acknowledged; `None` unless it responds to this member as its leader.
    pub(crate) matched: Option<Index>,
    /// Zero until it is measured.
    pub(crate) round_trip: Duration,
}

/// The facts that decide.
#[derive(Clone, Debug)]
pub(crate) struct Situation {
    pub(crate) own: MemberId,
    /// All voters, present or not.
    pub(crate) voters: BTreeSet<MemberId>,
    /// It includes this member.
    pub(crate) present: BTreeMap<MemberId, Present>,
    /// The limits, for the farthest member.
    pub(crate) timing: Timing,
}

/// A decision to hand leadership over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) to: MemberId,
    pub(crate) reason: Reason,
    /// How long the reason must last before the leader acts.
    pub(crate) after: Duration,
}

impl Situation {
    /// The successor of this member, which leads; `None` if it keeps leadership. `wish` is a reason to leave whatever the
    /// members' health.
    pub(crate) fn choose(&self, wish: Option<Reason>) -> Option<Choice> {
        let choices = self.present_voters().filter_map(|(to, voter)| {
            let reason = self.reason_to_hand_over(to, voter, wish)?;
            let Fitness { disk, is_on_probation, .. } = voter.fitness;
            let rank = (self.trouble(to), is_on_probation, disk.is_none(), Reverse(voter.matched?));
            let after = match is_on_probation && reason.is_sickness() {
                true => self.patience(reason).max(self.timing.election),
                false => self.patience(reason),
            };
            Some((rank, Choice { to, reason, after }))
        });
        choices.min_by_key(|(rank, _)| *rank).map(|(_, choice)| choice)
    }

    /// The gravest respect in which a member is worse than a voter that is better on the whole.
    pub(crate) fn trouble(&self, member: MemberId) -> Option<Reason> {
        self.present_voters().filter_map(|(voter, _)| self.loses(member, voter)).max()
    }

    /// Why a member would hand leadership back to this one. Avoiding leadership does not count.
    pub(crate) fn objection_to(&self, member: MemberId) -> Option<Reason> {
        self.loses(member, self.own).filter(|reason| *reason > Reason::Avoided)
    }

    /// How long a reason must last to be believed.
    pub(crate) fn patience(&self, reason: Reason) -> Duration {
        match reason {
            // Longer than one burst of slow syncs affects the median.
            Reason::Sick(DiskSlow) => 2 * self.timing.election,
            // Longer than the members' reports lie apart.
            Reason::Sick(CutOff | Unreachable) => self.timing.response(),
            // After a short pause of the whole process, the log's thread needs a moment to run again.
            Reason::Sick(DiskStalled) => self.timing.stall() / 5,
            _ => Duration::ZERO,
        }
    }

    fn reason_to_hand_over(
        &self,
        to: MemberId,
        voter: &Present,
        wish: Option<Reason>,
    ) -> Option<Reason> {
        if to == self.own || voter.fitness.is_fenced || voter.fitness.is_stopping {
            return None;
        }
        let reason = wish.max(self.loses(self.own, to))?;
        let is_worth_it = match reason {
            _ if wish.is_some() => true,
            // This member serves nothing any more, so every successor is better.
            Reason::Diverged | Reason::Stopping => true,
            _ if reason.is_sickness() && active(Mutant::SickLeaderStays) => false,
            // Clients are served meanwhile, so these can wait for the end of a probation.
            Reason::Avoided | Reason::Sick(DiskSlow) if voter.fitness.is_on_probation => false,
            _ => self.has_quorum(voter),
        };
        is_worth_it.then_some(reason)
    }

    /// Whether this voter could be elected, and commit. If not, a sick leader at least serves reads.
    fn has_quorum(&self, its: &Present) -> bool {
        let writes = |voter: &Present| {
            voter.fitness.log_stalled < self.timing.stall()
                && voter.fitness.disk.is_none_or(|disk| disk.space > Level::Critical)
        };
        let follows = |(id, voter): &(MemberId, &Present)| {
            let responds = *id == self.own || voter.matched.is_some();
            responds && writes(voter) && !its.fitness.cannot_call.contains(id)
        };
        writes(its) && self.is_quorum(self.present_voters().filter(follows).count())
    }

    /// Why `member` is a worse leader than `other`, if it is.
    fn loses(&self, member: MemberId, other: MemberId) -> Option<Reason> {
        let reason = self.lacks(member, other)?;
        (self.lacks(other, member) < Some(reason) || active(Mutant::DisksNotCompared))
            .then_some(reason)
    }

    /// The gravest respect in which `member` is worse than `other`.
    fn lacks(&self, member: MemberId, other: MemberId) -> Option<Reason> {
        Reason::ALL.into_iter().rfind(|reason| self.is_worse(member, other, *reason))
    }

    /// Whether `member` is worse than `other` in this respect.
    fn is_worse(&self, member: MemberId, other: MemberId, respect: Reason) -> bool {
        let fitness = |id| Some(&self.present.get(&id)?.fitness);
        let Some((its, others)) = fitness(member).zip(fitness(other)) else { return false };
        let is_worse_connected = || self.broken_links(member) > self.broken_links(other);
        let is_accused = || self.present_voters().any(|(id, _)| self.cannot_call(id, member));
        match respect {
            Reason::Stopping => its.is_stopping && !others.is_stopping,
            Reason::Diverged => its.is_fenced && !others.is_fenced,
            Reason::Sick(DiskStalled) => self.is_stalled(its, others),
            Reason::Sick(Unreachable) => is_accused() && is_worse_connected(),
            // A member without a report may well fail to call the same members.
            Reason::Sick(CutOff) => others.disk.is_some() && is_worse_connected(),
            Reason::Sick(DiskFull) => {
                its.disk.zip(others.disk).is_some_and(|(its, others)| its.space < others.space)
            }
            Reason::Sick(DiskSlow) => is_slower(its, others),
            Reason::Avoided => its.avoids && !others.avoids,
            Reason::Requested | Reason::Removed => false,
        }
    }

    /// Whether the other voters could serve this member's clients: a quorum of them writes, and is better in this respect.
    pub(super) fn others_serve(&self, respect: Option<Sickness>) -> bool {
        let writes =
            |it: DiskHealth| it.space > Level::Critical && it.stalled < self.timing.unready();
        let serves = |(id, voter): &(MemberId, &Present)| {
            *id != self.own
                && voter.fitness.disk.is_some_and(writes)
                && respect.is_none_or(|it| self.is_worse(self.own, *id, Reason::Sick(it)))
        };
        self.is_quorum(self.present_voters().filter(serves).count())
    }

    pub(super) fn is_quorum(&self, voters: usize) -> bool {
        2 * voters > self.voters.len()
    }

    /// The other's longest recent wait counts, because equally slow disks do not finish their syncs at the same moment.
    fn is_stalled(&self, its: &Fitness, others: &Fitness) -> bool {
        let longest = others.disk.map(|it| it.longest.saturating_mul(SLOWER_FACTOR));
        let limit = longest.unwrap_or(self.timing.election).max(self.timing.stall());
        its.disk.is_some_and(|disk| disk.stalled >= limit)
    }

    /// Whether the first member reports that it cannot call the second.
    pub(crate) fn cannot_call(&self, from: MemberId, to: MemberId) -> bool {
        self.present.get(&from).is_some_and(|it| it.fitness.cannot_call.contains(&to))
    }

    /// The number of voters that cannot call this member, or that it cannot call. It could not lead them.
    fn broken_links(&self, member: MemberId) -> usize {
        let is_broken =
            |id: &MemberId| self.cannot_call(*id, member) || self.cannot_call(member, *id);
        self.present_voters().map(|(id, _)| id).filter(is_broken).count()
    }

    pub(super) fn present_voters(&self) -> impl Iterator<Item = (MemberId, &Present)> {
        self.present.iter().filter(|(id, _)| self.voters.contains(id)).map(|(id, it)| (*id, it))
    }
}

fn is_slower(its: &Fitness, others: &Fitness) -> bool {
    let sync = |fitness: &Fitness| fitness.disk?.sync;
    sync(its).zip(sync(others)).is_some_and(|(its, others)| {
        let is_far_slower = its >= others.saturating_mul(SLOWER_FACTOR);
        its >= SLOW_SYNC_MIN && (is_far_slower || active(Mutant::DisksNotCompared))
    })
}

#[cfg(test)]
pub(super) mod tests;
