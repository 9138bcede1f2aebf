//! The Lease service.

use std::pin::Pin;
use std::sync::Arc;

use axum::response::Response;
use futures_util::{Stream, StreamExt, stream};
use kvd_core::command::{Command, LeaseGrant, LeaseRevoke};
use kvd_core::ids::LeaseId;
use kvd_core::outcome::Response as Answer;
use kvd_member::Caller;
use kvd_member::error::Unavailable;
use kvd_member::node::Node;
use kvd_net::shutdown::Shutdown;
use kvd_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::Status;

use super::convert::header;
use super::kv::Counted;
use super::write::write;
use crate::credentials::Credentials;
use crate::grpc::call::{self, Call, decode};
use crate::grpc::caller::StreamCaller;
use crate::grpc::limits::LEASE_RENEWALS_PER_STREAM;
use crate::grpc::one_request::OneRequest;
use crate::grpc::{caller, many_messages, request_id, status};

/// Bytes that a lease counts against the quota.
const GRANT_COST_BYTES: u64 = 64;

/// Serves Lease.
pub(crate) struct LeaseService {
    node: Arc<Node>,
    ids: Mutex<StdRng>,
    shutdown: Shutdown,
}

impl LeaseService {
    /// Serves Lease from this node. If a client names no lease id, one is drawn from the seed.
    pub(crate) fn new(node: Arc<Node>, seed: u64, shutdown: Shutdown) -> Self {
        Self { node, ids: Mutex::new(StdRng::seed_from_u64(seed)), shutdown }
    }

    /// The id that the client asks for, or a random positive one.
    fn id(&self, asked: i64) -> LeaseId {
        if asked != 0 {
            return LeaseId(asked);
        }
        let mut ids = self.ids.lock();
        LeaseId(ids.random_range(1..=i64::MAX))
    }

    /// Answers a call of one of its methods with one request.
    pub(super) async fn answer(&self, mut request: OneRequest<'_>) -> Result<Response, Status> {
        match request.name() {
            "LeaseGrant" => {
                request.take_id()?;
                request.respond_with(self.grant(&request.caller, request.decode()?).await?)
            }
            "LeaseRevoke" => {
                request.take_id()?;
                request.respond_with(self.revoke(&request.caller, request.decode()?).await?)
            }
            "LeaseTimeToLive" => {
                request.respond_with(self.time_to_live(&request.caller, request.decode()?).await?)
            }
            "LeaseLeases" => {
                let pb::LeaseLeasesRequest {} = request.decode()?;
                request.respond(self.list(&request.caller).await?)
            }
            _ => Err(request.unknown()),
        }
    }

    /// Grants a lease.
    pub(super) async fn grant(
        &self,
        caller: &Caller,
        request: pb::LeaseGrantRequest,
    ) -> Counted<pb::LeaseGrantResponse> {
        let limits = self.node.limits();
        let least_seconds = ttl_seconds_min(limits.election_ms, limits.heartbeat_ms);
        let grant =
            LeaseGrant { id: self.id(request.id), ttl_seconds: request.ttl.max(least_seconds) };
        let grant = Ok(Command::LeaseGrant(grant));
        let (applied, share) = write(&self.node, caller, GRANT_COST_BYTES, grant).await?;
        let header = header(self.node.header(), applied.revision);
        match applied.outcome {
            Ok(Answer::LeaseGrant { id, ttl_seconds }) => {
                let error = String::new();
                let granted = pb::LeaseGrantResponse { header, id: id.0, ttl: ttl_seconds, error };
                Ok((request_id::answer(granted, applied.repeated), share))
            }
            _ => Err(status::wrong_answer()),
        }
    }

    async fn revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> Counted<pb::LeaseRevokeResponse> {
        let revoke = Ok(Command::LeaseRevoke(LeaseRevoke { id: LeaseId(request.id) }));
        let (applied, share) = write(&self.node, caller, 0, revoke).await?;
        // If the client used the request id before, this may be the answer to a request of another kind.
        let Ok(Answer::LeaseRevoke) = applied.outcome else { return Err(status::wrong_answer()) };
        let header = header(self.node.header(), applied.revision);
        Ok((request_id::answer(pb::LeaseRevokeResponse { header }, applied.repeated), share))
    }

