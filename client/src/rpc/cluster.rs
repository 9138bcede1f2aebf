//! Cluster membership.

use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use kvd_proto::members::members_client::MembersClient;
use kvd_proto::members::{MemberAddForRequest, ProgressReply, ProgressRequest};

use super::unary;
use crate::client::{Call, Client};
use crate::error::Error;

unary! { ClusterClient:
    /// Adds a member.
    writes member_add(MemberAddRequest) -> MemberAddResponse;
    /// Removes a member.
    writes member_remove(MemberRemoveRequest) -> MemberRemoveResponse;
    /// Changes the peer URLs of a member.
    writes member_update(MemberUpdateRequest) -> MemberUpdateResponse;
    /// Promotes a learner to a voter.
    writes member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
}

unary! { MembersClient:
    /// Adds a voter that replaces a member, which may be unreachable and is to be removed afterwards. Only kvd's
    /// servers support this.
    writes member_add_for(MemberAddForRequest) -> MemberAddResponse;
}

impl Client {
    /// Lists the members; linearizable.
    pub async fn member_list(&self) -> Result<MemberListResponse, Error> {
        self.members(MemberListRequest { linearizable: true }).await
    }

    /// Lists the members as the asked member knows them.
    pub async fn member_list_serializable(&self) -> Result<MemberListResponse, Error> {
        self.members(MemberListRequest { linearizable: false }).await
    }

    /// Returns how far each member has progressed, as the leader sees it. Only kvd's servers support this call.
    pub async fn member_progress(&self) -> Result<ProgressReply, Error> {
        let send =
            |channel, request| async move { MembersClient::new(channel).progress(request).await };
        self.call(Call::reads("member_progress"), ProgressRequest {}, send).await
    }

    async fn members(&self, request: MemberListRequest) -> Result<MemberListResponse, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).member_list(request).await
        };
        self.call(Call::reads("members"), request, send).await
    }
}
