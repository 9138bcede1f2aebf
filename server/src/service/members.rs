//! The service that answers questions about members, and adds a member that replaces another one
//! (`proto/kvd/members.proto`).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::response::Response;
use kvd_core::ids::{Index, MemberId, Revision};
use kvd_core::outcome::Lost;
use kvd_member::node::Node;
use kvd_proto::etcdserverpb::MemberAddRequest;
use kvd_proto::members as pb;
use tonic::Status;

use super::cluster::ClusterService;
use super::facts::Host;
use crate::grpc::one_request::OneRequest;
use crate::grpc::status;
use crate::times::Times;

/// Serves Members.
pub(crate) struct MembersService {
    node: Arc<Node>,
    cluster: ClusterService,
    times: Arc<Times>,
    host: Arc<Host>,
}

impl MembersService {
    /// Serves Members from this node.
    pub(crate) fn new(node: Arc<Node>, times: Arc<Times>, host: Arc<Host>) -> Self {
        Self { cluster: ClusterService::new(Arc::clone(&node)), node, times, host }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, request: OneRequest<'_>) -> Result<Response, Status> {
        let caller = &request.caller;
        match request.name() {
            "Progress" => {
                let pb::ProgressRequest {} = request.decode()?;
                request.respond(self.node.members().progress(caller).await.map_err(status::status)?)
            }
            "MemberAddFor" => {
                let pb::MemberAddForRequest { peer_urls, leaving } = request.decode()?;
                let add = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: false };
                request.respond(self.cluster.add(caller, add, Some(MemberId(leaving))).await?)
            }
            "Steps" => request.respond(self.steps(&request.decode()?)?),
            "RevisionAt" => {
                let pb::RevisionAtRequest { time } = request.decode()?;
                request.respond(self.times.at(time))
            }
            "Damage" => {
                let pb::DamageRequest { give_up } = request.decode()?;
                let from = request.head.headers.get("kvd-lost-from");
                let from = from.map_or(Some(0), |it| it.to_str().ok()?.parse().ok());
                let from =
                    from.ok_or_else(|| Status::invalid_argument("kvd-lost-from is no revision"))?;
                let found = self.node.maintenance().damage(give_up, Revision(from)).await;
                let named = |it: Lost| pb::KeyRevision { key: it.key, revision: it.revision.0 };
                let [damaged, lost] = found.map(|all| all.into_iter().map(named).collect());
                request.respond(pb::DamageReply { damaged, lost })
            }
            "Facts" => {
                let pb::FactsRequest { entries_from } = request.decode()?;
                let mut facts = self.host.facts(&self.node);
                if let Some(from) = entries_from {
                    facts.entries = self.node.facts().entries(Index(from)).await;
                }
                request.respond(facts)
            }
            _ => Err(request.unknown()),
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the client compares the member's clock with its own"
    )]
    fn steps(&self, request: &pb::StepsRequest) -> Result<pb::StepsReply, Status> {
        let trace_id = <[u8; 16]>::try_from(&*request.trace_id)
            .map_err(|_| Status::invalid_argument("kvd: the id of a trace has 16 bytes"))?;
        let steps = self.node.traces().recent(u128::from_be_bytes(trace_id));
        let steps = steps.into_iter().map(|step| pb::Step {
            name: step.name.to_owned(),
            begun_ns: since_1970(step.begun),
            took_ns: nanoseconds(step.took),
        });
        Ok(pb::StepsReply { now_ns: since_1970(SystemTime::now()), steps: steps.collect() })
    }
}

/// Nanoseconds since 1970.
fn since_1970(time: SystemTime) -> u64 {
    nanoseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