    /// Opens a stream of renewals.
    pub(super) fn keep_alive(
        &self,
        call: Call,
        credentials: Arc<Credentials>,
    ) -> Result<Response, Status> {
        let Call { caller, head, requests, claim, account, .. } = call;
        let (claim, account) = claim.zip(account).expect("a stream is a lasting call");
        let requests = call::messages(requests, claim).map(|message| decode(message?));
        let caller = Arc::new(StreamCaller::new(credentials, caller, account, &head.headers)?);
        let wants_leader = caller::wants_leader(&head.headers);
        let (node, shutdown) = (Arc::clone(&self.node), self.shutdown.clone());
        let ended = async move {
            let lost = async {
                match wants_leader {
                    true => node.door().leader_lost().await,
                    false => std::future::pending().await,
                }
            };
            tokio::select! {
                () = lost => Unavailable::NoLeader,
                () = shutdown.begun() => Unavailable::Stopped,
            }
        };
        let node = Arc::clone(&self.node);
        let renewed =
            requests.map(move |request| renew(Arc::clone(&node), Arc::clone(&caller), request));
        // A client that keeps many leases has several renewals in progress, which share log entries.
        let renewed = Box::pin(renewed.buffered(LEASE_RENEWALS_PER_STREAM));
        let renewals = Renewals { renewed, ended: Box::pin(ended) };
        // As in etcd, the stream ends after an error.
        Ok(many_messages::respond(stream::unfold(renewals, |mut renewals| async {
            Some((renewals.next().await?, renewals))
        })))
    }

    async fn time_to_live(
        &self,
        caller: &Caller,
        pb::LeaseTimeToLiveRequest { id, keys }: pb::LeaseTimeToLiveRequest,
    ) -> Counted<pb::LeaseTimeToLiveResponse> {
        let found = self.node.leases().time_to_live(caller, LeaseId(id), keys).await;
        let (found, share) = found.map_err(status::status)?;
        let header = header(self.node.header(), self.node.revision());
        let response = match found {
            Some(found) => pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: found.left_seconds,
                granted_ttl: found.granted_seconds,
                keys: found.keys,
            },
            // As in etcd, an unknown lease is not an error.
            None => pb::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() },
        };
        Ok((response.into(), share))
    }

    async fn list(&self, caller: &Caller) -> Result<pb::LeaseLeasesResponse, Status> {
        let leases = self.node.leases().list(caller).await.map_err(status::status)?;
        let header = header(self.node.header(), self.node.revision());
        let leases = leases.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
        Ok(pb::LeaseLeasesResponse { header, leases })
    }
}

/// One client's stream of renewals: one answer per request, in order. It is dropped when the client leaves.
struct Renewals {
    renewed: Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>,
    /// Ready when the stream must end; gives the reason.
    ended: Pin<Box<dyn Future<Output = Unavailable> + Send>>,
}

impl Renewals {
    /// The next answer; `None` after the client's last request.
    async fn next(&mut self) -> Option<Result<pb::LeaseKeepAliveResponse, Status>> {
        tokio::select! {
            answer = self.renewed.next() => answer,
            reason = &mut self.ended => Some(Err(status::status(reason.into()))),
        }
    }
}

async fn renew(
    node: Arc<Node>,
    caller: Arc<StreamCaller>,
    request: Result<pb::LeaseKeepAliveRequest, Status>,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let request = request?;
    let identified = caller.next().await;
    caller.account.requested(None, request.encoded_len());
    let (id, caller) = (request.id, identified?);
    // As in etcd, the header states a revision from before the renewal.
    let header = header(node.header(), node.revision());
    // A sick member can often still ask the leader. That saves the leases of clients which know no other member.
    let ttl = tokio::select! {
        biased;
        ttl = node.leases().renew(&caller, LeaseId(id)) => ttl.map_err(status::status)?,
        cause = node.door().gives_up() => return Err(status::unavailable(Unavailable::Sick(cause))),
    };
    Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
}

/// Minimum time to live in seconds: 1.5 election timeouts, in whole heartbeats. A shorter lease could end during an
/// election.
fn ttl_seconds_min(election_ms: u64, heartbeat_ms: u64) -> i64 {
    let ticks = election_ms / heartbeat_ms.max(1);
    let least_ms = (ticks * heartbeat_ms).saturating_mul(3).div_ceil(2);
    i64::try_from(least_ms.div_ceil(1000)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_leases_are_raised_to_the_minimum() {
        assert_eq!(ttl_seconds_min(1000, 100), 2);
        assert_eq!(ttl_seconds_min(2000, 100), 3);
        assert_eq!(ttl_seconds_min(2099, 100), 3, "whole heartbeats");
        assert_eq!(ttl_seconds_min(50_000, 10_000), 75);
    }
}
