//! Changes of the cluster's members: the membership after a change, or the reason for refusing it.
//!
//! The leader decides this before it proposes the change; applying it never refuses. Each change is one entry with the
//! whole membership, in which the voters differ by at most one. A member to be added as a voter is first a learner with
//! a reserved seat, and becomes a voter when it has caught up. Until then it can't cost the other members their
//! majority.

use std::collections::BTreeSet;

use thiserror::Error;

use crate::command::{Command, Membership};
use crate::ids::MemberId;
use crate::outcome::Rejection;
use crate::tables::{Member, Members};

/// A requested change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A new member.
    Add {
        /// Its id.
        member: MemberId,
        /// Where peers will reach it.
        peer_urls: Vec<String>,
        /// Add it as a learner, which has no vote.
        is_learner: bool,
        /// The member that the new one replaces; it can be down.
        leaving: Option<MemberId>,
    },
    /// Remove a member for good.
    Remove(MemberId),
    /// Change a member's peer URLs.
    Update {
        /// The member.
        member: MemberId,
        /// Its new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Make a learner a voter.
    Promote(MemberId),
    /// Make a member that was added as a voter, and has caught up, vote from now on.
    Seat(MemberId),
}

/// The operator's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Refuse changes that could cost the majority; etcd's `--strict-reconfig-check`.
    pub strict: bool,
    /// Maximum number of learners; etcd's `--max-learners`.
    pub learners_max: usize,
}

/// The leader's view of the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Members that answer, including the leader.
    pub connected: BTreeSet<MemberId>,
    /// Connected members that have at least nine tenths of the leader's log: a learner needs this to become a voter.
    pub in_sync: BTreeSet<MemberId>,
}

/// The entry to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The membership after the change.
    pub membership: Membership,
    /// The command in the same entry.
    pub command: Option<Command>,
}

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// The change is impossible.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// Too few voters answer: the change could cost the cluster its majority.
    #[error("unhealthy cluster")]
    Unhealthy,
}

/// Votes needed for a majority of this many voters.
fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

impl MemberChange {
    /// Whether the members are as this change leaves them.
    #[must_use]
    pub fn is_made(&self, members: &Members) -> bool {
        let find = |member| members.present.get(member);
        match self {
            Self::Add { member, peer_urls, .. } | Self::Update { member, peer_urls } => {
                find(member).is_some_and(|it| it.peer_urls == *peer_urls)
            }
            Self::Remove(member) => members.removed.contains(member),
            Self::Promote(member) => find(member).is_some_and(|it| !it.is_learner),
            Self::Seat(member) => find(member).is_some_and(|it| !it.seat_reserved),
        }
    }

    /// Returns the entry to propose for this change.
    ///
    /// # Errors
    /// The order of the checks is etcd's: the strict checks come before the checks that always apply.
    pub fn plan(
        &self,
        members: &Members,
        membership: &Membership,
        rules: Rules,
        seen: &Seen,
    ) -> Result<Plan, Refused> {
        let table = Table { members, seen };
        let mut plan = Plan { membership: membership.clone(), command: None };
        let voters = plan.membership.voters.first_mut();
        let voters = voters.ok_or(Refused::Unhealthy)?;
        let nodes = &mut plan.membership.nodes;
        match self {
            Self::Add { member, peer_urls, is_learner, leaving } => {
                if rules.strict {
                    table.may_add(*is_learner, *leaving)?;
                }
                table.can_add(*member, peer_urls, is_learner.then_some(rules.learners_max))?;
                nodes.insert(*member, peer_urls.clone());
                plan.command = (!is_learner).then_some(Command::ReserveSeat(*member));
            }
            Self::Remove(member) => {
                if rules.strict {
                    table.may_remove(*member)?;
                }
                table.find(*member)?;
                nodes.remove(member);
                let voted = voters.remove(member);
                let answer = voters.intersection(&seen.connected).count();
                // Reserved seats count in the strict checks only: the log's majority doesn't include them.
                if rules.strict && voted && answer < quorum(voters.len()) && !voters.is_empty() {
                    return Err(Refused::Unhealthy);
                }
                // Without the strict check too: a cluster without a voter can't work.
                if voters.is_empty() {
                    return Err(Rejection::NotEnoughStarted.into());
                }
            }
            Self::Update { member, peer_urls } => {
                table.find(*member)?;
                table.ensure_free(peer_urls, Some(*member))?;
                nodes.insert(*member, peer_urls.clone());
            }
            Self::Promote(member) => {
                let is_learner = table.find(*member)?.is_learner;
                if is_learner && !seen.in_sync.contains(member) {
                    return Err(Rejection::LearnerNotReady.into());
                }
                if rules.strict {
                    table.may_promote(*member)?;
                }
                if !is_learner {
                    return Err(Rejection::NotLearner.into());
                }
                voters.insert(*member);
            }
            Self::Seat(member) => {
                if !table.find(*member)?.seat_reserved {
                    return Err(Rejection::NotLearner.into());
                }
                if !seen.connected.contains(member) {
                    return Err(Rejection::LearnerNotReady.into());
                }
                voters.insert(*member);
            }
        }
        Ok(plan)
    }

