//! How much of the log each member has, as the leader sees it. Operators use it when they add, replace and monitor
//! members.

use std::sync::atomic::Ordering;

use kvd_core::ids::MemberId;
use kvd_core::tables::Member;
use kvd_proto::members::{MemberProgress, Part, ProgressReply, ProgressRequest, Snapshot};

use crate::cluster::Cluster;
use crate::error::Unavailable;
use crate::presence::millis;
use crate::raft::SnapshotSender;

/// Asks the leader how much of the log each member has.
pub(crate) async fn ask(
    cluster: &Cluster,
    snapshots: &SnapshotSender,
) -> Result<ProgressReply, Unavailable> {
    let leader = cluster.leader().ok_or(Unavailable::NoLeader)?;
    if leader == cluster.own_id() {
        return seen(cluster, snapshots).ok_or(Unavailable::LeaderChanged);
    }
    let request = cluster.peers.request(leader, ProgressRequest {});
    let mut client = cluster.peers.client_of(leader);
    cluster.peers.call(leader, client.progress(request)).await.map_err(|error| {
        tracing::debug!(%error, %leader, "the leader did not report the members' progress");
        Unavailable::NoLeader
    })
}

/// How much of the log each member has, as this leader sees it; `None` if this member does not lead.
pub(crate) fn seen(cluster: &Cluster, snapshots: &SnapshotSender) -> Option<ProgressReply> {
    let leader = cluster.raft.own_leadership()?.leader;
    let last = cluster.raft.last();
    let followers = cluster.raft.followers();
    let transfers = snapshots.on_their_way();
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
            silent_ms: silent.map(millis),
            snapshot: transfer.map(|transfer| Snapshot {
                index: transfer.index.0,
                sent_bytes: transfer.sent_bytes.load(Ordering::Relaxed),
            }),
        }
    };
    let members = cluster.view().members().present.iter().map(progress).collect();
    Some(ProgressReply { leader: leader.0, last: last.0, members })
}

fn part(member: &Member) -> Part {
    match (member.is_learner, member.seat_reserved) {
        (true, _) => Part::Learner,
        (false, true) => Part::Joining,
        (false, false) => Part::Voter,
    }
}
