//! Sends one request to one member, and returns its outcome.

use std::error::Error as _;
use std::time::Duration;

use kvd_check::{Caller, OpId, Outcome, Refusal, Reply, Request};
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use rand::RngExt;
use rand::rngs::StdRng;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::once::{Id, Session};
use super::{Scene, member};
use crate::convert;

/// A client's connections.
pub struct Asker {
    pub(super) scene: Scene,
    client: u64,
    members: Vec<Channel>,
    /// The member that gets the next request.
    at: usize,
    /// Whether its requests have ids.
    names_requests: bool,
    pub(super) session: Option<Session>,
}

impl Asker {
    /// A client with a unique number.
    #[must_use]
    pub fn new(scene: &Scene, client: u64, rng: &mut StdRng) -> Self {
        let at = rng.random_range(0..scene.members.len());
        Self { names_requests: scene.names_requests, ..Self::at(scene, client, at) }
    }

    /// A client of this member.
    #[must_use]
    pub fn at(scene: &Scene, client: u64, at: usize) -> Self {
        let members = (0..scene.members.len()).map(|at| scene.connect(at)).collect();
        Self { scene: scene.clone(), client, members, at, names_requests: false, session: None }
    }

    /// Another client, of this member, that uses the same connections.
    pub(super) fn share(&self, client: u64, at: usize) -> Self {
        let (scene, members) = (self.scene.clone(), self.members.clone());
        Self { scene, client, members, at, names_requests: false, session: None }
    }

    /// Sends a request. Switches to another member if the request failed, and sometimes at random.
    pub async fn ask(&mut self, rng: &mut StdRng, request: Request) -> Outcome {
        if self.names_requests
            && let Some(id) = self.name(rng, &request).await
        {
            return self.ask_once(rng, id, request).await;
        }
        let outcome = self.ask_here(rng, request).await;
        let in_vain = matches!(outcome, Outcome::Unknown | Outcome::Refused(Refusal::NotProposed));
        if in_vain || rng.random_bool(0.05) {
            self.go_elsewhere(rng);
        }
        outcome
    }

    /// Sends a request to the current member.
    pub async fn ask_here(&mut self, rng: &mut StdRng, request: Request) -> Outcome {
        let op = self.begins(Some(self.at), &request);
        let outcome = self.send(rng, &request, None).await;
        self.ends(op, outcome)
    }

    /// Records that a request is about to be sent, to this member or to any.
    pub(super) fn begins(&self, at: Option<usize>, request: &Request) -> OpId {
        let caller = Caller { client: self.client, member: at.map_or(0, member) };
        self.scene.record.begin(caller, request)
    }

    /// Records the outcome.
    pub(super) fn ends(&self, op: OpId, outcome: Outcome) -> Outcome {
        self.scene.record.end(op, outcome.clone());
        outcome
    }

    /// Switches to a random member, maybe the same.
    pub(super) fn go_elsewhere(&mut self, rng: &mut StdRng) {
        self.at = rng.random_range(0..self.members.len());
    }

    /// A connection to the current member.
    pub(super) fn member(&self) -> Channel {
        self.members[self.at].clone()
    }

    /// Sends a request once.
    pub(super) async fn send(
        &self,
        rng: &mut StdRng,
        request: &Request,
        id: Option<&Id>,
    ) -> Outcome {
        // Few clients wait longer than a member may take to find a leader.
        let patient = rng.random_bool(0.15);
        let limit_ms = if patient { 3000..7000 } else { 300..3000 };
        let limit = Duration::from_millis(rng.random_range(limit_ms));
        let answer = send(self.member(), request, Terms { limit, id });
        match tokio::time::timeout(limit, answer).await {
            Ok(Ok((header, reply))) => Outcome::Answered { revision: header.revision, reply },
            Ok(Err(status)) => classify(&status),
            Err(_elapsed) => Outcome::Unknown,
        }
    }
}