    /// The member that this change is about.
    pub fn member(&self) -> MemberId {
        match self {
            Self::Add { member, .. }
            | Self::Remove(member)
            | Self::Update { member, .. }
            | Self::Promote(member)
            | Self::Seat(member) => *member,
        }
    }
}

struct Table<'a> {
    members: &'a Members,
    seen: &'a Seen,
}

impl Table<'_> {
    fn find(&self, member: MemberId) -> Result<&Member, Rejection> {
        self.members.present.get(&member).ok_or(Rejection::MemberNotFound)
    }

    /// Voters, and members with a reserved seat: operators see both as voters.
    fn voters(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        let voters = self.members.present.iter().filter(|(_, member)| !member.is_learner);
        voters.map(|(id, member)| (*id, member))
    }

    /// The number of voters that have started and the number of all voters, each without `left_out`.
    fn started_without(&self, left_out: Option<MemberId>) -> (usize, usize) {
        let others = || self.voters().filter(|(id, _)| Some(*id) != left_out);
        let started = others().filter(|(_, member)| !member.name.is_empty()).count();
        (started, others().count())
    }

    /// The number of voters that answer, without `left_out`.
    fn connected_without(&self, left_out: Option<MemberId>) -> usize {
        let others = self.voters().filter(|(id, _)| Some(*id) != left_out);
        others.filter(|(id, _)| self.seen.connected.contains(id)).count()
    }

    /// Checks a new member. If it never starts, the present voters need a majority of the larger cluster, so enough of
    /// them must have started and must answer. A replaced member that is down doesn't count, so it can be replaced
    /// before it is removed.
    fn may_add(&self, is_learner: bool, leaving: Option<MemberId>) -> Result<(), Refused> {
        let leaving = leaving.filter(|id| !self.seen.connected.contains(id));
        let (started, voters) = self.started_without(leaving);
        let becomes_two = started == 1 && voters == 1;
        if !is_learner && !becomes_two && started < quorum(voters + 1) {
            return Err(Rejection::NotEnoughStarted.into());
        }
        if voters > 1 && self.connected_without(leaving) < quorum(voters + 1) {
            return Err(Refused::Unhealthy);
        }
        Ok(())
    }

    /// Checks the removal of a member: of the remaining voters, a majority must have started, and enough must answer.
    fn may_remove(&self, member: MemberId) -> Result<(), Refused> {
        if self.members.present.get(&member).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let (started, voters) = self.started_without(Some(member));
        if started < quorum(voters) {
            return Err(Rejection::NotEnoughStarted.into());
        }
        // Removing a member that is down doesn't take a working voter away.
        if !self.seen.connected.contains(&member) {
            return Ok(());
        }
        if self.connected_without(None) - 1 < 1 + voters / 2 {
            return Err(Refused::Unhealthy);
        }
        Ok(())
    }

    /// Checks the promotion of a learner: of the voters after it, a majority must have started.
    fn may_promote(&self, member: MemberId) -> Result<(), Refused> {
        let (started, voters) = self.started_without(Some(member));
        if started + 1 < quorum(voters + 1) {
            return Err(Rejection::NotEnoughStarted.into());
        }
        Ok(())
    }

    fn can_add(
        &self,
        member: MemberId,
        peer_urls: &[String],
        learners_max: Option<usize>,
    ) -> Result<(), Rejection> {
        if self.members.removed.contains(&member) {
            return Err(Rejection::MemberNotFound);
        }
        if self.members.present.contains_key(&member) {
            return Err(Rejection::MemberExists);
        }
        self.ensure_free(peer_urls, None)?;
        let learners = self.members.present.values().filter(|member| member.is_learner).count();
        if learners_max.is_some_and(|most| learners >= most) {
            return Err(Rejection::TooManyLearners);
        }
        Ok(())
    }

    /// Checks that no member except `but` has any of these URLs.
    fn ensure_free(&self, peer_urls: &[String], but: Option<MemberId>) -> Result<(), Rejection> {
        let others = self.members.present.iter().filter(|(id, _)| Some(**id) != but);
        let mut taken = others.flat_map(|(_, member)| &member.peer_urls);
        match taken.any(|url| peer_urls.contains(url)) {
            true => Err(Rejection::PeerUrlsExist),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
