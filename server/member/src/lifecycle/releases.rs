//! Keeps a member from starting among members of a release before the previous one.
//!
//! A running member refuses such members. If that would leave it without a quorum, it does not start at all, so that
//! the old release can take its data directory back.

use kvd_core::ids::MemberId;
use kvd_storage::datadir;
use kvd_telemetry::metrics::PeerMeters;

use super::error::Refusal;
use super::facts::{Members, Outdated};
use super::identity::InitialCluster;
use super::join::members_now;
use super::roll_call::greet;
use crate::peer::identity::Identity;
use crate::peer::pool::Peers;

/// Asks the members in the flags, before the owner of a data directory opens it. The flags may not name them any more,
/// so the plan checks the members in the state too; by then the directory has changed, but not its format.
pub async fn check_releases(
    initial: &InitialCluster,
    owner: datadir::Identity,
    meters: PeerMeters,
) -> Result<(), Refusal> {
    let datadir::Identity { cluster: cluster_id, member: member_id, incarnation } = owner;
    let members =
        members_now(&initial.dialer, &initial.named, cluster_id).await.unwrap_or_default();
    let own = Identity { cluster_id, member_id, incarnation };
    let peers = Peers::new(own, Vec::new(), initial.dialer.clone(), meters);
    greet(&peers, &members).await;
    outdated(&peers, member_id, &members).refusal().map_or(Ok(()), Err)
}

/// Which of these members have responded with an outdated release.
pub(super) fn outdated(peers: &Peers, own: MemberId, members: &Members) -> Outdated {
    let others = members.keys().copied().filter(|id| *id != own);
    let found = others.filter(|id| peers.check_release(*id).is_err()).collect();
    Outdated { found, among: members.len() }
}
