//! Decides from the table of peers whether this member serves, hands over, or stands for election; pure.
//!
//! A fault first makes the member unready, so that balancers send new clients elsewhere. It refuses requests only if the
//! fault outlasts a hiccup, and the other voters are a quorum that is clearly better off. If all disks stall together,
//! a client gains nothing by leaving, and loses a request that would have succeeded a moment later.
//!
//! ```text
//!   1 tasks/probes    each member exchanges a report with each other one, at each tick and at once after a connection
//!                     has closed: disk, fence, release, standing, leader, members that it cannot call
//!   2 peer/table      the last report of each member, its round trip, and why calls to it fail
//!   3 timing          every limit, from the timeout flags and these round trips; presence leaves out own pauses
//!   4 raft/lead       is the leader known, lost (silent), or gone (its host refuses connections)?
//!     health/disk     the log's writer and the applier note when each wait begins
//!   5 verdict         serve, be unready, or refuse; hand over; stand for election
//!   6 tasks/steward   acts; tasks/news logs what has changed
//! ```
//!
//! **Elections.** Without a leader, the voters that hear a quorum stand in turn, a quarter heartbeat and two round
//! trips apart. A member that is worse than another voter stands last. A voter that knows a leader supports no other
//! candidate (`raft/election.rs`), so a member that is mistaken does no harm.
//!
//! **A sick member** cannot do its job, although the others can. `request/door.rs` refuses new calls and dismisses
//! connections; the server's `grpc/interceptor.rs` ends the calls that wait, and services end their streams.
//!
//! - Only the door's refusal has the text after which clients repeat a write, because a call such as Lock makes several
//!   writes.
//! - A stalled follower refuses entries, because the leader's repetitions would pile up in its memory.
//! - No thread of a runtime touches the disk. Log lines go through a queue, and the status waits only briefly for the
//!   size of the state.

pub(crate) mod choice;
pub(crate) mod reason;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::space::Level;

use self::choice::{Choice, Situation};
use self::reason::Reason;
use crate::health::Sickness::{self, CutOff, DiskFull, DiskSlow, DiskStalled, Unreachable};
use crate::health::{Condition, DiskHealth};
use crate::limits::SLOW_SYNC_MIN;
use crate::raft::{Lead, Leadership};

/// The facts that only this member has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signs {
    /// The time for which this process has run.
    pub(crate) now: Duration,
    pub(crate) disk: DiskHealth,
    pub(crate) lead: Lead,
    /// The newest leadership that another member has reported.
    pub(crate) reported: Option<Leadership>,
    /// How long the log has lacked a committed entry. Applying does not count, because load delays it on all members.
    pub(crate) behind: Duration,
}

/// What this member does now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) condition: Condition,
    pub(crate) hands_over: Option<Choice>,
    pub(crate) stands: bool,
    /// The members that have been worse off than another voter for some time.
    pub(crate) sick: BTreeMap<MemberId, Reason>,
    /// The time after which the verdict may differ, although no fact has changed.
    pub(crate) holds: Duration,
}

/// As much of the past as the next verdict needs.
#[derive(Debug, Default)]
pub(crate) struct Judge {
    condition: Condition,
    /// When the member last had a reason not to be ready.
    unwell_at: Duration,
    fault: Lasting<Sickness>,
    leaving: Lasting<Reason>,
    troubles: BTreeMap<MemberId, Lasting<Reason>>,
    /// Since when it could be elected, and when it last stood.
    candidacy: Option<(Duration, Option<Duration>)>,
}

impl Judge {
    pub(crate) fn next(&mut self, situation: &Situation, signs: &Signs) -> Verdict {
        self.condition = self.condition(situation, signs);
        let leads = signs.lead.known().is_some_and(|it| it.leader == situation.own);
        let choice = situation.choose(None).filter(|_| leads);
        let lasted = self.leaving.update(choice.map(|it| it.reason), signs.now);
        let leaves_in = choice.map(|it| it.after.saturating_sub(lasted));
        let stands_in = self.stands_in(situation, signs);
        // A leader's stall counts from different lengths on, depending on the other disks.
        let stalls_in = Some(situation.timing.stall().saturating_sub(signs.disk.stalled))
            .filter(|_| leads && !signs.disk.stalled.is_zero());
        let soonest = [leaves_in, stands_in, stalls_in].into_iter().flatten().min();
        let holds = |it: Duration| if it.is_zero() { situation.timing.retry() } else { it };
        Verdict {
            condition: self.condition,
            hands_over: choice.filter(|_| leaves_in == Some(Duration::ZERO)),
            stands: stands_in == Some(Duration::ZERO),
            sick: self.sick(situation, signs.now),
            holds: soonest.map_or(Duration::MAX, holds),
        }
    }

