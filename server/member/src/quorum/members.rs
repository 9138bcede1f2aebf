//! Changes of the cluster's membership, planned by the leader. Each change is one entry, and a new voter votes only
//! once it has caught up: a voter that must agree before it has started would block the cluster for ever.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::excess::check_members;
use kvd_core::ids::{Index, MemberId};
use kvd_core::members::{MemberChange, Refused};
use kvd_core::outcome::Applied;
use kvd_core::tables::Members;
use kvd_proto::peer::change_members_request::Change;
use kvd_proto::peer::not_appended::Reason;
use kvd_proto::peer::outcome::Result as Reply;
use kvd_proto::peer::{AddMember, ChangeMembersRequest, Outcome, UpdateMember};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::attempt::Attempt;
use super::propose::{Proposer, refusal};
use crate::error::{RequestError, Unavailable};
use crate::node::Node;
use crate::raft::Leadership;
use crate::shutdown::Shutdown;

/// A new voter has caught up if it lacks at most this many entries. It gets them within milliseconds, and until then it
/// cannot vote against another member.
const CAUGHT_UP: u64 = 1_000;

/// How often a leader checks whether a new voter has caught up.
const LOOK: Duration = Duration::from_millis(100);

impl Node {
    /// Has the leader make a change, and returns the members after it.
    pub(crate) async fn changed_members(
        &self,
        change: MemberChange,
    ) -> Result<Members, RequestError> {
        check_members(&self.view(), &change)?;
        let (proposer, own) = (&self.proposer, self.own.member_id);
        let (deadline, before) = (Instant::now() + proposer.timeout, proposer.raft.leader());
        let applied = proposer.until_applied(deadline, || proposer.change(&change)).await?;
        let leaves = change == MemberChange::Remove(own);
        // The other members do not send the entry to a removed member, so it never becomes visible here.
        if !leaves {
            proposer.until_visible(applied.log_id.index, deadline, before).await?;
        }
        applied.outcome?;
        let mut members = self.view().members().clone();
        if leaves {
            members.present.remove(&own);
        }
        Ok(members)
    }
}

impl Proposer {
    async fn change(&self, change: &MemberChange) -> Attempt {
        match self.raft.leader() {
            None => Attempt::NotAppended,
            Some(led) if led.leader == self.raft.own_id() => self.change_here(change).await,
            Some(led) => self.forwarder.change(led, to_request(change)).await,
        }
    }

    /// Waits until an entry is visible here.
    async fn until_visible(
        &self,
        index: Index,
        deadline: Instant,
        before: Option<Leadership>,
    ) -> Result<(), Unavailable> {
        tokio::select! {
            biased;
            visible = timeout_at(deadline, self.published.visible(index)) => {
                visible.map_err(|_elapsed| self.timed_out(before))
            }
            // The entry will never be visible here, because the others send no entries to a removed member.
            () = self.peers.told_removed() => Err(Unavailable::Stopped),
        }
    }

    /// Makes the change, as the leader. A new leader has not heard from every member yet, so if too few seem to answer,
    /// it checks again for up to an election timeout.
    pub(crate) async fn change_here(&self, change: &MemberChange) -> Attempt {
        let patience = Instant::now() + self.raft.round_timeout();
        loop {
            match self.change_once(change).await {
                Attempt::Refused(Unavailable::Unhealthy) if Instant::now() < patience => {
                    tokio::time::sleep(LOOK).await;
                }
                ended => return ended,
            }
        }
    }

    /// Plans the change on top of all earlier changes, and proposes it.
    async fn change_once(&self, change: &MemberChange) -> Attempt {
        let Some(index) = self.raft.read_index().await else { return Attempt::NotAppended };
        let view = self.published.at_least(index).await;
        let membership = view.membership();
        let plan = change.plan(view.members(), &membership.1, self.rules, &self.raft.seen());
        let plan = match plan {
            Ok(plan) => plan,
            Err(Refused::Rejected(rejection)) => {
                return Attempt::Applied(Applied::refused(view.at(), view.revision(), rejection));
            }
            Err(Refused::Unhealthy) => return Attempt::Refused(Unavailable::Unhealthy),
        };
        if *change == MemberChange::Remove(self.raft.own_id()) {
            return self.leave_lead().await;
        }
        self.raft.change_membership(membership, plan).await.into()
    }

    /// A leader that is to be removed hands leadership over first, and the next leader removes it. So the cluster
    /// always has a leader.
    async fn leave_lead(&self) -> Attempt {
        let Some(target) = self.raft.transfer_targets().into_iter().next() else {
            return Attempt::Refused(Unavailable::Unhealthy);
        };
        if let Err(error) = self.raft.hand_over(target).await {
            tracing::warn!(%error, %target, "this leader is to be removed, but could not hand over leadership");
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
        Ok(Outcome { result: Some(reply) })
    }
}

/// As leader, lets members that were added as voters vote once they have caught up.
pub(crate) async fn seat_members(node: Arc<Node>, shutdown: Shutdown) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = shutdown.begun() => return,
        }
        let Some(member) = node.caught_up() else { continue };
        match node.proposer.change_here(&MemberChange::Seat(member)).await {
            Attempt::Applied(applied) if applied.outcome.is_ok() => {
                tracing::info!(%member, "has caught up and votes");
            }
            // The next round tries again, unless another leader has done it.
            _ => tracing::debug!(%member, "does not vote yet"),
        }
    }
}

impl Node {
    /// A member that was added as a voter, does not vote yet, and has caught up.
    fn caught_up(&self) -> Option<MemberId> {
        self.raft.own_leadership()?;
        let view = self.view();
        let mut waiting = view.members().present.iter().filter(|(_, member)| {
            // A member that never published itself may have been stopped again. As a voter it would cost the others
            // their majority.
            member.seat_reserved && member.incarnation.is_some()
        });
        let (connected, followers) = (self.raft.seen().connected, self.raft.followers());
        let last = self.raft.last().0;
        let ready = waiting.find(|(id, _)| {
            let matched = followers.get(id).and_then(|follower| follower.matched);
            connected.contains(id) && matched.is_some_and(|at| last - last.min(at.0) <= CAUGHT_UP)
        });
        ready.map(|(id, _)| *id)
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