/// The outcome that follows from an error. A call counts as refused only if it can never happen.
fn classify(status: &Status) -> Outcome {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return Outcome::Refused(Refusal::NotProposed);
        }
        source = error.source();
    }
    let refusal = match (status.code(), status.message()) {
        (Code::OutOfRange, text) if text.contains("compacted") => Refusal::Compacted,
        (Code::OutOfRange, text) if text.contains("future") => Refusal::FutureRevision,
        (Code::NotFound, text) if text.contains("lease") => Refusal::LeaseNotFound,
        (Code::FailedPrecondition, text) if text.contains("lease already exists") => {
            Refusal::LeaseExists
        }
        (Code::PermissionDenied, _) => Refusal::NotPermitted,
        (Code::ResourceExhausted, _) => Refusal::NotProposed,
        (_, text) if text.contains("not supported for learner") => Refusal::NotProposed,
        // The request happened, but its answer was too large to be stored.
        (Code::FailedPrecondition, text) if text.contains("its answer was not kept") => {
            return Outcome::Unknown;
        }
        // The member does not know the outcome, or the connection broke.
        (
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal,
            _,
        ) => return Outcome::Unknown,
        (code, text) => panic!("no request here may be answered with {code:?}: {text}"),
    };
    Outcome::Refused(refusal)
}

/// Options for sending a request.
#[derive(Clone, Copy)]
struct Terms<'a> {
    /// The client's timeout, which the member is told.
    limit: Duration,
    /// The request's id, if it has one.
    id: Option<&'a Id>,
}

impl Terms<'_> {
    fn on<T>(self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(self.limit);
        if let Some(id) = self.id {
            request.metadata_mut().insert("kvd-request-id", id.clone());
        }
        request
    }
}

async fn send(
    member: Channel,
    request: &Request,
    terms: Terms<'_>,
) -> Result<(pb::ResponseHeader, Reply), Status> {
    let mut kv = KvClient::new(member.clone());
    let mut lease = LeaseClient::new(member);
    let (header, reply) = match request {
        Request::Range(request) => {
            let answer = kv.range(terms.on(convert::range(request))).await?.into_inner();
            (answer.header, Some(Reply::Range(convert::range_reply(&answer))))
        }
        Request::Put(request) => {
            let answer = kv.put(terms.on(convert::put(request))).await?.into_inner();
            (answer.header, Some(convert::put_reply(&answer)))
        }
        Request::DeleteRange(request) => {
            let answer = kv.delete_range(terms.on(convert::delete(request))).await?;
            let answer = answer.into_inner();
            (answer.header, Some(convert::delete_reply(&answer)))
        }
        Request::Txn(request) => {
            let answer = kv.txn(terms.on(convert::txn(request))).await?.into_inner();
            (answer.header, convert::txn_reply(&answer))
        }
        Request::Compact { revision } => {
            let request = pb::CompactionRequest { revision: *revision, physical: false };
            (kv.compact(terms.on(request)).await?.into_inner().header, Some(Reply::Compact))
        }
        Request::LeaseGrant { id, ttl_seconds } => {
            let request = pb::LeaseGrantRequest { id: *id, ttl: *ttl_seconds };
            let answer = lease.lease_grant(terms.on(request)).await?.into_inner();
            (answer.header, Some(Reply::LeaseGrant { ttl_seconds: answer.ttl }))
        }
        Request::LeaseRevoke { id } => {
            let request = terms.on(pb::LeaseRevokeRequest { id: *id });
            (lease.lease_revoke(request).await?.into_inner().header, Some(Reply::LeaseRevoke))
        }
        Request::LeaseKeepAlive { id } => {
            let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: *id });
            let mut answers = lease.lease_keep_alive(terms.on(request)).await?.into_inner();
            let answer = answers.message().await?.unwrap_or_default();
            (answer.header, Some(Reply::LeaseKeepAlive { ttl_seconds: answer.ttl }))
        }
    };
    match (header, reply) {
        (Some(header), Some(reply)) => Ok((header, reply)),
        _ => Err(Status::internal("an answer with a part missing")),
    }
}
