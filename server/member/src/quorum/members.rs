//! Changes of the cluster's membership, planned by the leader. Each change is one entry, and a new voter votes only
//! once it has caught up: a voter that must agree before it has started would block the cluster for ever.
//!
//! ```text
//!   1 service/cluster   a linearizable read, then an id from peer URLs and log index, so that no id is used twice
//!   2 quorum/members    to the leader, forwarded like a write
//!   3 core/members      the leader: a read barrier, then plan(members, membership, who answers) -> plan or refusal
//!   4 raft/membership   one entry with the whole new membership, and ReserveSeat for a new voter; only if nothing
//!                       has changed since 3
//!   5 core/tables       members and removed ids follow the entry; the answer is the View that has it
//!   6 tasks/duties      the leader: a new voter gets its vote once it lacks at most 1,000 entries
//! ```
//!
//! - Clients see a new voter as a voter from the start. A member that was added as a learner stays one until a client
//!   promotes it.
//! - Only the leader knows how far each member is; `progress.rs` reports it (`proto/kvd/members.proto`).
//!   `kvctl member join` and `replace` use only these calls.
//! - When a member learns of its removal (`tasks/removal.rs`), its clients' requests end at once, and its process ends
//!   with exit code 0.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::OptionFuture;
use kvd_core::excess::check_members;
use kvd_core::ids::MemberId;
use kvd_core::members::{MemberChange, Refused, Rules};
use kvd_core::outcome::Applied;
use kvd_core::tables::Members;
use kvd_proto::peer::change_members_request::Change;
use kvd_proto::peer::not_appended::Reason;
use kvd_proto::peer::outcome::Result as Reply;
use kvd_proto::peer::{AddMember, ChangeMembersRequest, Outcome, UpdateMember};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::attempt::{Attempt, timed_out, until_applied};
use super::forward::Forwarder;
use super::propose::refusal;
use crate::cluster::Cluster;
use crate::config::MemberConfig;
use crate::error::{RequestError, Unavailable};
use crate::handover;
use crate::raft::HandoverError;

/// Changes the membership for this member's clients, and for the other members' clients when this member leads.
pub(crate) struct MemberChanges {
    cluster: Cluster,
    forwarder: Forwarder,
    rules: Rules,
    /// How long a request may take.
    timeout: Duration,
}

impl MemberChanges {
    pub(crate) fn new(cluster: Cluster, forwarder: Forwarder, config: &MemberConfig) -> Self {
        Self { cluster, forwarder, rules: config.rules, timeout: config.limits.request_timeout() }
    }

    /// Has the leader make a change, and returns the members after it.
    ///
    /// An attempt with an unknown outcome is repeated, because no change can be made twice. The members then show
    /// whether one of the attempts has made it.
    pub(crate) async fn change(&self, change: MemberChange) -> Result<Members, RequestError> {
        let (cluster, is_in_doubt) = (&self.cluster, AtomicBool::new(false));
        check_members(&cluster.view(), &change)?;
        // The other members send no entries to a removed member, so it never sees the entry.
        let leaves = change == MemberChange::Remove(cluster.own_id());
        let is_made =
            || change.is_made(cluster.view().members()) || leaves && cluster.peers.is_removed();
        let (was_made, before) = (is_made(), cluster.raft.leader());
        let deadline = Instant::now() + self.timeout + cluster.peers.timing().handover();
        let attempt = || async {
            let attempt = self.attempt(&change).await;
            let is_unknown = matches!(attempt, Attempt::Unknown);
            is_in_doubt.fetch_or(is_unknown, Ordering::Relaxed);
            if is_unknown { Attempt::NotAppended } else { attempt }
        };
        let made = async {
            let applied = until_applied(cluster, deadline, attempt).await?;
            if !leaves {
                tokio::select! {
                    biased;
                    visible = timeout_at(deadline, cluster.published.visible(applied.log_id.index)) => {
                        visible.map_err(|_elapsed| timed_out(cluster, before))?;
                    }
                    () = cluster.peers.told_removed() => return Err(Unavailable::Stopped.into()),
                }
            }
            Ok::<_, RequestError>(applied.outcome?)
        };
        match made.await {
            Err(error) if was_made || !is_in_doubt.load(Ordering::Relaxed) => return Err(error),
            Err(_) if !is_made() => return Err(Unavailable::TimeoutLeaderFail.into()),
            _ => {}
        }
        let mut members = cluster.view().members().clone();
        if leaves {
            members.present.remove(&cluster.own_id());
        }
        Ok(members)
    }

    async fn attempt(&self, change: &MemberChange) -> Attempt {
        match self.cluster.raft.leader() {
            None => Attempt::NotAppended,
            Some(led) if led.leader == self.cluster.own_id() => self.change_here(change).await,
            Some(led) => self.forwarder.change(led, to_request(change)).await,
        }
    }

