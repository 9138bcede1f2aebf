//! Reads and writes a log while consensus does not run: before a member starts.

use kvd_core::codec::{Format, encode_proposal};
use kvd_core::command::{Command, Membership, Proposal};
use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_proto::peer::Ballot;
use kvd_storage::log::{LogEntry, LogError, RaftLog, StoredVote, StoredVoteError, Vote};

use super::payload::Malformed;
use super::types::{self, Payload};
use super::{payload, wire};
use crate::limits::APPEND_BYTES_MAX;

/// Why the content of a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableLog {
    /// The device failed, or a segment is damaged.
    #[error(transparent)]
    Log(#[from] LogError),
    /// An entry cannot be decoded.
    #[error(transparent)]
    Entry(#[from] Malformed),
    /// The vote cannot be decoded.
    #[error(transparent)]
    Vote(#[from] StoredVoteError),
    /// An entry before the last one is missing.
    #[error("the log misses entry {0}")]
    Gap(Index),
}

/// The vote in a log, in the form that other members are told.
pub(crate) fn ballot(log: &RaftLog) -> Option<Ballot> {
    let vote = types::from_stored(&log.state().vote?).ok()?;
    Some(wire::to_ballot(&vote))
}

/// Whether a leader's vote is at least as new as this log's: a member does not follow a leader that was replaced.
pub(crate) fn is_followed(log: &RaftLog, vote: Option<Ballot>) -> bool {
    let leader = |ballot: Ballot| (ballot.term, ballot.node);
    vote.map(leader) >= ballot(log).map(leader)
}

/// Whether a member has ever taken part in a cluster. A member that was only started has at most the entry that founds
/// its cluster, and votes for itself: no other member relies on anything that it said.
pub(crate) fn took_part(log: &RaftLog, own: MemberId) -> bool {
    let voted = ballot(log).is_some_and(|vote| vote.committed || vote.node != own.0);
    voted || log.state().last.is_some_and(|last| last.index > Index(1))
}

/// The greatest of other members' votes, if it is greater than this log's. If this member gave that vote and has lost
/// it since, it must not vote for less. Raising a vote is always safe: it is as if the candidate had asked again.
pub(crate) fn missed_vote(log: &RaftLog, told: impl Iterator<Item = Ballot>) -> Option<Vote> {
    let leader = |ballot: Ballot| (ballot.term, ballot.node);
    let (term, node) = told.map(leader).max()?;
    let is_missed = ballot(log).map(leader) < Some((term, node));
    is_missed.then(|| vote(term, MemberId(node)))
}

/// The newest membership that the log still has after an index, with the index of its entry. Blocks.
pub(crate) fn newest_membership(
    log: &RaftLog,
    after: Index,
) -> Result<Option<(Index, Membership)>, UnreadableLog> {
    let mut newest = None;
    visit(log, after, |entry| {
        let payload = payload::decode(entry.payload)?;
        let membership = payload.membership.as_ref().map(types::membership);
        newest = membership.map(|found| (entry.log_id.index, found)).or(newest.take());
        Ok(())
    })?;
    Ok(newest)
}

/// The oldest format of a data directory that has this entry.
pub(crate) fn format(entry: &LogEntry) -> Format {
    payload::decode(entry.payload.clone()).map_or(Format::NEWEST, |payload| {
        payload.proposal.as_ref().map_or(Format::First, Format::of_proposal)
    })
}

/// The oldest format that has all entries of the log after an index. Blocks.
pub(crate) fn newest_format(log: &RaftLog, after: Index) -> Result<Format, UnreadableLog> {
    let mut newest = Format::First;
    visit(log, after, |entry| {
        newest = newest.max(format(&entry));
        Ok(())
    })?;
    Ok(newest)
}

/// Passes each entry that the log still has after an index to `take`.
fn visit(
    log: &RaftLog,
    after: Index,
    mut take: impl FnMut(LogEntry) -> Result<(), UnreadableLog>,
) -> Result<(), UnreadableLog> {
    let state = log.state();
    let purged = state.purged.map_or(Index(0), |purged| purged.index);
    let (mut next, last) =
        (after.max(purged).next(), state.last.map_or(Index(0), |last| last.index));
    while next <= last {
        let entries = log.read(next, last.next(), APPEND_BYTES_MAX)?;
        let end = entries.last().ok_or(UnreadableLog::Gap(next))?;
        next = end.log_id.index.next();
        entries.into_iter().try_for_each(&mut take)?;
    }
    Ok(())
}

/// The vote and the entry that make a member the only one of its cluster. The entry comes after all others, in a term
/// in which no other member was elected, and the member votes for itself in that term. All earlier entries stay, and
/// are committed by the new one.
pub(crate) fn alone(
    log: &RaftLog,
    own: MemberId,
    peer_urls: Vec<String>,
    revisions_skipped: u64,
) -> Result<(Vote, LogEntry), UnreadableLog> {
    let state = log.state();
    let before = state.vote.as_ref().map(types::from_stored).transpose()?;
    let voted = before.map_or(0, |vote| vote.leader_id.term);
    let last = state.last.unwrap_or_default();
    let term = voted.max(last.term.0) + 1;
    let membership = Membership { voters: vec![[own].into()], nodes: [(own, peer_urls)].into() };
    let membership = types::raft_membership(&membership)?;
    let skip = Proposal::internal(Command::SkipRevisions(revisions_skipped));
    let proposal = (revisions_skipped > 0).then(|| encode_proposal(&skip));
    let payload =
        payload::encode(&Payload { membership: Some(membership), proposal, ..Payload::default() });
    let log_id = LogId { term: Term(term), node: own, index: last.index.next() };
    Ok((vote(term, own), LogEntry { log_id, payload }))
}

/// A vote that does not claim that the candidate was elected.
fn vote(term: u64, node: MemberId) -> Vote {
    StoredVote { term: Term(term), node, committed: false }.encode()
}
