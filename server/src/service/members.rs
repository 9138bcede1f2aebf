//! The service that answers questions about members, and adds a member that replaces another one
//! (`proto/kvd/members.proto`).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvd_core::ids::MemberId;
use kvd_member::node::Node;
use kvd_proto::etcdserverpb::{MemberAddRequest, MemberAddResponse};
use kvd_proto::members as pb;
use kvd_proto::members::members_server::Members;
use tonic::{Request, Response, Status};

use super::cluster::ClusterService;
use crate::grpc::{caller, status};
use crate::times::Times;

/// Serves Members.
pub(crate) struct MembersService {
    node: Arc<Node>,
    cluster: ClusterService,
    times: Arc<Times>,
}

impl MembersService {
    /// Serves Members from this node.
    pub(crate) fn new(node: Arc<Node>, times: Arc<Times>) -> Self {
        Self { cluster: ClusterService::new(Arc::clone(&node)), node, times }
    }
}

/// Nanoseconds since 1970.
fn since_1970(time: SystemTime) -> u64 {
    nanoseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[tonic::async_trait]
impl Members for MembersService {
    async fn progress(
        &self,
        request: Request<pb::ProgressRequest>,
    ) -> Result<Response<pb::ProgressReply>, Status> {
        let progress = self.node.members().progress(&caller::of(&request)?).await;
        progress.map(Response::new).map_err(status::status)
    }

    async fn member_add_for(
        &self,
        request: Request<pb::MemberAddForRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let caller = caller::of(&request)?;
        let pb::MemberAddForRequest { peer_urls, leaving } = request.into_inner();
        let add = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: false };
        self.cluster.add(&caller, add, Some(MemberId(leaving))).await
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the client compares the member's clock with its own"
    )]
    async fn steps(
        &self,
        request: Request<pb::StepsRequest>,
    ) -> Result<Response<pb::StepsReply>, Status> {
        let trace_id = <[u8; 16]>::try_from(&*request.into_inner().trace_id);
        let trace_id = trace_id
            .map_err(|_| Status::invalid_argument("kvd: the id of a trace has 16 bytes"))?;
        let steps = self.node.traces().recent(u128::from_be_bytes(trace_id));
        let steps = steps.into_iter().map(|step| pb::Step {
            name: step.name.to_owned(),
            begun_ns: since_1970(step.begun),
            took_ns: nanoseconds(step.took),
        });
        let now_ns = since_1970(SystemTime::now());
        Ok(Response::new(pb::StepsReply { now_ns, steps: steps.collect() }))
    }

    async fn revision_at(
        &self,
        request: Request<pb::RevisionAtRequest>,
    ) -> Result<Response<pb::RevisionAtReply>, Status> {
        Ok(Response::new(self.times.at(request.into_inner().time)))
    }
}
