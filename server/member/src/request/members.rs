//! Operators' requests about members: changes of the membership, the members' progress, and moving the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_core::members::MemberChange;
use kvd_core::tables::Members;
use kvd_proto::members::ProgressReply;
use tokio::time::{Instant, sleep};

use crate::availability::Availability;
use crate::cluster::Cluster;
use crate::error::{MoveRefused, RequestError};
use crate::handles::Handles;
use crate::handover::Reason;
use crate::quorum::members::MemberChanges;
use crate::quorum::progress;
use crate::raft::SnapshotSender;
use crate::{Caller, audit};

/// Serves requests about members.
pub struct MemberRequests {
    cluster: Cluster,
    availability: Arc<Availability>,
    changes: Arc<MemberChanges>,
    snapshots: SnapshotSender,
    /// How long a request may take.
    timeout: Duration,
}

impl MemberRequests {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            changes: Arc::clone(&handles.changes),
            snapshots: handles.snapshots.clone(),
            timeout: handles.config.limits.request_timeout(),
        }
    }

    /// Changes the membership, and returns the members after the change.
    pub async fn change(
        &self,
        caller: &Caller,
        change: MemberChange,
    ) -> Result<Members, RequestError> {
        self.availability.check(caller)?;
        let audited = audit::Write::change(caller, &change);
        let members = self.changes.change(change).await;
        audited.end(&members);
        let members = members?;
        self.availability.fence().check()?;
        Ok(members)
    }

    /// Has all members reach these at their new peer URLs, and stores those once there is a leader. A URL counts only if
    /// that very member responds at it. Returns once all are stored.
    pub async fn relocate(&self, moved: &BTreeMap<MemberId, Vec<String>>) {
        loop {
            let listed = self.cluster.raft.peer_urls();
            let new_urls = |(id, urls): (&MemberId, &Vec<String>)| {
                (*id, moved.get(id).unwrap_or(urls).clone())
            };
            let mut wanted = BTreeMap::from_iter(listed.iter().map(new_urls));
            if wanted == listed && self.cluster.leader().is_some() {
                return;
            }
            let responding = self.cluster.peers.announce(&wanted).await;
            wanted.retain(|id, _| responding.contains(id));
            if let Some(change) = next_move(&listed, &wanted)
                && let Err(error) = self.changes.change(change).await
            {
                tracing::debug!(%error, "a new peer URL is not stored yet");
            }
            sleep(self.cluster.peers.timing().heartbeat).await;
        }
    }

    /// How much of the log each member has, as the leader sees it.
    pub async fn progress(&self, caller: &Caller) -> Result<ProgressReply, RequestError> {
        self.availability.check(caller)?;
        Ok(progress::ask(&self.cluster, &self.snapshots).await?)
    }

    /// The same for the metrics; `None` unless this member leads.
    pub fn progress_seen_here(&self) -> Option<ProgressReply> {
        progress::seen(&self.cluster, &self.snapshots)
    }

    /// Hands leadership to a voter. Returns whether that member leads afterwards. A sick voter is refused, because it
    /// would hand leadership back.
    pub async fn move_leader(
        &self,
        caller: &Caller,
        target: MemberId,
    ) -> Result<bool, MoveRefused> {
        if caller.has_gone() {
            return Ok(false);
        }
        if !self.cluster.leads() {
            return Err(MoveRefused::NotLeader);
        }
        if target == self.cluster.own_id() {
            return Ok(true);
        }
        let handovers = &self.cluster.handovers;
        let situation = handovers.situation();
        let responds = situation.present.get(&target).is_some_and(|it| it.matched.is_some());
        if !situation.voters.contains(&target) || !responds {
            return Err(MoveRefused::BadTransferee);
        }
        // A passing hiccup of the target is no reason to refuse.
        let deadline = Instant::now() + 2 * situation.timing.silence();
        while let Some(cause) = handovers.situation().objection_to(target) {
            if Instant::now() >= deadline {
                let (name, cause) = (self.cluster.name_of(target), cause.name());
                tracing::info!(%target, name, cause, "leadership is not moved to a sick member");
                return Err(MoveRefused::BadTransferee);
            }
            sleep(situation.timing.heartbeat).await;
        }
        let moved = handovers
            .hand_over(target, Reason::Requested, self.timeout + situation.timing.handover())
            .await;
        Ok(moved.is_ok_and(|leader| leader == target))
    }
}

/// The next change that brings the listed peer URLs closer to the wanted ones.
fn next_move(
    listed: &BTreeMap<MemberId, Vec<String>>,
    wanted: &BTreeMap<MemberId, Vec<String>>,
) -> Option<MemberChange> {
    let (&member, urls) = wanted.iter().find(|(id, urls)| listed.get(id) != Some(urls))?;
    let holder =
        listed.iter().find(|(id, own)| **id != member && own.iter().any(|it| urls.contains(it)));
    Some(match holder {
        // No two members may share a URL. The others keep reaching the holder, because it never responds at this one.
        Some((&member, _)) => {
            MemberChange::Update { member, peer_urls: vec![format!("unix://moved-{member}:0")] }
        }
        None => MemberChange::Update { member, peer_urls: urls.clone() },
    })
}
