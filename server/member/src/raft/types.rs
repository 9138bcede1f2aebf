//! openraft's type parameters, and conversions between its types and kvd's.
//!
//! kvd's index is openraft's + 1, so that zero means "nothing" and the first entry is 1, as in etcd. A log id keeps the
//! leader's node, because two leaders may exist in one term.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use kvd_core::command::{Entry, Membership};
use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_core::outcome::Applied;
use kvd_storage::log::{StoredVote, StoredVoteError, Vote};
use openraft::impls::TokioRuntime;
use openraft::impls::leader_id_adv::LeaderId;

use super::Leadership;
use super::payload::Malformed;

openraft::declare_raft_types!(
    /// openraft's view of kvd.
    pub(crate) TypeConfig:
        D = Proposed,
        R = Applied,
        NodeId = u64,
        Node = PeerNode,
        Payload = Payload,
        AsyncRuntime = TokioRuntime,
);

pub(crate) type RaftLogId = openraft::LogId<LeaderId<u64, u64>>;
pub(crate) type RaftEntry = openraft::Entry<LeaderId<u64, u64>, Payload>;
pub(crate) type RaftMembership = openraft::Membership<u64, PeerNode>;
pub(crate) type RaftStoredMembership =
    openraft::StoredMembership<LeaderId<u64, u64>, RaftMembership>;
pub(crate) type RaftVote = openraft::impls::Vote<LeaderId<u64, u64>>;

/// The bytes that the log stores of a vote.
pub(crate) fn to_stored(vote: &RaftVote) -> Vote {
    let (term, node) = (Term(vote.leader_id.term), MemberId(vote.leader_id.node_id));
    StoredVote { term, node, committed: vote.committed }.encode()
}

/// The vote that the log stores.
pub(crate) fn from_stored(vote: &Vote) -> Result<RaftVote, StoredVoteError> {
    let said = StoredVote::decode(vote)?;
    let leader_id = LeaderId { term: said.term.0, node_id: said.node.0 };
    Ok(RaftVote { leader_id, committed: said.committed })
}

/// An encoded proposal of the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposed {
    pub(crate) bytes: Bytes,
    /// Set if another member forwarded the proposal, and follows it in its own log.
    pub(crate) claim: Option<Claim>,
}

impl From<Bytes> for Proposed {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, claim: None }
    }
}

/// The conditions under which a member forwards a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    /// No other leadership may append the proposal.
    pub(super) leadership: Leadership,
    pub(super) ticket: Ticket,
}

/// Identifies a forwarded proposal; see [`super::tickets`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// A random number of the forwarding process; never zero.
    pub(super) sender: u64,
    pub(super) number: u64,
}

impl Ticket {
    /// The entry may have had any ticket. This is the default.
    pub(super) const UNKNOWN: Self = Self { sender: 0, number: 0 };
    /// The proposal came without a claim.
    pub(super) const LOCAL: Self = Self { sender: 0, number: 1 };
}

impl fmt::Display for Proposed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// The peer URLs of a member, which openraft needs before the member has a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerNode {
    /// Peer URLs.
    pub(crate) peer_urls: Vec<String>,
}

/// The content of an entry: a proposal, a membership, both (a change of members is a single entry) or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Payload {
    /// An encoded proposal.
    pub(crate) proposal: Option<Bytes>,
    /// The membership that the entry puts into force.
    pub(crate) membership: Option<RaftMembership>,
    /// The proposal's ticket. It is no part of the encoded payload.
    pub(crate) ticket: Ticket,
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.proposal, &self.membership) {
            (None, None) => write!(f, "blank"),
            (Some(proposal), None) => write!(f, "{} bytes", proposal.len()),
            (None, Some(membership)) => write!(f, "{membership}"),
            (Some(proposal), Some(membership)) => {
                write!(f, "{} bytes and {membership}", proposal.len())
            }
        }
    }
}

impl openraft::entry::RaftPayload for Payload {
    type D = Proposed;
    type Membership = RaftMembership;

    fn blank() -> Self {
        Self::default()
    }

    fn with_normal(self, data: Proposed) -> Self {
        let ticket = data.claim.map_or(Ticket::LOCAL, |claim| claim.ticket);
        Self { proposal: Some(data.bytes), ticket, ..self }
    }

    fn with_membership(self, membership: RaftMembership) -> Self {
        Self { membership: Some(membership), ..self }
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        self.membership.clone()
    }
}

/// kvd's log id for openraft's.
pub(crate) fn log_id(id: &RaftLogId) -> LogId {
    LogId {
        term: Term(id.leader_id.term),
        node: MemberId(id.leader_id.node_id),
        index: Index(id.index + 1),
    }
}

/// openraft's log id for kvd's; `None` for kvd's "nothing".
pub(crate) fn raft_log_id(id: LogId) -> Option<RaftLogId> {
    let index = id.index.0.checked_sub(1)?;
    Some(RaftLogId::new(LeaderId { term: id.term.0, node_id: id.node.0 }, index))
}

/// kvd's membership for openraft's.
pub(crate) fn membership(of: &RaftMembership) -> Membership {
    Membership {
        voters: of
            .get_joint_config()
            .iter()
            .map(|voters| voters.iter().map(|id| MemberId(*id)).collect())
            .collect(),
        nodes: of.nodes().map(|(id, node)| (MemberId(*id), node.peer_urls.clone())).collect(),
    }
}

/// openraft's membership for kvd's; an error if a voter has no address.
pub(crate) fn raft_membership(of: &Membership) -> Result<RaftMembership, Malformed> {
    if of.voters.is_empty() {
        return Ok(RaftMembership::default());
    }
    let nodes: BTreeMap<_, _> = of
        .nodes
        .iter()
        .map(|(id, peer_urls)| (id.0, PeerNode { peer_urls: peer_urls.clone() }))
        .collect();
    let voters = of.voters.iter().map(|voters| voters.iter().map(|id| id.0).collect()).collect();
    Ok(RaftMembership::new(voters, nodes)?)
}

/// A membership with the log id of its entry.
pub(crate) fn stored_membership(
    of: &(Option<LogId>, Membership),
) -> Result<RaftStoredMembership, Malformed> {
    Ok(RaftStoredMembership::new(of.0.and_then(raft_log_id), raft_membership(&of.1)?))
}

/// The entry as the core applies it.
pub(crate) fn entry(of: RaftEntry) -> Entry {
    Entry {
        log_id: log_id(&of.log_id),
        proposal: of.payload.proposal,
        membership: of.payload.membership.as_ref().map(membership),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two leaders may exist in one term; without the node their entries would look equal.
    #[test]
    fn an_entrys_name_keeps_its_leader() {
        let id = |term, node, index| LogId {
            term: Term(term),
            node: MemberId(node),
            index: Index(index),
        };
        for name in [id(3, 7, 1), id(3, 8, 1), id(4, 7, 9)] {
            assert_eq!(raft_log_id(name).map(|there| log_id(&there)), Some(name));
        }
        assert_ne!(raft_log_id(id(3, 7, 1)), raft_log_id(id(3, 8, 1)));
        assert_eq!(raft_log_id(id(3, 7, 0)), None, "openraft counts from zero, we from one");
    }
}
