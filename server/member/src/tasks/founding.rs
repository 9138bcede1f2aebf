//! Explains why a new cluster does not form: founders are missing, or refuse this member.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kvd_core::ids::{Index, MemberId};

use super::supervisor::Done;
use crate::cluster::Cluster;
use crate::peer::pool::CallError;

/// Most founders refuse this member; one of them gave this reason.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}; --initial-cluster and --initial-cluster-token must be the same on all founding members; to join a cluster \
     that runs already, add this member with `kvctl member add` and start it with --initial-cluster-state=existing"
)]
pub(super) struct Refused(String);

/// Checks until the first entry is applied. If most founders refuse this member, its flags are wrong, and it stops.
pub(super) async fn explain(
    cluster: Cluster,
    founders: BTreeMap<MemberId, Vec<String>>,
) -> Result<Done, Refused> {
    let limit = cluster.raft.round_timeout();
    let mut is_told = false;
    loop {
        tokio::time::sleep(limit).await;
        if cluster.view().at().index > Index(0) {
            return Ok(Done);
        }
        let others = founders.iter().filter(|(id, _)| **id != cluster.own_id());
        let greetings = others.map(|(id, urls)| cluster.peers.greet(*id, urls, limit));
        let mut refusals = Vec::new();
        let mut silent = Vec::new();
        for answer in join_all(greetings).await {
            match answer {
                Ok(_) => {}
                Err(CallError::Refused(reason)) => refusals.push(reason),
                Err(error) => silent.push(error.to_string()),
            }
        }
        if 2 * refusals.len() > founders.len() {
            return Err(Refused(refusals.swap_remove(0)));
        }
        // All founders may be there and still be choosing a leader: on a busy machine that takes longer than one
        // timeout.
        let is_short = 2 * (founders.len() - silent.len() - refusals.len()) <= founders.len();
        if is_short && !is_told {
            is_told = true;
            tracing::warn!(
                silent = silent.len(), reasons = ?silent, refusals = ?refusals,
                "the new cluster waits for a quorum of its founding members"
            );
        }
    }
}
