//! Changes the membership like an operator: adds a member, promotes it if it is a learner, then removes one of all.
//! Requests may be lost or take effect late, so each step depends on what the members report.

use std::time::Duration;

use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::transport::Channel;

use super::Scene;
use crate::machine::{Leaves, Machine};
use crate::net::NAMES;

/// Time limit for one call.
const LIMIT: Duration = Duration::from_secs(3);

/// An operator's plan, and the member it talks to.
struct Operator {
    scene: Scene,
    rng: StdRng,
    machines: Vec<Machine>,
    is_learner: bool,
    /// Index of the member to remove; `None` in some runs.
    leaver: Option<usize>,
    /// Simulated time of the last removal.
    removes_until: Duration,
}

/// Changes the membership until told to stop; the last machine is not a member at first. No member is removed after
/// this moment, because the final members must be known at the end.
pub async fn work(scene: Scene, machines: Vec<Machine>, seed: u64, removes_until: Duration) {
    let mut rng = StdRng::seed_from_u64(seed);
    let leaver = rng.random_range(0..machines.len());
    let leaver = rng.random_bool(0.7).then_some(leaver);
    let is_learner = rng.random_bool(0.3);
    let begin = Duration::from_millis(rng.random_range(1..3000));
    let mut operator = Operator { scene, rng, machines, is_learner, leaver, removes_until };
    tokio::time::sleep(begin).await;
    while operator.scene.goes_on() {
        operator.scene.pause(&mut operator.rng).await;
        if let Some(members) = belonging(operator.any()).await
            && operator.is_done(&members).await
        {
            return;
        }
    }
}

/// The members of the cluster, confirmed by a majority, if this member can tell.
pub async fn belonging(member: Channel) -> Option<Vec<pb::Member>> {
    let list = ClusterClient::new(member);
    let asked = async {
        let mut list = list;
        list.member_list(pb::MemberListRequest { linearizable: true }).await
    };
    Some(tokio::time::timeout(LIMIT, asked).await.ok()?.ok()?.into_inner().members)
}

/// The member with this index among these.
#[must_use]
pub fn at(members: &[pb::Member], place: usize) -> Option<&pb::Member> {
    let host = format!("//{}:", NAMES[place]);
    members.iter().find(|member| member.peer_ur_ls.iter().all(|url| url.contains(&host)))
}

impl Operator {
    /// Takes the next step; returns whether none is left.
    async fn is_done(&mut self, members: &[pb::Member]) -> bool {
        let newcomer = self.machines.len() - 1;
        match at(members, newcomer) {
            None => self.add(newcomer).await,
            Some(member) if member.is_learner => self.promote(member.id).await,
            // It has a name once it runs; until then, promoting it would cost the others their majority.
            Some(member) if member.name.is_empty() => {}
            Some(_) => {
                let Some(leaver) = self.leaver else { return true };
                match at(members, leaver) {
                    Some(_) if turmoil::sim_elapsed() >= Some(self.removes_until) => return true,
                    Some(member) => self.remove(leaver, member.id).await,
                    None => self.machines[leaver].note_leaving(Leaves::Yes),
                }
                return self.machines[leaver].leaves() == Leaves::Yes;
            }
        }
        false
    }

    async fn add(&mut self, place: usize) {
        let peer_ur_ls = self.machines[place].peer_url(place);
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner: self.is_learner };
        let mut cluster = self.cluster();
        let added = tokio::time::timeout(LIMIT, cluster.member_add(request)).await;
        tracing::info!(?added, "member add");
    }

    async fn promote(&mut self, id: u64) {
        let mut cluster = self.cluster();
        let request = pb::MemberPromoteRequest { id };
        let promoted = tokio::time::timeout(LIMIT, cluster.member_promote(request)).await;
        tracing::info!(?promoted, "member promote");
    }

    async fn remove(&mut self, place: usize, id: u64) {
        self.machines[place].note_leaving(Leaves::Maybe);
        let mut cluster = self.cluster();
        let request = pb::MemberRemoveRequest { id };
        let removed = tokio::time::timeout(LIMIT, cluster.member_remove(request)).await;
        tracing::info!(?removed, "member remove");
        if let Ok(Ok(_members)) = removed {
            self.machines[place].note_leaving(Leaves::Yes);
        }
    }

    fn cluster(&mut self) -> ClusterClient<Channel> {
        ClusterClient::new(self.any())
    }

    fn any(&mut self) -> Channel {
        let at = self.rng.random_range(0..self.scene.members.len());
        self.scene.connect(at)
    }
}
