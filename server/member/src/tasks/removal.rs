//! Stops a member that was removed from its cluster. The member learns of its removal from its own log. If the others
//! no longer send it entries, it learns of it from their answers: each of them refuses its calls for this reason
//! ([`crate::peer::line`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::datadir::Marker;
use tokio::time::Instant;

use crate::limits::GREETING;
use crate::node::Node;
use crate::shutdown::Shutdown;

/// Members with their peer URLs.
type Members = BTreeMap<MemberId, Vec<String>>;

/// Stops this member once it no longer belongs to the cluster. A member that misses its leader asks the others for the
/// reason: at once, then once per election timeout.
///
/// Until its state contains the member itself, it asks those that it was started with. A new member may be removed before
/// it has applied any entry.
pub(crate) async fn notice(node: Arc<Node>, started_with: Members, shutdown: Shutdown) {
    let look = Duration::from_millis(node.limits.heartbeat_ms);
    let pause = Duration::from_millis(node.limits.election_ms);
    let mut asked: Option<Instant> = None;
    let peers = &node.proposer.peers;
    loop {
        tokio::select! {
            () = tokio::time::sleep(look) => {}
            () = peers.told_removed() => return leave(&node).await,
            () = shutdown.begun() => return,
        }
        if active(Mutant::RemovedGoesOn) {
            continue;
        }
        let view = node.view();
        let nodes = &view.membership().1.nodes;
        if !nodes.is_empty() {
            peers.keep(|member| nodes.contains_key(&member));
        }
        if view.members().removed.contains(&node.own.member_id) {
            return leave(&node).await;
        }
        if node.raft.misses_leader() && asked.is_none_or(|asked| asked.elapsed() >= pause) {
            let has_joined = nodes.contains_key(&node.own.member_id);
            ask(&node, if has_joined { nodes } else { &started_with }).await;
            asked = Some(Instant::now());
        }
    }
}

/// Asks the other members whether this one was removed; [`crate::peer::pool::Peers::is_removed`] has the answer.
pub(crate) async fn ask(node: &Node, members: &Members) {
    let others = members.iter().filter(|(id, _)| **id != node.own.member_id);
    // Clients may wait for these answers.
    let limit = Duration::from_millis(node.limits.election_ms).min(GREETING);
    join_all(others.map(|(id, urls)| node.proposer.peers.greet(*id, urls, limit))).await;
}

/// Stops this member for good. The removal is noted on disk first, because at the next start there may be no other
/// member left to report it.
async fn leave(node: &Node) {
    tracing::warn!(member = %node.own.member_id, "this member was removed from the cluster and stops");
    node.proposer.peers.note_removed();
    let markers = node.markers.clone();
    if let Some(Err(error)) = node.readers.run(move || markers.write(&Marker::Removed(true))).await
    {
        tracing::warn!(%error, "could not note on disk that this member was removed");
    }
    node.removed.begin();
}
