//! Decides how a member starts: a pure function of the [`Facts`].
//!
//! The caller executes the step that [`plan`] returns, updates the facts, and asks again. The rules below stand in the
//! order in which they apply. The table in the tests lists the result of every combination.

mod repair;

use kvd_core::ids::{Index, LogId, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_storage::datadir::{Adoption, Divergence, EtcdFiles, Identity, Marker, Repair};
use kvd_storage::log::Vote;

use super::error::{Lack, Loss, Refusal};
use super::facts::{Facts, Ids, Opened};
use crate::agreement::verdict::is_majority;
use crate::peer::identity::PROTOCOL;

/// After so many rounds in which no member had a state, the state that was set aside gets a second try.
const ROUNDS_BEFORE_OWN_STATE: u32 = 3;

/// The next step of a start.
#[derive(Debug)]
pub(super) enum Plan {
    /// Take over etcd's data.
    Adopt(Takeover),
    /// Lock the data directory. This refuses etcd's files, an interrupted restore, and a damaged or newer directory.
    Lock,
    /// Settle the ids of the member.
    Identify(Identify),
    /// Open the log and the stores, as this member. A state that is known to be wrong is set aside first.
    Open { own: Identity, ids: Ids, discards_state: bool },

    /// Gather a fact.
    Learn(Question),
    /// Write a marker.
    Mark(Marker),
    /// Ask the leader that has committed this entry to end its term.
    EndTerm(LogId),
    /// Restart the process, so that it opens a log that is whole again, or sets a lost one aside.
    Restart,
    /// Begin the new log of a repair after the state, with a vote for the leader of the state's last entry.
    BeginLog,
    /// Try again to open the state that was set aside.
    RetryOwnState,
    /// Ask each member once for a state at or after an index; only those in `only`, if there is such a list.
    Fetch { index_min: Index, only: Option<Vec<MemberId>> },
    /// Drop all entries, so that the log begins after the state.
    DropLog,
    /// Raise the vote in the log.
    RaiseVote(Vote),

    /// Run, and propose the first entry of a new cluster.
    Found,
    /// Run, and wait for the entries of a leader.
    Join,
    /// Run as before. The log has the entry that the member needs to take part in an election.
    Resume { electable_from: LogId },
    /// Run, but take part in no election before the log has this entry.
    CatchUp { electable_from: LogId },
    /// Remove all other members, and run at these URLs.
    GoAlone { peer_urls: Vec<String>, removed: Vec<MemberId> },
    /// Do not start.
    Refuse(Refusal),
}

/// A step of the takeover of etcd's data.
#[derive(Debug)]
pub enum Takeover {
    /// Wait until the other members have taken over their data. This member has none; it may have lost its disk, and its
    /// flags would then found a second, empty cluster with the old one's id.
    AwaitOthers,
    /// Read etcd's files, and take part in the election of a log.
    Elect {
        /// Whether files that an etcd has used since a restore count too.
        takes_used_data: bool,
    },
    /// Put the new member in the place of etcd's files, which have moved already.
    CompleteMove,
    /// Continue the election, with this report in JSON.
    ResumeElection(String),
    /// Begin the log of the cluster that this JSON describes.
    BeginLog(String),
}

/// A step that settles the ids of a member.
#[derive(Debug)]
pub(super) enum Identify {
    /// Learn from the log whether the directory's owner has taken part in a cluster.
    ReadLog(Identity),
    /// Keep the owner's ids; the members to start with are those in the flags.
    Keep(Identity),
    /// Keep the owner's ids, and ask the cluster for the members to start with.
    KeepAndAskMembers(Identity),
    /// Derive the ids from the flags, unless the named members have added this one, or belong to another cluster with the
    /// same token.
    Derive,
    /// Ask the cluster that has added this member for the ids.
    Request,
    /// Delete the directory of this owner, whose cluster was never formed.
    Abandon(Identity),
    /// Create the directory with these ids.
    Create(Ids),
    /// Move the files of a lost log away, and note that in the marker of the repair with this entry.
    SetLogAside(LogId),
}

/// A fact that needs the open log or the other members.
#[derive(Debug)]
pub(super) enum Question {
    /// [`Facts::greetings`].
    Greetings,
    /// [`Facts::wait`], which begins for this reason.
    Members(Loss),
    /// [`Facts::holes`].
    Holes,
    /// The next entry in [`Facts::wait`].
    Commit,
    /// [`Facts::search`], which begins for this reason.
    Sources(Lack),
    /// [`Facts::log_fits`].
    LogFits,
    /// [`Facts::survivors`].
    Survivors,
    /// [`Facts::roll_call`].
    RollCall,
}

/// The next step of a start.
pub(super) fn plan(facts: &Facts) -> Plan {
    if !facts.is_locked {
        return take_over(facts).map_or(Plan::Lock, Plan::Adopt);
    }
    let (Some(own), Some(opened)) = (facts.owner, &facts.opened) else {
        return identify(facts);
    };
    check_markers(facts, own)
        .or_else(|| facts.outdated.refusal().map(Plan::Refuse))
        .or_else(|| repair::check_log(facts, own, opened))
        .or_else(|| check_empty_log(facts, own, opened))
        .or_else(|| find_state(facts, own, opened))
        .or_else(|| repair::complete(facts, opened))
        .or_else(|| check_state(facts, own, opened))
        .or_else(|| go_alone(facts, own, opened))
        .unwrap_or_else(|| match opened.last {
            // A member that has lost its checkpoints belonged to a cluster, so it founds none.
            None if facts.flags.joins || opened.broken.is_some() => Plan::Join,
            None => Plan::Found,
            Some(_) => restart(facts, own),
        })
}

/// A takeover begins only with the flag, or in a directory that `etcdutl` has restored. Once etcd's files have moved, it
/// continues whatever the flags are.
fn take_over(Facts { flags, markers, .. }: &Facts) -> Option<Takeover> {
    let elect = Takeover::Elect { takes_used_data: flags.adopts_etcd_data };
    match (markers.etcd, &markers.adoption) {
        (Some(EtcdFiles::Used), _) => flags.adopts_etcd_data.then_some(elect),
        (Some(EtcdFiles::Restored), _) => Some(elect),
        (Some(EtcdFiles::HalfMoved), _) => Some(Takeover::CompleteMove),
        (None, _) if !markers.has_format => flags.adopts_etcd_data.then_some(Takeover::AwaitOthers),
        (None, Some(Adoption::Voted(report))) => Some(Takeover::ResumeElection(report.clone())),
        (None, Some(Adoption::Joining(cluster))) => Some(Takeover::BeginLog(cluster.clone())),
        (None, Some(Adoption::Joined(_)) | None) => None,
    }
}

/// As in etcd, a member with data ignores the `--initial-…` flags. A directory whose cluster was never formed counts as
/// empty, so after a start with wrong flags, a start with the right ones works.
fn identify(facts: &Facts) -> Plan {
    let may_be_unused = facts.markers.founding && facts.markers.repair.is_none();
    let used = match (facts.owner, may_be_unused, facts.took_part) {
        (None, _, _) | (Some(_), true, Some(false)) => None,
        (Some(owner), true, None) => return Plan::Identify(Identify::ReadLog(owner)),
        (Some(owner), false, _) | (Some(owner), true, Some(true)) => Some(owner),
    };
    let ids = match &facts.ids {
        Some(Ok(ids)) => ids.clone(),
        Some(Err(misfit)) => return Plan::Refuse(Refusal::Misfit(misfit.clone())),
        None => {
            return Plan::Identify(match (used, facts.flags.joins) {
                (Some(owner), false) => Identify::Keep(owner),
                (Some(owner), true) => Identify::KeepAndAskMembers(owner),
                (None, false) => Identify::Derive,
                (None, true) => Identify::Request,
            });
        }
    };
    match facts.owner {
        None => Plan::Identify(Identify::Create(ids)),
        Some(own) if (own.cluster, own.member) == (ids.cluster_id, ids.member_id) => {
            if let Some(Repair { entry, is_set_aside: false }) = facts.markers.repair {
                return Plan::Identify(Identify::SetLogAside(entry));
            }
            Plan::Open { own, ids, discards_state: facts.markers.divergence.is_diverged() }
        }
        Some(owner) => {
            assert!(used.is_none(), "the data of a member that has taken part is never deleted");
            Plan::Identify(Identify::Abandon(owner))
        }
    }
}

/// A start without `--force-new-cluster` lets the flag act again, also after a refusal. Only that flag brings a removed member back.
fn check_markers(facts: &Facts, own: Identity) -> Option<Plan> {
    if facts.markers.forced && !facts.flags.force_new_cluster {
        return Some(Plan::Mark(Marker::Forced(false)));
    }
    if facts.markers.force_refused && !facts.flags.force_new_cluster {
        return Some(Plan::Mark(Marker::ForceRefused(false)));
    }
    (facts.markers.removed && !facts.is_forced()).then(|| was_removed(facts, own))
}

/// A member with an empty log must be new, or under repair. One with a new disk could vote twice in a term, or as if it
/// had never acknowledged anything.
fn check_empty_log(facts: &Facts, own: Identity, opened: &Opened) -> Option<Plan> {
    if opened.last.is_some() || facts.markers.repair.is_some() {
        return None;
    }
    // Only a log tells which members belong to the cluster. Without one, the flags must describe the directory's.
    let described = facts.flags.described;
    if !facts.flags.joins && own.cluster != described {
        return Some(Plan::Refuse(Refusal::OtherCluster { own: own.cluster, described }));
    }
    let Some(greetings) = &facts.greetings else { return Some(Plan::Learn(Question::Greetings)) };
    greetings.iter().find_map(|reply| {
        if reply.protocol_major != PROTOCOL.0 {
            let member = MemberId(reply.member_id);
            return Some(Plan::Refuse(Refusal::Protocol { member, major: reply.protocol_major }));
        }
        if reply.removed {
            return Some(was_removed(facts, own));
        }
        let is_known_by_another = ![0, own.incarnation.0].contains(&reply.known_incarnation);
        is_known_by_another.then_some(Plan::Refuse(Refusal::Bootstrapped(own.member)))
    })
}

/// A member without a usable state fetches one from any other member, leader or not: after a power cut, too many members
/// may need a state to elect a leader. If no member has one, the member's own gets a second try, unless it is wrong.
fn find_state(facts: &Facts, own: Identity, opened: &Opened) -> Option<Plan> {
    let Facts { state, markers, .. } = facts;
    let is_diverged = markers.divergence.is_diverged();
    let reaches_log = state.applied.index >= opened.purged;
    let repaired_at = repair::index_min(facts);
    let lack = match &opened.broken {
        // The marker changes only now: until the new state is live, no start may use the old one.
        _ if is_diverged && state.is_replacement => {
            let rebuilds = markers.divergence.rebuilds;
            let repaired = Divergence { fetch_from: Vec::new(), rebuilds };
            return Some(Plan::Mark(Marker::Diverged(repaired)));
        }
        _ if is_diverged => Lack::Diverged,
        _ if state.applied.index < repaired_at => Lack::LogLost,
        // A log that was never purged can rebuild the state; an empty one does not tell what was lost.
        Some(_) if reaches_log && (opened.last.is_some() || state.is_replacement) => return None,
        Some(reason) => Lack::Broken(reason.clone()),
        None if reaches_log => return None,
        None => Lack::Behind { applied: state.applied.index, purged: opened.purged },
    };
    let Some(search) = &facts.search else { return Some(Plan::Learn(Question::Sources(lack))) };
    let is_alone = facts.is_forced() || search.members.keys().all(|id| *id == own.member);
    let may_retry = !is_diverged && markers.repair.is_none() && !search.tried_own;
    Some(if search.is_removed {
        was_removed(facts, own)
    } else if may_retry && (is_alone || search.rounds >= ROUNDS_BEFORE_OWN_STATE) {
        Plan::RetryOwnState
    } else if is_alone {
        Plan::Refuse(Refusal::NoState(lack))
    } else {
        let only = is_diverged.then(|| markers.divergence.fetch_from.clone());
        Plan::Fetch { index_min: opened.purged.max(repaired_at), only }
    })
}

/// The log must continue the state: openraft would take another pair for corrupted, or go on with a gap.
///
/// A state that was fetched, or installed just before a crash, may be ahead of the log, whose end may never have been
/// committed. Everything in the state is committed. So if the log lacks the entry that the state ends with, no entry is
/// needed: earlier ones are part of the state, later ones follow another entry.
///
/// A checkpoint of the member's own state waited until the log had that entry, durably. So such a log has lost its end,
/// with acknowledged entries and perhaps a vote. `--force-new-cluster` accepts that, as no other member has them.
fn check_state(facts: &Facts, own: Identity, opened: &Opened) -> Option<Plan> {
    let applied = facts.state.applied;
    if facts.state.has_removal {
        return Some(was_removed(facts, own));
    }
    if applied.index <= opened.purged {
        return None;
    }
    match facts.log_fits {
        None => Some(Plan::Learn(Question::LogFits)),
        Some(true) => None,
        Some(false) if facts.state.is_own && !facts.is_forced() => {
            let last = opened.last.unwrap_or_default();
            Some(repair::await_leader(facts, own, Loss::End { last, applied }))
        }
        Some(false) => check_force(facts, own).or(Some(Plan::DropLog)),
    }
}

/// `--force-new-cluster` is refused if this member and those that respond are a quorum: then nothing was lost, and the
/// cluster would split in two. The refusal stands until an operator acts, because a silent quorum may only be paused.
fn check_force(facts: &Facts, own: Identity) -> Option<Plan> {
    if !facts.is_forced() {
        return None;
    }
    let Some(survivors) = &facts.survivors else { return Some(Plan::Learn(Question::Survivors)) };
    let together = [&survivors.running[..], &[own.member]].concat();
    let quorum_runs =
        !survivors.running.is_empty() && is_majority(&survivors.membership.voters, &together);
    match (quorum_runs, facts.markers.force_refused) {
        (true, false) => Some(Plan::Mark(Marker::ForceRefused(true))),
        (true, true) => Some(Plan::Refuse(Refusal::QuorumRuns(survivors.running.clone()))),
        (false, true) => Some(Plan::Refuse(Refusal::RefusedBefore)),
        (false, false) => None,
    }
}

fn go_alone(facts: &Facts, own: Identity, opened: &Opened) -> Option<Plan> {
    if !facts.is_forced() {
        return None;
    }
    if opened.last.is_none() && facts.state.applied.index == Index(0) {
        // The flag has no effect without data. It must not act at the next start either, when this member has the data
        // of the cluster that it joins.
        return Some(Plan::Mark(Marker::Forced(true)));
    }
    if let Some(step) = check_force(facts, own) {
        return Some(step);
    }
    let survivors = facts.survivors.as_ref()?;
    let Some(peer_urls) = survivors.peer_urls.clone() else { return Some(was_removed(facts, own)) };
    let removed = survivors.membership.nodes.keys().copied().filter(|id| *id != own.member);
    Some(Plan::GoAlone { peer_urls, removed: removed.collect() })
}

/// A data directory cannot tell that its member was removed meanwhile, that another process uses a copy of it, or that it
/// is an old copy itself, which lacks entries and votes that the member has acknowledged. So the member asks the others.
fn restart(facts: &Facts, own: Identity) -> Plan {
    let Some(roll_call) = &facts.roll_call else { return Plan::Learn(Question::RollCall) };
    if let Some(urls) = &roll_call.twin {
        return Plan::Refuse(Refusal::Twin { member: own.member, urls: urls.clone() });
    }
    if roll_call.is_removed {
        return note_removal(facts);
    }
    if let Some(error) = &facts.markers.awaited_error {
        return Plan::Refuse(Refusal::Awaited(error.clone()));
    }
    if let Some(vote) = &roll_call.missed_vote {
        return Plan::RaiseVote(vote.clone());
    }
    if active(Mutant::OldCopyVotes) {
        return Plan::Resume { electable_from: LogId::default() };
    }
    let awaited = roll_call.committed.max(roll_call.acknowledged).max(facts.markers.awaited);
    if awaited <= roll_call.last {
        Plan::Resume { electable_from: awaited }
    } else if awaited > facts.markers.awaited {
        Plan::Mark(Marker::Awaited(awaited))
    } else {
        Plan::CatchUp { electable_from: awaited }
    }
}

/// `check_markers` then refuses this start, and all later ones.
fn note_removal(facts: &Facts) -> Plan {
    let is_ahead = facts.is_ahead_of_forced;
    Plan::Mark(if is_ahead { Marker::RemovedWithLaterEntries } else { Marker::Removed(true) })
}

fn was_removed(facts: &Facts, own: Identity) -> Plan {
    let is_ahead = facts.is_ahead_of_forced || facts.markers.has_later_entries;
    Plan::Refuse(if is_ahead { Refusal::LaterEntries } else { Refusal::Removed(own.member) })
}

#[cfg(test)]
mod tests;