    fn condition(&mut self, situation: &Situation, signs: &Signs) -> Condition {
        let (timing, before) = (situation.timing, self.condition);
        let fault = fault(situation, signs);
        let lasted = self.fault.update(fault, signs.now);
        let waits = signs.disk.stalled.max(signs.behind);
        let is_recovering = signs.lead.known().is_none() || waits >= timing.stall();
        let is_hiccup = lasted.max(waits) < timing.hiccup();
        let (others_serve, patience) = match fault {
            // The leader has a quorum without this member. If the fault is its own, it hands over meanwhile.
            Some(CutOff | Unreachable) => (true, timing.election + timing.response()),
            _ => (situation.others_serve(fault), Duration::ZERO),
        };
        let others_serve = others_serve || active(Mutant::SickWithoutBetter);
        let found = match (fault, before) {
            (Some(cause), _) if others_serve && (!is_hiccup || active(Mutant::HiccupRefused)) => {
                Condition::Sick(cause)
            }
            (_, Condition::Sick(_)) if others_serve && (fault.is_some() || is_recovering) => before,
            (Some(cause), _) if others_serve && lasted >= patience => Condition::Unready(cause),
            (Some(DiskStalled), _) if !is_hiccup => Condition::Unready(DiskStalled),
            _ => Condition::Healthy,
        };
        if found != Condition::Healthy || is_recovering {
            self.unwell_at = signs.now;
        }
        // A member near a limit must not come and go.
        match before.cause().filter(|_| signs.now - self.unwell_at < timing.election) {
            Some(cause) if found == Condition::Healthy => Condition::Unready(cause),
            _ => found,
        }
    }

    /// The time until this member's turn to stand for election; `None` if it does not stand.
    ///
    /// Voters stand one after the other, so that no two compete. One that is a worse leader comes last, and late. It
    /// does stand, because it may be the only one with the last entries.
    fn stands_in(&mut self, situation: &Situation, signs: &Signs) -> Option<Duration> {
        let (own, timing, now) = (situation.own, situation.timing, signs.now);
        let mut round_trips: Vec<_> =
            situation.present_voters().map(|(_, it)| it.round_trip).collect();
        // With a stalled log, it could not store its own vote.
        let is_able = situation.present_voters().any(|(id, it)| {
            id == own && !it.fitness.is_fenced && it.fitness.log_stalled < timing.stall()
        });
        let is_led = matches!(signs.lead, Lead::Known(_) | Lead::Expected(_));
        let candidacy = self.candidacy.take().unwrap_or((now, None));
        if is_led || !is_able || !situation.is_quorum(round_trips.len()) {
            return None;
        }
        round_trips.sort_unstable();
        let turn = timing.at(round_trips[situation.voters.len() / 2]).turn();
        let turns = |count: usize| turn * u32::try_from(count).unwrap_or(u32::MAX);
        let order = |id| (situation.trouble(id).filter(|_| !active(Mutant::SickStandsFirst)), id);
        let earlier = situation.present_voters().filter(|(id, _)| order(*id) < order(own)).count();
        let round = turns(round_trips.len());
        let due = match candidacy {
            // The others may go on following a leader that this member has lost.
            (since, Some(stood)) => stood + round.max(timing.tick().min((stood - since) / 4)),
            (since, None) if situation.voters.len() == 1 => since,
            (since, None) if order(own).0.is_some() => {
                since + timing.tick() + round + turns(earlier)
            }
            // The others need a moment to notice the same.
            (since, None) => since + timing.retry() + turns(earlier),
        };
        self.candidacy = Some((candidacy.0, if due <= now { Some(now) } else { candidacy.1 }));
        Some(due.saturating_sub(now))
    }

    fn sick(&mut self, situation: &Situation, now: Duration) -> BTreeMap<MemberId, Reason> {
        self.troubles.retain(|member, _| situation.present.contains_key(member));
        let sick = situation.present.keys().filter_map(|member| {
            let trouble = situation.trouble(*member).filter(|reason| reason.is_sickness());
            let lasted = self.troubles.entry(*member).or_default().update(trouble, now);
            let limit = situation.patience(trouble?).max(situation.timing.election);
            Some((*member, trouble.filter(|_| lasted >= limit)?))
        });
        sick.collect()
    }
}

/// The fault that keeps this member's clients waiting. A stalled disk comes first, because it makes calls fail too.
fn fault(situation: &Situation, signs: &Signs) -> Option<Sickness> {
    let (own, timing, known) = (situation.own, situation.timing, signs.lead.known());
    // A former leader that cannot be called learns late of its successor.
    let leader = signs.reported.filter(|it| Some(*it) >= known);
    // The usual time of a sync is out of date while no entries arrive.
    let is_slow = signs.behind >= timing.election && signs.disk.longest >= SLOW_SYNC_MIN;
    match leader {
        _ if signs.disk.space == Level::Critical => Some(DiskFull),
        _ if signs.disk.stalled >= timing.unready() && !active(Mutant::StallUnnoticed) => {
            Some(DiskStalled)
        }
        _ if is_slow && situation.others_serve(Some(DiskSlow)) => Some(DiskSlow),
        // A member that hears the leader's heartbeats is reached, whatever became of the leader's probe.
        Some(it) if situation.cannot_call(it.leader, own) && known != leader => Some(Unreachable),
        Some(it) if situation.cannot_call(own, it.leader) => Some(CutOff),
        _ => None,
    }
}

/// A finding, and since when it has held without a break.
#[derive(Debug)]
struct Lasting<T>(Option<(T, Duration)>);

impl<T> Default for Lasting<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Copy + PartialEq> Lasting<T> {
    /// Takes the present finding, and returns how long it has held.
    fn update(&mut self, finding: Option<T>, now: Duration) -> Duration {
        self.0 = self.0.filter(|(before, _)| Some(*before) == finding).or(finding.zip(Some(now)));
        self.0.map_or(Duration::ZERO, |(_, since)| now - since)
    }
}
