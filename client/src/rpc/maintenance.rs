//! Status and maintenance of single members, and alarms.

use kvd_proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse,
};
use tonic::{Response, Streaming};

use super::unary;
use crate::client::{Call, Client, without_deadline};
use crate::error::{Error, stream_error};

unary! { MaintenanceClient:
    /// Raises, disarms or lists alarms.
    writes alarm(AlarmRequest) -> AlarmResponse;
    /// Transfers leadership to another member. Only the leader accepts this; use [`Client::at`] to reach it.
    writes move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
    /// Starts, cancels or validates a downgrade.
    writes downgrade(DowngradeRequest) -> DowngradeResponse;
}

impl Client {
    /// Returns the status of the member at `endpoint`.
    pub async fn status(&self, endpoint: &str) -> Result<StatusResponse, Error> {
        self.at(endpoint)?.any_status().await
    }

    /// Returns the status and the topology of the member at `endpoint`. Only kvd's servers that were started with
    /// `--topology` report a topology.
    pub async fn status_and_topology(
        &self,
        endpoint: &str,
    ) -> Result<(StatusResponse, Option<String>), Error> {
        self.at(endpoint)?.any_status_and_topology().await
    }

    /// Returns the status of any member.
    pub(crate) async fn any_status(&self) -> Result<StatusResponse, Error> {
        Ok(self.any_status_and_topology().await?.0)
    }

    async fn any_status_and_topology(&self) -> Result<(StatusResponse, Option<String>), Error> {
        let send = |channel, request| async move {
            let answer = MaintenanceClient::new(channel).status(request).await?;
            let topology = answer.metadata().get("kvd-topology");
            let topology = topology.and_then(|name| name.to_str().ok()).map(str::to_owned);
            Ok(Response::new((answer.into_inner(), topology)))
        };
        self.call(Call::reads("any_status"), StatusRequest {}, send).await
    }

    /// Returns the hash of the member's key history up to `revision`; 0 means the newest revision.
    pub async fn hash_kv(&self, endpoint: &str, revision: i64) -> Result<HashKvResponse, Error> {
        let send = |channel, request| async move {
            MaintenanceClient::new(channel).hash_kv(request).await
        };
        self.at(endpoint)?.call(Call::reads("hash_kv"), HashKvRequest { revision }, send).await
    }

    /// Returns the hash of everything that the member at `endpoint` stores.
    pub async fn hash(&self, endpoint: &str) -> Result<HashResponse, Error> {
        let send =
            |channel, request| async move { MaintenanceClient::new(channel).hash(request).await };
        self.at(endpoint)?.call(Call::reads("hash"), HashRequest {}, send).await
    }

    /// Returns unused disk space of the member at `endpoint` to its file system. A server that has to rewrite its data
    /// for this serves no other requests meanwhile.
    pub async fn defragment(&self, endpoint: &str) -> Result<DefragmentResponse, Error> {
        let send = |channel, request| async move {
            MaintenanceClient::new(channel).defragment(request).await
        };
        self.at(endpoint)?.call(Call::reads("defragment"), DefragmentRequest {}, send).await
    }

    /// Streams a snapshot of the member at `endpoint`.
    pub async fn snapshot(&self, endpoint: &str) -> Result<SnapshotStream, Error> {
        self.stream_snapshot(endpoint, false).await
    }

    /// The same, but [lost values](Client::damage) are no error. If there are any, the snapshot lacks their keys and all
    /// history.
    pub async fn snapshot_without_lost(&self, endpoint: &str) -> Result<SnapshotStream, Error> {
        self.stream_snapshot(endpoint, true).await
    }

    async fn stream_snapshot(
        &self,
        endpoint: &str,
        skips_lost: bool,
    ) -> Result<SnapshotStream, Error> {
        let send = |channel, request: tonic::Request<SnapshotRequest>| async move {
            // A separate request, because the deadline applies only to opening the stream.
            let service = MaintenanceClient::new(channel);
            let mut stream = without_deadline(&request, SnapshotRequest {});
            if skips_lost {
                stream.metadata_mut().insert("kvd-skip-lost", 1.into());
            }
            service
                .max_decoding_message_size(self.options().response_bytes_max)
                .snapshot(stream)
                .await
        };
        let at = self.at(endpoint)?;
        let pieces = at.call(Call::reads("snapshot"), SnapshotRequest {}, send).await?;
        Ok(SnapshotStream { pieces })
    }

    /// Lists the alarms of all members.
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest {
            action: AlarmAction::Get.into(),
            member_id: 0,
            alarm: AlarmType::None.into(),
        };
        let send =
            |channel, request| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.call(Call::reads("alarm_list"), request, send).await
    }
}

/// A snapshot that arrives in pieces.
#[derive(Debug)]
pub struct SnapshotStream {
    pieces: Streaming<SnapshotResponse>,
}

impl SnapshotStream {
    /// The next piece; `None` after the last. The snapshot is incomplete if there was an error, or if the last piece's
    /// `remaining_bytes` is not zero.
    pub async fn next(&mut self) -> Result<Option<SnapshotResponse>, Error> {
        let piece = self.pieces.message().await;
        piece.map_err(|status| stream_error(&status))
    }
}
