//! Follows the contact between members. A leader logs which members stop answering. Every member logs when it loses the
//! leader and when it has one again, and asks the others for their versions.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::ids::MemberId;
use prometheus_client::metrics::counter::Counter;

use crate::cluster::Cluster;
use crate::peer::identity::OTHER_CLUSTER;
use crate::peer::pool::Standing;
use crate::raft::Leadership;

/// Time between two rounds of questions for versions. A member that starts tells its version without being asked.
const VERSIONS_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two checks for a new leader.
const LEADER_POLL: Duration = Duration::from_millis(200);

/// Keeps the versions of the other members up to date, and logs if they turn out to belong to another cluster.
pub(super) async fn follow_versions(cluster: Cluster) {
    let mut was_outside = false;
    loop {
        let others = cluster.view().membership().1.nodes.clone();
        let others = others.iter().filter(|(id, _)| **id != cluster.own_id());
        join_all(others.map(|(id, urls)| cluster.peers.ask(*id, urls, 2 * VERSIONS_INTERVAL)))
            .await;
        let members = cluster.raft.peer_urls();
        let foreign = members.iter();
        let foreign =
            foreign.filter(|(id, _)| cluster.peers.standing_with(**id) == Standing::Foreign);
        let foreign: Vec<String> = foreign.map(|(_, urls)| urls.join(",")).collect();
        // Start scripts delete the data after this error, so a stray member that leaves a quorum must not cause it.
        let is_outside = !foreign.is_empty() && 2 * foreign.len() >= members.len();
        if is_outside && !was_outside {
            tracing::warn!(
                error = OTHER_CLUSTER,
                urls = foreign.join(" "),
                "the members at these peer URLs belong to another cluster, so this member has no quorum"
            );
        }
        was_outside = is_outside;
        tokio::time::sleep(VERSIONS_INTERVAL).await;
    }
}

/// Counts changes of the leader, and logs and remembers each new leader.
pub(super) async fn follow_leadership(cluster: Cluster, leader_changes: Counter, founds: bool) {
    let mut changes = cluster.raft.leadership_changes();
    let mut known = None;
    loop {
        let now = cluster.raft.leader();
        if let Some(leadership) = now
            && known != now
        {
            known = now;
            leader_changes.inc();
            cluster.handovers.note_leader(leadership, founds);
            let Leadership { leader, term } = leadership;
            tracing::info!(%leader, name = cluster.name_of(leader), %term, "leader elected");
        }
        // A new leader is known only after a quorum answered it, and no notification tells of that.
        let _sooner = tokio::time::timeout(LEADER_POLL, changes.changed()).await;
    }
}

/// As leader, logs which members stopped answering and why, and which answer again.
pub(super) async fn tell_silence(cluster: Cluster) {
    let mut silent = BTreeSet::new();
    loop {
        tokio::time::sleep(cluster.raft.round_timeout()).await;
        let now = silent_members(&cluster);
        for member in now.difference(&silent) {
            let name = cluster.name_of(*member);
            // A member with a sick disk responds to everything but entries.
            let trouble = cluster.handovers.situation().trouble(*member);
            let reason = match trouble.filter(|trouble| trouble.is_sickness()) {
                Some(cause) => cause.name().to_owned(),
                None => cluster.peers.why(*member).await,
            };
            tracing::warn!(%member, name, reason, "this member does not respond");
        }
        if cluster.leads() {
            for member in silent.difference(&now) {
                let name = cluster.name_of(*member);
                tracing::info!(%member, name, "this member responds again, or was removed");
            }
        }
        silent = now;
    }
}

/// Logs when this member has had no leader for longer than an election takes, and when it has one again.
pub(super) async fn tell_quorum(cluster: Cluster) {
    let limit = 2 * cluster.raft.round_timeout();
    let mut is_told = false;
    loop {
        tokio::time::sleep(limit / 8).await;
        let without_leader = cluster.raft.without_leader();
        if let Some(leader) = cluster.leader() {
            if std::mem::take(&mut is_told) {
                let name = cluster.name_of(leader);
                tracing::info!(%leader, name, "there is a leader again: this member serves writes");
            }
        } else if !is_told && without_leader >= Some(limit) {
            is_told = true;
            let others = others_and_why(&cluster).await;
            tracing::warn!(
                others,
                "no leader: this member reaches no quorum; writes and linearizable reads wait for one"
            );
        }
    }
}

/// Why each of the other members does or does not answer.
async fn others_and_why(cluster: &Cluster) -> String {
    let view = cluster.view();
    let others = view.membership().1.nodes.keys().filter(|id| **id != cluster.own_id());
    let looks = others.map(async |id| {
        format!("{} {id} at {}", cluster.name_of(*id), cluster.peers.why(*id).await)
    });
    join_all(looks).await.join("; ")
}

/// Members from which this leader has heard nothing for an election timeout; none if this member does not lead.
fn silent_members(cluster: &Cluster) -> BTreeSet<MemberId> {
    if !cluster.leads() {
        return BTreeSet::new();
    }
    let view = cluster.view();
    let seen = cluster.raft.seen();
    let members = view.membership().1.nodes.keys().copied();
    members.filter(|member| !seen.connected.contains(member)).collect()
}
