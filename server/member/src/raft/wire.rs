//! Converts between openraft's messages and the peers' protobuf.

use kvd_proto::peer;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use super::payload::{self, Malformed};
use super::types::{
    Payload, RaftEntry, RaftLogId, RaftVote, Ticket, TypeConfig, log_id, raft_log_id,
};
use crate::peer::wire::{from_log_id, to_log_id};

pub(crate) fn to_ballot(vote: &RaftVote) -> peer::Ballot {
    peer::Ballot {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub(crate) fn from_ballot(ballot: Option<peer::Ballot>) -> Result<RaftVote, Malformed> {
    let ballot = ballot.ok_or(Malformed::Missing("vote"))?;
    Ok(RaftVote {
        leader_id: LeaderId { term: ballot.term, node_id: ballot.node },
        committed: ballot.committed,
    })
}

pub(crate) fn to_id(id: &RaftLogId) -> peer::LogId {
    to_log_id(log_id(id))
}

pub(crate) fn from_id(id: Option<peer::LogId>) -> Option<RaftLogId> {
    id.and_then(from_log_id).and_then(raft_log_id)
}

pub(crate) fn to_append(request: AppendEntriesRequest<TypeConfig>) -> peer::AppendRequest {
    peer::AppendRequest {
        vote: Some(to_ballot(&request.vote)),
        previous: request.prev_log_id.as_ref().map(to_id),
        entries: request
            .entries
            .iter()
            .map(|entry| peer::LogEntry {
                log_id: Some(to_id(&entry.log_id)),
                payload: payload::encode(&entry.payload),
                ticket_sender: entry.payload.ticket.sender,
                ticket_number: entry.payload.ticket.number,
            })
            .collect(),
        committed: request.leader_commit.as_ref().map(to_id),
    }
}

pub(crate) fn from_append(
    request: peer::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, Malformed> {
    let entries = request.entries.into_iter().map(|entry| {
        let log_id = from_id(entry.log_id).ok_or(Malformed::Missing("log id"))?;
        let ticket = Ticket { sender: entry.ticket_sender, number: entry.ticket_number };
        Ok(RaftEntry { log_id, payload: Payload { ticket, ..payload::decode(entry.payload)? } })
    });
    Ok(AppendEntriesRequest {
        vote: from_ballot(request.vote)?,
        prev_log_id: from_id(request.previous),
        entries: entries.collect::<Result<_, Malformed>>()?,
        leader_commit: from_id(request.committed),
    })
}

pub(crate) fn to_append_reply(result: &AppendResult<TypeConfig>) -> peer::AppendReply {
    use peer::append_reply::Result as Reply;
    let result = match result {
        Ok(_last) => Reply::Success(true),
        Err(AppendError::Conflict { .. }) => Reply::Conflict(true),
        Err(AppendError::HigherVote(vote)) => Reply::HigherVote(to_ballot(vote)),
    };
    peer::AppendReply { result: Some(result) }
}

/// Reads the reply to a request with the entries after `previous`, up to `last`.
pub(crate) fn from_append_reply(
    reply: peer::AppendReply,
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
) -> Result<AppendResult<TypeConfig>, Malformed> {
    use peer::append_reply::Result as Reply;
    Ok(match reply.result.ok_or(Malformed::Missing("result"))? {
        Reply::Success(_) => Ok(last),
        Reply::Partial(upto) => Ok(from_id(Some(upto)).min(last).max(previous)),
        Reply::Conflict(_) => {
            // Without a previous entry there is nothing that the entries could conflict with.
            let log_id = previous.ok_or(Malformed::Missing("previous entry"))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        Reply::HigherVote(vote) => Err(AppendError::HigherVote(from_ballot(Some(vote))?)),
    })
}

pub(crate) fn to_vote(request: &VoteRequest<TypeConfig>, pre_vote: bool) -> peer::VoteRequest {
    peer::VoteRequest {
        vote: Some(to_ballot(&request.vote)),
        last: request.last_log_id.as_ref().map(to_id),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        transfer_from: request.leadership_transfer_from.as_ref().map(to_ballot),
        pre_vote,
    }
}

pub(crate) fn to_vote_reply(response: &VoteResponse<TypeConfig>) -> peer::VoteReply {
    peer::VoteReply {
        vote: Some(to_ballot(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(to_id),
    }
}

pub(crate) fn from_vote_reply(
    reply: peer::VoteReply,
) -> Result<VoteResponse<TypeConfig>, Malformed> {
    let vote = from_ballot(reply.vote)?;
    Ok(VoteResponse::new(vote, from_id(reply.last), reply.granted))
}

pub(crate) fn to_transfer(
    request: &TransferLeaderRequest<TypeConfig>,
) -> peer::TransferLeaderRequest {
    peer::TransferLeaderRequest {
        from: Some(to_ballot(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(to_id),
    }
}

pub(crate) fn from_transfer(
    request: peer::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, Malformed> {
    let from = from_ballot(request.from)?;
    Ok(TransferLeaderRequest::new(from, request.to, from_id(request.last)))
}
