//! The Maintenance service: status, alarms, snapshots, and the hashes of the whole state and of the key history.

use std::sync::Arc;

use axum::response::Response;
use kvd_core::command::{AlarmChange, AlarmKind, Command};
use kvd_core::ids::{MemberId, Revision};
use kvd_core::outcome::Response as Answer;
use kvd_core::query::{self, HistoryHash};
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::node::Node;
use kvd_member::request::{Consistency, ReclaimError};
use kvd_proto::etcdserverpb as pb;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::backup;
use super::convert::header;
use super::convert::maintenance::{self as convert, AlarmAsked};
use super::downgrade;
use super::write::write;
use crate::grpc::one_request::OneRequest;
use crate::grpc::{many_messages, status};

/// Serves Maintenance.
pub(crate) struct MaintenanceService {
    node: Arc<Node>,
}

/// Alarms in the store's form.
type Alarms = Vec<(MemberId, AlarmKind)>;

impl MaintenanceService {
    /// Serves Maintenance from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, request: OneRequest<'_>) -> Result<Response, Status> {
        let caller = &request.caller;
        match request.name() {
            "Alarm" => request.respond(self.alarm(caller, request.decode()?).await?),
            "Status" => {
                let pb::StatusRequest {} = request.decode()?;
                request.respond_with((self.status().await, Share::default()))
            }
            "Defragment" => {
                let pb::DefragmentRequest {} = request.decode()?;
                request.respond(self.defragment(caller).await?)
            }
            "Hash" => {
                let pb::HashRequest {} = request.decode()?;
                let (hash, revision) = self.node.state_hash();
                let header = header(self.node.header(), revision);
                request.respond(pb::HashResponse { header, hash: hash.folded() })
            }
            "HashKV" => request.respond(self.hash_kv(caller, request.decode()?).await?),
            "Snapshot" => {
                let pb::SnapshotRequest {} = request.decode()?;
                let skips_lost = request.head.headers.contains_key("kvd-skip-lost");
                let parts =
                    self.node.maintenance().backup(caller, skips_lost).map_err(status::status)?;
                Ok(many_messages::respond(backup::messages(parts)))
            }
            "MoveLeader" => request.respond(self.move_leader(caller, request.decode()?).await?),
            "Downgrade" => {
                request.respond(downgrade::answer(&self.node, caller, request.decode()?).await?)
            }
            _ => Err(request.unknown()),
        }
    }

    async fn change_alarm(
        &self,
        caller: &Caller,
        change: AlarmChange,
    ) -> Result<(Alarms, Revision), Status> {
        let (applied, _share) = write(&self.node, caller, 0, Ok(Command::Alarm(change))).await?;
        match applied.outcome {
            Ok(Answer::Alarm(alarms)) => Ok((alarms, applied.revision)),
            _ => Err(status::wrong_answer()),
        }
    }

    async fn alarm(
        &self,
        caller: &Caller,
        request: pb::AlarmRequest,
    ) -> Result<pb::AlarmResponse, Status> {
        let asked = convert::alarm_asked(request)
            .ok_or_else(|| Status::invalid_argument("no such alarm action or type"))?;
        let (alarms, revision) = match asked {
            // As in etcd, these are the alarms of all members, even if the request names one.
            AlarmAsked::List(kind) => {
                let read =
                    self.node.reader().read(caller, Consistency::Linearizable, query::Alarms(kind));
                read.await.map_err(status::status)?
            }
            AlarmAsked::Change(raise, member, kind) => {
                self.change_alarm(caller, AlarmChange { raise, member, kind }).await?
            }
            AlarmAsked::Nothing => (Vec::new(), self.node.revision()),
        };
        let header = header(self.node.header(), revision);
        let alarms = alarms.into_iter().map(|(member, kind)| convert::alarm(member, kind));
        Ok(pb::AlarmResponse { header, alarms: alarms.collect() })
    }

    async fn status(&self) -> tonic::Response<pb::StatusResponse> {
        let status = self.node.measured_status().await;
        let mut response = tonic::Response::new(convert::status_response(&status));
        if let Some(topology) = status.topology {
            // etcd's message has no field for it.
            let name = MetadataValue::from_static(topology.name());
            response.metadata_mut().insert("kvd-topology", name);
        }
        response
    }

    async fn defragment(&self, caller: &Caller) -> Result<pb::DefragmentResponse, Status> {
        match self.node.maintenance().defragment(caller).await {
            // As in etcd, the answer has no header.
            Ok(()) => Ok(pb::DefragmentResponse { header: None }),
            // A client would repeat the call until its deadline, with the same end.
            Err(reason @ ReclaimError::NoSpace) => {
                Err(Status::failed_precondition(format!("kvd: {reason}")))
            }
            Err(reason) => Err(Status::unavailable(format!("kvd: {reason}"))),
        }
    }

    async fn hash_kv(
        &self,
        caller: &Caller,
        request: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, Status> {
        let query = HistoryHash(request.revision);
        let read = self.node.reader().read(caller, Consistency::Serializable, query);
        let (hash, revision) = read.await.map_err(status::status)?;
        let header = header(self.node.header(), revision);
        Ok(pb::HashKvResponse { header, ..convert::hash_kv_response(&hash) })
    }

    async fn move_leader(
        &self,
        caller: &Caller,
        request: pb::MoveLeaderRequest,
    ) -> Result<pb::MoveLeaderResponse, Status> {
        match self.node.members().move_leader(caller, MemberId(request.target_id)).await {
            // As in etcd, the answer has no header.
            Ok(true) => Ok(pb::MoveLeaderResponse { header: None }),
            Ok(false) => {
                Err(Status::unknown("etcdserver: request timed out, leader transfer took too long"))
            }
            Err(refused) => Err(Status::failed_precondition(format!("etcdserver: {refused}"))),
        }
    }
}
