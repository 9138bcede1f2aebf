//! Adds a member with the same calls for every target.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest};
use tonic::Code;

use crate::connection::Connection;
use crate::target::Cluster;

/// Pause between two attempts to promote.
const POLL: Duration = Duration::from_millis(50);

/// Adds a member, starts it and promotes it. Returns when it was started, and when it became a
/// voter.
pub(super) async fn join(
    cluster: &mut Cluster,
    leader: &str,
    seconds_max: u64,
) -> Result<(Instant, Instant)> {
    let mut members = ClusterClient::new(Connection::open(leader).await?);
    let (plan, peer_url) = cluster.another()?;
    let added =
        members.member_add(MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner: true });
    let id = added.await?.into_inner().member.context("the answer names the member")?.id;
    let begin = Instant::now();
    cluster.join(plan)?;
    loop {
        match members.member_promote(MemberPromoteRequest { id }).await {
            Ok(_) => return Ok((begin, Instant::now())),
            // The learner is not in sync yet, or the leader has not heard from it yet.
            Err(status)
                if matches!(status.code(), Code::FailedPrecondition | Code::Unavailable) =>
            {
                let waited = begin.elapsed();
                ensure!(waited.as_secs() < seconds_max, "no vote after {waited:?}: {status}");
            }
            Err(status) => return Err(status.into()),
        }
        tokio::time::sleep(POLL).await;
    }
}