    /// Makes the change, as the leader. A new leader has not heard from every member yet, so if too few seem to answer,
    /// it checks again for as long as that may take.
    pub(crate) async fn change_here(&self, change: &MemberChange) -> Attempt {
        let timing = self.cluster.peers.timing();
        let deadline = Instant::now() + timing.confirmation();
        loop {
            match self.change_once(change).await {
                Attempt::Refused(Unavailable::Unhealthy) if Instant::now() < deadline => {
                    tokio::time::sleep(timing.heartbeat).await;
                }
                ended => return ended,
            }
        }
    }

    /// Plans the change on top of all earlier changes, and proposes it.
    async fn change_once(&self, change: &MemberChange) -> Attempt {
        let Some(index) = self.cluster.raft.read_index().await else { return Attempt::NotAppended };
        let view = self.cluster.published.at_least(index).await;
        let membership = view.membership();
        let plan =
            change.plan(view.members(), &membership.1, self.rules, &self.cluster.raft.seen());
        let plan = match plan {
            Ok(plan) => plan,
            Err(Refused::Rejected(rejection)) => {
                return Attempt::Applied(Applied::refused(view.at(), view.revision(), rejection));
            }
            Err(Refused::Unhealthy) => return Attempt::Refused(Unavailable::Unhealthy),
        };
        if *change == MemberChange::Remove(self.cluster.own_id()) {
            return self.leave_lead().await;
        }
        let spread = self.cluster.raft.own_leadership().map(|it| self.cluster.unlogged.spread(it));
        if OptionFuture::from(spread).await.flatten().is_none() {
            return Attempt::NotAppended;
        }
        self.cluster.raft.change_membership(membership, plan).await.into()
    }

    /// A leader that is to be removed hands leadership over first, and the next leader removes it. So the cluster
    /// always has a leader.
    async fn leave_lead(&self) -> Attempt {
        match self.cluster.handovers.resign(handover::Reason::Removed).await {
            Ok(_next) => {}
            Err(HandoverError::NoSuccessor) => return Attempt::Refused(Unavailable::Unhealthy),
            Err(error) => {
                tracing::warn!(%error, "this leader is to be removed, but could not hand over leadership");
            }
        }
        Attempt::NotAppended
    }

    /// Answers a member that forwarded a change. Only the leader does this; it never forwards the change again.
    pub(crate) async fn serve_change(
        &self,
        request: ChangeMembersRequest,
    ) -> Result<Outcome, Status> {
        let change = from_request(request).ok_or_else(|| Status::invalid_argument("no change"))?;
        let reply = match self.change_here(&change).await {
            Attempt::Applied(applied) => Reply::Applied(kvd_core::codec::encode_outcome(&applied)),
            Attempt::NotAppended => return Ok(refusal(Reason::NotLeader)),
            Attempt::Refused(Unavailable::Unhealthy) => return Ok(refusal(Reason::Unhealthy)),
            // If this member is stopping, it may have appended the change before.
            Attempt::Refused(_) | Attempt::Unknown => Reply::Unknown(true),
        };
        Ok(Outcome { result: Some(reply), revision_before: None })
    }
}

fn to_request(change: &MemberChange) -> ChangeMembersRequest {
    let change = match change.clone() {
        MemberChange::Add { member, peer_urls, is_learner, leaving } => {
            let leaving = leaving.map_or(0, |leaving| leaving.0);
            Some(Change::Add(AddMember { member_id: member.0, peer_urls, is_learner, leaving }))
        }
        MemberChange::Remove(member) => Some(Change::Remove(member.0)),
        MemberChange::Update { member, peer_urls } => {
            Some(Change::Update(UpdateMember { member_id: member.0, peer_urls }))
        }
        MemberChange::Promote(member) => Some(Change::Promote(member.0)),
        // Only the leader plans this change, so it is never forwarded.
        MemberChange::Seat(_) => None,
    };
    ChangeMembersRequest { change }
}

fn from_request(request: ChangeMembersRequest) -> Option<MemberChange> {
    Some(match request.change? {
        Change::Add(AddMember { member_id, peer_urls, is_learner, leaving }) => {
            let leaving = (leaving > 0).then_some(MemberId(leaving));
            MemberChange::Add { member: MemberId(member_id), peer_urls, is_learner, leaving }
        }
        Change::Remove(member) => MemberChange::Remove(MemberId(member)),
        Change::Update(UpdateMember { member_id, peer_urls }) => {
            MemberChange::Update { member: MemberId(member_id), peer_urls }
        }
        Change::Promote(member) => MemberChange::Promote(MemberId(member)),
    })
}
