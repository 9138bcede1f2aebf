//! Explains why a new cluster does not form: founders are missing, or refuse this member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::ids::{Index, MemberId};

use crate::node::Node;
use crate::peer::pool::CallError;
use crate::shutdown::Shutdown;

/// Checks until the first entry is applied. If most founders refuse this member, its flags are wrong, and it stops.
pub(crate) async fn explain(
    node: Arc<Node>,
    founders: BTreeMap<MemberId, Vec<String>>,
    shutdown: Shutdown,
) {
    let limit = Duration::from_millis(node.limits.election_ms);
    let mut is_told = false;
    loop {
        tokio::select! {
            () = tokio::time::sleep(limit) => {}
            () = shutdown.begun() => return,
        }
        if node.view().at().index > Index(0) {
            return;
        }
        let others = founders.iter().filter(|(id, _)| **id != node.own.member_id);
        let greetings = others.map(|(id, urls)| node.proposer.peers.greet(*id, urls, limit));
        let (mut refusals, mut silent) = (Vec::new(), Vec::new());
        for answer in join_all(greetings).await {
            match answer {
                Ok(_) => {}
                Err(CallError::Refused(reason)) => refusals.push(reason),
                Err(error) => silent.push(error.to_string()),
            }
        }
        if 2 * refusals.len() > founders.len() {
            return node.fatal.raise(format!(
                "{}; --initial-cluster and --initial-cluster-token must be the same on all founding members; to join a \
                 cluster that runs already, add this member with `kvctl member add` and start it with \
                 --initial-cluster-state=existing",
                refusals.swap_remove(0)
            ));
        }
        // All founders may be there and still be choosing a leader: on a busy machine that takes longer than one
        // timeout.
        let is_short = 2 * (founders.len() - silent.len() - refusals.len()) <= founders.len();
        if is_short && !is_told {
            is_told = true;
            tracing::warn!(
                silent = silent.len(), reasons = ?silent, refusals = ?refusals,
                "the new cluster waits for a majority of its founding members"
            );
        }
    }
}
