//! Explains why a new cluster does not form: founders are missing, or refuse this member.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kvd_core::ids::{Index, MemberId};

use super::supervisor::Done;
use crate::cluster::Cluster;
use crate::peer::pool::CallError;

/// Checks until the first entry is applied. A founder that the others refuse keeps waiting, because they may be the
/// members of an old cluster that is being replaced host by host.
pub(super) async fn explain(cluster: Cluster, founders: BTreeMap<MemberId, Vec<String>>) -> Done {
    let limit = cluster.raft.round_timeout();
    let mut told_refusals = None;
    loop {
        tokio::time::sleep(limit).await;
        if cluster.view().at().index > Index(0) {
            return Done;
        }
        let others = founders.iter().filter(|(id, _)| **id != cluster.own_id());
        let greetings = others
            .map(async |(id, urls)| (urls.join(","), cluster.peers.greet(*id, urls, limit).await));
        let mut refusals = Vec::new();
        let mut silent = Vec::new();
        for (urls, answer) in join_all(greetings).await {
            match answer {
                Ok(_) => {}
                Err(CallError::Refused(reason)) => refusals.push(format!("{urls}: {reason}")),
                Err(error) => silent.push(format!("{urls}: {error}")),
            }
        }
        // All founders may be there and still be choosing a leader: on a busy machine that takes longer than one
        // timeout.
        let is_short = 2 * (founders.len() - silent.len() - refusals.len()) <= founders.len();
        if !is_short || told_refusals.replace(refusals.len()) == Some(refusals.len()) {
            continue;
        }
        let (refusals, silent) = (refusals.join("; "), silent.join("; "));
        if refusals.is_empty() {
            tracing::warn!(silent, "the new cluster waits for a quorum of its founding members");
        } else {
            tracing::warn!(
                refusals,
                silent,
                "the new cluster waits for a quorum of its founding members: some run with another \
                 --initial-cluster-token or --initial-cluster; unless they are about to be replaced, correct these \
                 flags, or join them with `kvctl member add` and --initial-cluster-state=existing"
            );
        }
    }
}
