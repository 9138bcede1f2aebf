//! The Maintenance service: status, alarms, snapshots, and the hashes of the whole state and of the key history.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use kvd_core::command::{AlarmChange, AlarmKind, Command};
use kvd_core::ids::{MemberId, Revision};
use kvd_core::outcome::Response as Answer;
use kvd_core::query::{self, HistoryHash};
use kvd_member::Caller;
use kvd_member::node::Node;
use kvd_member::request::{Consistency, ReclaimError};
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::maintenance_server::Maintenance;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::backup;
use super::convert::header;
use super::convert::maintenance::{self as convert, AlarmAsked};
use super::downgrade;
use super::write::write;
use crate::grpc::{caller, status};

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
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        let caller = caller::of(&request)?;
        let asked = convert::alarm_asked(request.into_inner())
            .ok_or_else(|| Status::invalid_argument("no such alarm action or type"))?;
        let (alarms, revision) = match asked {
            // As in etcd, these are the alarms of all members, even if the request names one.
            AlarmAsked::List(kind) => {
                let read = self.node.reader().read(
                    &caller,
                    Consistency::Linearizable,
                    query::Alarms(kind),
                );
                read.await.map_err(status::status)?
            }
            AlarmAsked::Change(raise, member, kind) => {
                self.change_alarm(&caller, AlarmChange { raise, member, kind }).await?
            }
            AlarmAsked::Nothing => (Vec::new(), self.node.revision()),
        };
        let header = header(self.node.header(), revision);
        let alarms = alarms.into_iter().map(|(member, kind)| convert::alarm(member, kind));
        Ok(Response::new(pb::AlarmResponse { header, alarms: alarms.collect() }))
    }

    async fn status(
        &self,
        _request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let status = self.node.measured_status().await;
        let mut response = Response::new(convert::status_response(&status));
        if let Some(topology) = status.topology {
            // etcd's message has no field for it.
            let name = MetadataValue::from_static(topology.name());
            response.metadata_mut().insert("kvd-topology", name);
        }
        Ok(response)
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        match self.node.maintenance().defragment(&caller::of(&request)?).await {
            // As in etcd, the answer has no header.
            Ok(()) => Ok(Response::new(pb::DefragmentResponse { header: None })),
            // A client would repeat the whole copy until its deadline, with the same end.
            Err(reason @ ReclaimError::Unlinked(_)) => {
                Err(Status::failed_precondition(format!("kvd: {reason}")))
            }
            Err(reason) => Err(Status::unavailable(format!("kvd: {reason}"))),
        }
    }

    async fn hash(
        &self,
        _request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        let (hash, revision) = self.node.state_hash();
        let header = header(self.node.header(), revision);
        Ok(Response::new(pb::HashResponse { header, hash: hash.folded() }))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        let caller = caller::of(&request)?;
        let query = HistoryHash(request.into_inner().revision);
        let read = self.node.reader().read(&caller, Consistency::Serializable, query);
        let (hash, revision) = read.await.map_err(status::status)?;
        let header = header(self.node.header(), revision);
        Ok(Response::new(pb::HashKvResponse { header, ..convert::hash_kv_response(&hash) }))
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let parts = self.node.maintenance().backup(&caller::of(&request)?);
        Ok(Response::new(Box::pin(backup::messages(parts.map_err(status::status)?))))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let caller = caller::of(&request)?;
        let target = MemberId(request.into_inner().target_id);
        match self.node.members().move_leader(&caller, target).await {
            // As in etcd, the answer has no header.
            Ok(true) => Ok(Response::new(pb::MoveLeaderResponse { header: None })),
            Ok(false) => {
                Err(Status::unknown("etcdserver: request timed out, leader transfer took too long"))
            }
            Err(refused) => Err(Status::failed_precondition(format!("etcdserver: {refused}"))),
        }
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        let caller = caller::of(&request)?;
        downgrade::answer(&self.node, &caller, request.into_inner()).await.map(Response::new)
    }
}
