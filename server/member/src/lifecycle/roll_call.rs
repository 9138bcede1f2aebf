//! Asks the other members what they know about this one, before it takes part.
//!
//! The member raises its vote to the greatest of theirs. AWAITED and REMOVED keep their responses, because they may be
//! absent at the next start.

use futures_util::future::join_all;
use kvd_core::ids::{LogId, MemberId};
use kvd_proto::peer::{self, HelloReply};
use kvd_storage::log::RaftLog;

use super::facts::{Members, RollCall};
use crate::peer::identity::Identity;
use crate::peer::pool::Peers;
use crate::peer::wire::from_log_id;
use crate::raft;

/// The responses of these members. One that is silent now, but knew another member under this one's id, refuses this
/// member later, and is refused by it.
pub(super) async fn greet(peers: &Peers, members: &Members) -> Vec<(MemberId, HelloReply)> {
    let greetings =
        members.iter().map(async |(id, urls)| Some((*id, peers.greet(*id, urls).await.ok()?)));
    join_all(greetings).await.into_iter().flatten().collect()
}

/// This member's peer URLs, if another process than this one responded there as this member.
pub(super) fn twin(
    replies: &[(MemberId, HelloReply)],
    own: MemberId,
    process: u64,
    members: &Members,
) -> Option<String> {
    replies.iter().find(|(id, reply)| *id == own && reply.process != process)?;
    Some(members.get(&own)?.join(","))
}

/// Asks all members, including the one at this member's own peer URLs. `process` tells this process from others, and
/// `applied` is the last entry of its state.
pub(super) async fn call(
    peers: &Peers,
    log: &RaftLog,
    own: Identity,
    process: u64,
    members: &Members,
    applied: LogId,
) -> RollCall {
    let replies = greet(peers, members).await;
    let urls = members.get(&own.member_id).map(|urls| urls.join(",")).unwrap_or_default();
    if replies.iter().all(|(id, _)| *id != own.member_id) && members.len() > 1 {
        tracing::warn!(
            member = %own.member_id, urls,
            "this member does not respond at its peer URL. If no other line reports a refused certificate: if it \
             moved, run `kvctl member update`, or `kvctl cluster recover` if all members moved; \
             if this data directory is another member's, start it with that member's flags"
        );
    }
    // A member that was restored separately from the same snapshot knows this one by another directory, and has another
    // history.
    let others = replies.iter().filter(|(id, _)| *id != own.member_id).map(|(_, reply)| reply);
    let others = others.filter(|reply| [0, own.incarnation.0].contains(&reply.known_incarnation));
    let newest = |entry: fn(&HelloReply) -> Option<peer::LogId>| {
        others.clone().filter_map(|reply| from_log_id(entry(reply)?)).max().unwrap_or_default()
    };
    RollCall {
        twin: twin(&replies, own.member_id, process, members),
        is_removed: peers.is_removed(),
        missed_vote: raft::missed_vote(log, others.clone().filter_map(|reply| reply.vote)),
        committed: newest(|reply| reply.committed),
        acknowledged: newest(|reply| reply.acknowledged),
        last: applied.max(log.state().last.unwrap_or_default()),
    }
}
