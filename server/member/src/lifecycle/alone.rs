//! `--force-new-cluster`: when a cluster has lost its majority for good, one member goes on alone, with its data and
//! its ids.
//!
//! The member appends one entry to its log, as the leader of a new term would, that makes it the only member. Nothing
//! is removed: every acknowledged write that is here stays, whether or not this member knew that it was committed. If
//! the process is killed before the entry is durable, nothing has changed; after that, the member is alone.
//!
//! - For `kvctl cluster recover`, the same entry skips revisions, so no kill can leave the member alone without that.
//! - The flag acts once: FORCED is written after the entry and before the member serves, and a start without the flag
//!   removes it.
//! - The flag is refused while a quorum runs. The refusal stands until an operator deletes `FORCE_REFUSED` or starts
//!   without the flag, because a supervisor would repeat the start until the quorum pauses.
//! - Once it has appended the entry, the member refuses all calls of the others, even before it applies the entry
//!   (`PeerSide::refuse_former_members`): a former member with a higher term could overwrite it.
//! - A removed member whose log is ahead of the entry in DROPPED ends with an error, and without etcd's words for a
//!   removal.

use futures_util::future::join_all;
use kvd_core::command::Membership;
use kvd_core::ids::MemberId;
use kvd_storage::log::RaftLog;
use tokio::time::Instant;

use super::error::StartError;
use super::facts::{Members, Survivors};
use super::log::durably;
use crate::peer::pool::Peers;
use crate::peer_side::PeerSide;
use crate::raft;

/// Finds out which other voters still run. `started_with` are the members in the flags.
pub(super) async fn survivors(
    peers: &Peers,
    own: MemberId,
    membership: Membership,
    started_with: &Members,
) -> Survivors {
    let peer_urls = membership.nodes.get(&own).or_else(|| started_with.get(&own)).cloned();
    let mut survivors = Survivors { membership, running: Vec::new(), peer_urls };
    let greetings = survivors.other_voters(own).into_iter().map(async |id| {
        let urls = survivors.membership.nodes.get(&id)?;
        responds(peers, id, urls).await.then_some(id)
    });
    let responses = join_all(greetings).await;
    survivors.running = responses.into_iter().flatten().collect();
    survivors
}

/// A member that does not respond may only be paused for a moment, unless its host refuses connections. One that has
/// lost its log responds, but cannot be part of a quorum.
async fn responds(peers: &Peers, id: MemberId, urls: &[String]) -> bool {
    peers.look_up(id, urls).await;
    let timing = peers.timing_to(id);
    let end = Instant::now() + timing.lost();
    loop {
        match peers.greet(id, urls).await {
            Ok(reply) => return !reply.repairs_log,
            Err(error) if error.is_refused() => return false,
            Err(_) if Instant::now() >= end => return false,
            Err(_) => tokio::time::sleep(timing.heartbeat).await,
        }
    }
}

/// Appends the entry that makes this member the only one, and returns once it is durable.
pub(super) async fn append(
    log: &RaftLog,
    peer_side: &PeerSide,
    own: MemberId,
    peer_urls: Vec<String>,
    removed: &[MemberId],
    revisions_skipped: u64,
) -> Result<(), StartError> {
    let (vote, entry) =
        raft::alone(log, own, peer_urls, revisions_skipped).map_err(StartError::Entry)?;
    let removed = Vec::from_iter(removed.iter().map(MemberId::to_string)).join(",");
    tracing::warn!(entry = %entry.log_id, removed, "--force-new-cluster: this member continues as the only member");
    if revisions_skipped == 0 && !removed.is_empty() {
        tracing::warn!(
            "if this member was behind, revisions repeat with other writes: restart all clients that watch, such as \
             kube-apiserver"
        );
    }
    peer_side.refuse_former_members(entry.log_id.index, [own].into());
    // Both are queued before either is durable, in this order.
    log.save_vote(vote, Box::new(|_with_the_entry| {}));
    durably(|done| log.append(vec![entry], done)).await
}
