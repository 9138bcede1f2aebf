//! How much of the log each member has, as the leader sees it. Operators use it when they add, replace and monitor
//! members.

use std::sync::atomic::Ordering;

use kvd_core::ids::MemberId;
use kvd_core::tables::Member;
use kvd_core::view::View;
use kvd_proto::members::{MemberProgress, Part, ProgressReply, ProgressRequest, Snapshot};

use crate::error::Unavailable;
use crate::node::Node;
use crate::peer::pool::within;
use crate::raft::{Raft, SnapshotSender};

impl Node {
    /// How much of the log each member has; `None` unless this member leads.
    pub fn progress_seen_here(&self) -> Option<ProgressReply> {
        seen(&self.raft, &self.view(), &self.snapshots)
    }
}

/// Asks the leader how much of the log each member has.
pub(crate) async fn ask(node: &Node) -> Result<ProgressReply, Unavailable> {
    let leader = node.leader().ok_or(Unavailable::NoLeader)?;
    if leader == node.own.member_id {
        return node.progress_seen_here().ok_or(Unavailable::LeaderChanged);
    }
    let (peers, limit) = (&node.proposer.peers, node.raft.round_timeout());
    let mut client = peers.client_of(leader);
    let reply = within(limit, client.progress(peers.request(leader, ProgressRequest {}))).await;
    reply.map_err(|error| {
        tracing::debug!(%error, %leader, "the leader did not report the members' progress");
        Unavailable::NoLeader
    })
}

/// How much of the log each member has, as this leader sees it; `None` if this member does not lead.
pub(crate) fn seen(raft: &Raft, view: &View, snapshots: &SnapshotSender) -> Option<ProgressReply> {
    let leader = raft.own_leadership()?.leader;
    let (last, followers, transfers) = (raft.last(), raft.followers(), snapshots.on_their_way());
    let progress = |(id, member): (&MemberId, &Member)| {
        let follower = followers.get(id);
        let (matched, silent) = match *id == leader {
            true => (Some(last), Some(std::time::Duration::ZERO)),
            false => (follower.and_then(|it| it.matched), follower.and_then(|it| it.silent)),
        };
        let transfer = transfers.iter().find(|transfer| transfer.target == *id);
        MemberProgress {
            member_id: id.0,
            name: member.name.clone(),
            part: part(member).into(),
            matched: matched.map_or(0, |index| index.0),
            silent_ms: silent.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
            snapshot: transfer.map(|transfer| Snapshot {
                index: transfer.index.0,
                sent_bytes: transfer.sent_bytes.load(Ordering::Relaxed),
            }),
        }
    };
    let members = view.members().present.iter().map(progress).collect();
    Some(ProgressReply { leader: leader.0, last: last.0, members })
}

fn part(member: &Member) -> Part {
    match (member.is_learner, member.seat_reserved) {
        (true, _) => Part::Learner,
        (false, true) => Part::Joining,
        (false, false) => Part::Voter,
    }
}
