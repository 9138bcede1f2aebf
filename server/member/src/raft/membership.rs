//! Membership changes, and the leader's view of the members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvd_core::command::{Command, Membership, Proposal};
use kvd_core::ids::{Index, LogId, MemberId};
use kvd_core::members::{Plan, Seen};
use kvd_core::{codec, outcome};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::{ChangeMembers, Instant as _};
use tokio::time::Instant;

use super::types::{self, Payload, PeerNode, TypeConfig};
use super::{Raft, WriteError};

type Answer =
    Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

impl Raft {
    /// Puts a membership into force by a single entry: a change in two steps could wait for ever for a voter that has
    /// not started. The current membership must still be the one that the plan was made from, and a majority must hold
    /// an entry of this leader. Returns after the change was applied here.
    pub(crate) async fn change_membership(
        &self,
        from: &(Option<LogId>, Membership),
        plan: Plan,
    ) -> Result<outcome::Applied, WriteError> {
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: from.0.and_then(types::raft_log_id),
        };
        let moved = moved(&from.1, &plan.membership);
        let answer = if moved.is_empty() {
            let Ok(membership) = types::raft_membership(&plan.membership) else {
                return Err(WriteError::NotAppended);
            };
            let payload = Payload { proposal: plan.command.map(encode), ..Payload::default() };
            self.inner.append_membership(membership, payload, [unchanged]).await
        } else {
            let nodes = ChangeMembers::SetNodes(moved);
            self.inner.change_membership_if(nodes, true, [unchanged]).await
        };
        sorted(answer)
    }

    /// The members that answer this leader, and those with an almost complete log.
    pub(crate) fn seen(&self) -> Seen {
        let (followers, last) = (self.followers(), self.last().0);
        let responding = followers.iter().filter(|(_, it)| it.responds);
        // A learner may vote once it has nine tenths of the leader's log. One that no longer answers would, as a voter,
        // cost the others their majority.
        let is_in_sync = |at: Index| at.0.saturating_mul(10) >= last.saturating_mul(9);
        let in_sync = responding.clone().filter(|(_, it)| it.matched.is_some_and(is_in_sync));
        Seen {
            connected: responding.map(|(id, _)| *id).chain([self.own]).collect(),
            in_sync: in_sync.map(|(id, _)| *id).chain([self.own]).collect(),
        }
    }

    /// The peer URLs in the newest membership of the log, committed or not.
    pub(crate) fn peer_urls(&self) -> BTreeMap<MemberId, Vec<String>> {
        let metrics = self.inner.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.map(|(id, node)| (MemberId(*id), node.peer_urls.clone())).collect()
    }

    /// The number of members in that membership. Unlike the metrics, it is right from the start on.
    pub(crate) async fn member_count(&self) -> Option<usize> {
        let count =
            self.inner.with_raft_state(|it| it.membership_state.effective().nodes().count());
        count.await.ok()
    }

    /// The voters in that membership.
    pub(crate) fn voters(&self) -> BTreeSet<MemberId> {
        let metrics = self.inner.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().map(MemberId).collect()
    }

    /// The newest entry that a member acknowledged to this leader.
    pub(crate) fn acknowledged_by(&self, member: MemberId) -> Option<LogId> {
        let metrics = self.inner.metrics();
        let metrics = metrics.borrow_watched();
        let acknowledged = metrics.replication.as_ref()?.get(&member.0)?.as_ref();
        acknowledged.map(types::log_id)
    }

    /// The other members, as this leader sees them; empty if this member does not lead.
    pub(crate) fn followers(&self) -> BTreeMap<MemberId, Follower> {
        let metrics = self.inner.metrics();
        let metrics = metrics.borrow_watched();
        let (Some(replication), Some(heartbeat)) = (&metrics.replication, &metrics.heartbeat)
        else {
            return BTreeMap::new();
        };
        let others = replication.iter().filter(|(id, _)| **id != self.own.0);
        let follower = |(id, matched): (&u64, &Option<types::RaftLogId>)| {
            let matched = matched.as_ref().map(|matched| types::log_id(matched).index);
            let silent = heartbeat.get(id).and_then(Option::as_ref).map(|at| at.elapsed());
            let (id, at) = (MemberId(*id), silent.and_then(|it| Instant::now().checked_sub(it)));
            let limit = self.peers.timing_to(id).unacknowledged();
            let responds = at.is_some_and(|at| self.peers.presence().ran_since(at) <= limit);
            (id, Follower { matched, silent, responds })
        };
        others.map(follower).collect()
    }
}

/// Another member, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Follower {
    /// The last entry that the member is known to hold.
    pub matched: Option<Index>,
    /// Time since its last answer; `None` if it never answered this leader.
    pub silent: Option<Duration>,
    /// Whether that answer is recent.
    pub responds: bool,
}

fn encode(command: Command) -> bytes::Bytes {
    codec::encode_proposal(&Proposal::internal(command))
}

/// Members whose peer URLs changed: openraft takes such a change by another call than the others.
fn moved(before: &Membership, after: &Membership) -> BTreeMap<u64, PeerNode> {
    let nodes = after.nodes.iter();
    let moved = nodes.filter(|(id, urls)| before.nodes.get(id).is_some_and(|known| known != *urls));
    moved.map(|(id, urls)| (id.0, PeerNode { peer_urls: urls.clone() })).collect()
}

/// Sorts errors by whether the log saw the change. Those listed here refuse it before that, and are temporary: another
/// change is in progress, the leader is too new, or the membership is no longer the one that the plan was made from.
fn sorted(answer: Answer) -> Result<outcome::Applied, WriteError> {
    match answer {
        Ok(response) => Ok(response.data),
        Err(RaftError::APIError(
            ClientWriteError::ForwardToLeader(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_),
        )) => Err(WriteError::NotAppended),
        Err(RaftError::Fatal(openraft::errors::Fatal::Stopped)) => Err(WriteError::Stopped),
        Err(_) => Err(WriteError::Unknown),
    }
}
