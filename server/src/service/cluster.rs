//! The Cluster service.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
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
use tonic::Status;

use super::convert::kv::consistency;
use super::convert::{cluster as convert, header};
use super::entrance::Entrance;
use crate::grpc::one_request::OneRequest;
use crate::grpc::status;

/// Serves Cluster.
pub(crate) struct ClusterService {
    node: Arc<Node>,
}

impl ClusterService {
    /// Serves Cluster from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, request: OneRequest<'_>) -> Result<Response, Status> {
        let caller = &request.caller;
        match request.name() {
            "MemberAdd" => request.respond(self.add(caller, request.decode()?, None).await?),
            "MemberRemove" => {
                let pb::MemberRemoveRequest { id } = request.decode()?;
                let members = self.changed(caller, MemberChange::Remove(MemberId(id))).await?;
                request.respond(pb::MemberRemoveResponse { header: self.header(), members })
            }
            "MemberUpdate" => {
                let pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls } = request.decode()?;
                let change = MemberChange::Update { member: MemberId(id), peer_urls };
                let members = self.changed(caller, change).await?;
                request.respond(pb::MemberUpdateResponse { header: self.header(), members })
            }
            "MemberPromote" => {
                let pb::MemberPromoteRequest { id } = request.decode()?;
                let members = self.changed(caller, MemberChange::Promote(MemberId(id))).await?;
                request.respond(pb::MemberPromoteResponse { header: self.header(), members })
            }
            "MemberList" => {
                let pb::MemberListRequest { linearizable } = request.decode()?;
                let read = self.node.reader().read(caller, consistency(!linearizable), MemberList);
                let (members, _revision) = read.await.map_err(status::status)?;
                let mut members = convert::members(&members);
                if let Some(entrance) = request.head.extensions.get::<Entrance>() {
                    entrance.address(&mut members);
                }
                request.respond(pb::MemberListResponse { header: self.header(), members })
            }
            _ => Err(request.unknown()),
        }
    }

    /// Adds a member. `leaving` is the member that it will replace, if any.
    pub(super) async fn add(
        &self,
        caller: &Caller,
        request: pb::MemberAddRequest,
        leaving: Option<MemberId>,
    ) -> Result<pb::MemberAddResponse, Status> {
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
        Ok(pb::MemberAddResponse { header, member, members })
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
