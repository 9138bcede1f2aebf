//! The Cluster service.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::ids::{MemberId, Revision};
use kvd_core::member_id;
use kvd_core::members::MemberChange;
use kvd_core::query::{AppliedIndex, MemberList};
use kvd_core::tables::Members;
use kvd_member::Caller;
use kvd_member::error::Unavailable;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::cluster_server::Cluster;
use tonic::{Request, Response, Status};

use super::convert::kv::consistency;
use super::convert::{cluster as convert, header};
use super::entrance::Entrance;
use crate::grpc::{caller, status};

/// Serves Cluster.
pub(crate) struct ClusterService {
    node: Arc<Node>,
}

impl ClusterService {
    /// Serves Cluster from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Adds a member. `leaving` is the member that it will replace, if any.
    pub(super) async fn add(
        &self,
        caller: &Caller,
        request: pb::MemberAddRequest,
        leaving: Option<MemberId>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let peer_urls = convert::peer_urls(&request.peer_ur_ls).map_err(status::rejected)?;
        // The id is made from this index. A linearizable read covers every acknowledged change, so the id is new.
        // Without a majority, such a read is impossible, and the member is not added.
        let election = Duration::from_millis(self.node.limits().election_ms);
        let now = self.node.reader().read(caller, Consistency::Linearizable, AppliedIndex);
        let now = match tokio::time::timeout(2 * election, now).await {
            Ok(now) => now,
            Err(_elapsed) => Err(Unavailable::Unhealthy.into()),
        };
        let (now, _revision) = now.map_err(status::status)?;
        let member = member_id::added_member(&peer_urls, now);
        let is_learner = request.is_learner;
        let change = MemberChange::Add { member, peer_urls, is_learner, leaving };
        let added = self.change(caller, change).await?;
        let (header, members) = (self.header(), convert::members(&added));
        let member = members.iter().find(|shown| shown.id == member.0).cloned();
        Ok(Response::new(pb::MemberAddResponse { header, member, members }))
    }

    async fn change(&self, caller: &Caller, change: MemberChange) -> Result<Members, Status> {
        self.node.members().change(caller, change).await.map_err(status::status)
    }

    /// Makes a change and returns the members after it.
    async fn changed(
        &self,
        caller: &Caller,
        change: MemberChange,
    ) -> Result<Vec<pb::Member>, Status> {
        Ok(convert::members(&self.change(caller, change).await?))
    }

    /// As in etcd, answers about members state no revision.
    fn header(&self) -> Option<pb::ResponseHeader> {
        header(self.node.header(), Revision(0))
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.add(&caller::of(&request)?, request.into_inner(), None).await
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let caller = caller::of(&request)?;
        let member = MemberId(request.into_inner().id);
        let members = self.changed(&caller, MemberChange::Remove(member)).await?;
        Ok(Response::new(pb::MemberRemoveResponse { header: self.header(), members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let caller = caller::of(&request)?;
        let pb::MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        let change = MemberChange::Update { member: MemberId(id), peer_urls: peer_ur_ls };
        let members = self.changed(&caller, change).await?;
        Ok(Response::new(pb::MemberUpdateResponse { header: self.header(), members }))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let caller = caller::of(&request)?;
        let consistency = consistency(!request.get_ref().linearizable);
        let read = self.node.reader().read(&caller, consistency, MemberList).await;
        let (members, _revision) = read.map_err(status::status)?;
        let mut members = convert::members(&members);
        if let Some(entrance) = request.extensions().get::<Entrance>() {
            entrance.address(&mut members);
        }
        Ok(Response::new(pb::MemberListResponse { header: self.header(), members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let caller = caller::of(&request)?;
        let member = MemberId(request.into_inner().id);
        let members = self.changed(&caller, MemberChange::Promote(member)).await?;
        Ok(Response::new(pb::MemberPromoteResponse { header: self.header(), members }))
    }
}
