//! Logs changes of contact between members: a leader logs which members stop answering, and every member logs when it
//! loses the leader and when it has one again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::ids::MemberId;
use tokio::time::Instant;

use crate::node::Node;
use crate::shutdown::Shutdown;

/// Pause between two checks for a leader while a call waits for one.
const LOOK: Duration = Duration::from_millis(20);

/// As leader, logs which members stopped answering and why, and which answer again.
pub(crate) async fn tell_silence(node: Arc<Node>, shutdown: Shutdown) {
    let pause = Duration::from_millis(node.limits.election_ms);
    let mut silent = BTreeSet::new();
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = shutdown.begun() => return,
        }
        let now = node.silent_members();
        for member in now.difference(&silent) {
            let (name, reason) = (node.name_of(*member), node.proposer.peers.why(*member).await);
            tracing::warn!(%member, name, reason, "this member does not answer");
        }
        if node.raft.own_leadership().is_some() {
            for member in silent.difference(&now) {
                let name = node.name_of(*member);
                tracing::info!(%member, name, "this member answers again, or was removed");
            }
        }
        silent = now;
    }
}

/// Logs when this member has had no leader for longer than an election takes, and when it has one again.
pub(crate) async fn tell_majority(node: Arc<Node>, shutdown: Shutdown) {
    let patience = 2 * Duration::from_millis(node.limits.election_ms);
    let (mut last_led, mut is_told) = (Instant::now(), false);
    loop {
        tokio::select! {
            () = tokio::time::sleep(patience / 8) => {}
            () = shutdown.begun() => return,
        }
        if let Some(leader) = node.leader() {
            if std::mem::take(&mut is_told) {
                let name = node.name_of(leader);
                tracing::info!(%leader, name, "there is a leader again: this member serves writes");
            }
            last_led = Instant::now();
        } else if !is_told && last_led.elapsed() >= patience {
            is_told = true;
            let others = node.others_and_why().await;
            tracing::warn!(
                others,
                "no leader: this member reaches no majority of the cluster; writes and linearizable reads wait for one"
            );
        }
    }
}

impl Node {
    /// Whether there is a leader, or one is elected in time. When a leader dies, the members notice at once, and its
    /// clients reconnect to this member at the same moment.
    pub(crate) async fn is_led_within(&self, patience: Duration) -> bool {
        let mut changes = self.raft.leadership_changes();
        let led = async {
            while self.leader().is_none() {
                // A new leader is known only after a majority answered it, and no notification tells of that.
                let _sooner = tokio::time::timeout(LOOK, changes.changed()).await;
            }
        };
        tokio::time::timeout(patience, led).await.is_ok()
    }

    /// Why each of the other members does or does not answer.
    async fn others_and_why(&self) -> String {
        let view = self.view();
        let others = view.membership().1.nodes.keys().filter(|id| **id != self.own.member_id);
        let looks = others.map(async |id| {
            format!("{} {id} at {}", self.name_of(*id), self.proposer.peers.why(*id).await)
        });
        join_all(looks).await.join("; ")
    }

    /// A member's name; empty until the member has published it.
    pub(crate) fn name_of(&self, member: MemberId) -> String {
        let view = self.view();
        view.members().present.get(&member).map(|member| member.name.clone()).unwrap_or_default()
    }

    /// Members from which this leader has heard nothing for an election timeout; none if this member does not lead.
    fn silent_members(&self) -> BTreeSet<MemberId> {
        if self.raft.own_leadership().is_none() {
            return BTreeSet::new();
        }
        let (view, seen) = (self.view(), self.raft.seen());
        let members = view.membership().1.nodes.keys().copied();
        members.filter(|member| !seen.connected.contains(member)).collect()
    }
}
