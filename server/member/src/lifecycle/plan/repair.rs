//! The rules for a member that has lost its log, and with it perhaps a vote and entries that it acknowledged.
//!
//! Its old messages may still count: a candidate may hold its vote, and a leader its acknowledgements. So the member does
//! not run consensus until these steps are done, in this order:
//!
//! 1. The others commit a new entry without it. A quorum now has an entry that every earlier candidate lacks, so no vote
//!    that the member has forgotten can elect a newer leader. The entry also settles all that the member acknowledged.
//! 2. They commit another in a greater term. That leader was elected without the member, and has no record of it. A
//!    leader with a greater id in the same term does not count.
//! 3. The member fetches a state that has the second entry, and begins a new log with a vote for that state's leader.
//!
//! Until the second entry is committed, the log stays where it is, so an operator can still put it right.
//!
//! For step 2, the member asks the leader to hand over, once (`EndTerm`). It then writes REPAIR and restarts, moves the
//! segments to `wal/broken-<index>`, and deletes REPAIR after step 3. Before that marker, a new start examines the log
//! again; after it, every step can be repeated. Meanwhile the member counts for no election, commit, read index or
//! lease of a leader.
//!
//! The repair is safe for these reasons:
//!
//! - **Forgotten votes.** The first entry was created after the loss, and a quorum without the member has it. So no
//!   newer leader had been elected before the loss: one of its voters would have refused the entry. And a candidate
//!   from before the loss lacks the entry, so no member of that quorum votes for it any more. A forgotten vote can thus
//!   count only for a leader up to the entry's, and the new vote is greater.
//! - **A greater term alone would prove nothing.** A vote is a pair of term and member, so one term can have several
//!   leaders. And among five members, a candidate that is cut off can hold the member's vote for any later term.
//! - **Forgotten entries.** Each was appended before the first entry, so it is either committed with it, and then part
//!   of the fetched state, or can never be committed.
//! - **Several damaged members** each need such a quorum, which cannot contain the others. So two of three wait, and
//!   two of five are repaired.
//!
//! If consensus reads a damaged entry, the process restarts (`fatal::Restart`), and the start finds the damage. An
//! error of the device or a missing permission is no damage.

use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::datadir::{Identity, Marker, Repair};

use super::super::error::{Loss, Refusal};
use super::super::facts::{Facts, Holes, Opened};
use super::{Plan, Question};

/// A log is lost if it cannot be opened and its holes cannot be filled, or if it has not even a vote although its member has taken part.
pub(super) fn check_log(facts: &Facts, own: Identity, opened: &Opened) -> Option<Plan> {
    let is_blank = opened.last.is_none() && !opened.has_vote;
    let mut greetings = facts.greetings.iter().flatten();
    let took_part = !facts.markers.founding
        || opened.checkpoint.is_some()
        || greetings.any(|reply| reply.known_incarnation == own.incarnation.0);
    match (facts.markers.repair, &facts.unopened) {
        (Some(Repair { is_set_aside: false, .. }), _) => Some(Plan::Restart),
        (None, Some(Loss::Damaged(_))) if facts.holes == Some(Holes::Filled) => Some(Plan::Restart),
        (None, Some(Loss::Damaged(_))) if facts.holes.is_none() && facts.wait.is_some() => {
            Some(Plan::Learn(Question::Holes))
        }
        (_, Some(loss)) => Some(await_leader(facts, own, loss.clone())),
        (None, None) if is_blank && took_part => Some(await_leader(facts, own, Loss::Missing)),
        (_, None) => None,
    }
}

/// Steps 1 and 2. A learner needs only the first, because none of its messages counted, and its leader may be the only
/// voter.
pub(super) fn await_leader(facts: &Facts, own: Identity, loss: Loss) -> Plan {
    let Some(wait) = &facts.wait else { return Plan::Learn(Question::Members(loss)) };
    if wait.members.keys().all(|id| *id == own.member) {
        return Plan::Refuse(Refusal::LogLost(loss));
    }
    if facts.is_forced() {
        return Plan::Refuse(Refusal::ForcedWithoutLog(loss));
    }
    if let Some(urls) = &wait.twin {
        return Plan::Refuse(Refusal::Twin { member: own.member, urls: urls.clone() });
    }
    if wait.is_removed {
        return super::note_removal(facts);
    }
    let (Some(first), Some(entry)) = (wait.first, wait.newest) else {
        return Plan::Learn(Question::Commit);
    };
    if entry.term > first.term || wait.is_learner || active(Mutant::RepairInOldTerm) {
        Plan::Mark(Marker::Repair(Some(Repair { entry, is_set_aside: false })))
    } else {
        Plan::EndTerm(entry)
    }
}

/// The index that the member's state must have reached; zero without a repair.
pub(super) fn index_min(facts: &Facts) -> Index {
    let repair = facts.markers.repair.filter(|_| !active(Mutant::RepairWithOldState));
    repair.map_or(Index(0), |repair| repair.entry.index)
}

/// The end of step 3, once the state is there. The member then starts like one that was away.
pub(super) fn complete(facts: &Facts, opened: &Opened) -> Option<Plan> {
    facts.markers.repair?;
    Some(if opened.last.is_none() { Plan::BeginLog } else { Plan::Mark(Marker::Repair(None)) })
}
