//! Locks and elections by the servers' Lock and Election services. The types in `concurrency` work without these
//! services and report when their session is lost. Both kinds share the same queues.

use kvd_proto::v3electionpb::election_client::ElectionClient;
use kvd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use kvd_proto::v3lockpb::lock_client::LockClient;
use kvd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Streaming;

use super::unary;
use crate::client::{Call, Client, without_deadline};
use crate::error::{Error, stream_error};
use crate::namespace::Namespace;

/// A message with names or keys that belong to a namespace.
trait InNamespace {
    /// Adds the prefix to a request.
    fn enter(&mut self, _namespace: &Namespace) {}
    /// Removes the prefix from a response.
    fn leave(&mut self, _namespace: &Namespace) {}
}

impl InNamespace for LockRequest {
    fn enter(&mut self, namespace: &Namespace) {
        self.name = namespace.key(&self.name);
    }
}

impl InNamespace for LockResponse {
    fn leave(&mut self, namespace: &Namespace) {
        namespace.strip_key(&mut self.key);
    }
}

impl InNamespace for UnlockRequest {
    fn enter(&mut self, namespace: &Namespace) {
        self.key = namespace.key(&self.key);
    }
}

impl InNamespace for UnlockResponse {}

impl InNamespace for LeaderKey {
    fn enter(&mut self, namespace: &Namespace) {
        (self.name, self.key) = (namespace.key(&self.name), namespace.key(&self.key));
    }

    fn leave(&mut self, namespace: &Namespace) {
        namespace.strip_key(&mut self.name);
        namespace.strip_key(&mut self.key);
    }
}

impl InNamespace for CampaignRequest {
    fn enter(&mut self, namespace: &Namespace) {
        self.name = namespace.key(&self.name);
    }
}

impl InNamespace for CampaignResponse {
    fn leave(&mut self, namespace: &Namespace) {
        self.leader.iter_mut().for_each(|leader| leader.leave(namespace));
    }
}

impl InNamespace for ProclaimRequest {
    fn enter(&mut self, namespace: &Namespace) {
        self.leader.iter_mut().for_each(|leader| leader.enter(namespace));
    }
}

impl InNamespace for ProclaimResponse {}

impl InNamespace for LeaderRequest {
    fn enter(&mut self, namespace: &Namespace) {
        self.name = namespace.key(&self.name);
    }
}

impl InNamespace for LeaderResponse {
    fn leave(&mut self, namespace: &Namespace) {
        self.kv.iter_mut().for_each(|kv| namespace.strip_key(&mut kv.key));
    }
}

impl InNamespace for ResignRequest {
    fn enter(&mut self, namespace: &Namespace) {
        self.leader.iter_mut().for_each(|leader| leader.enter(namespace));
    }
}

impl InNamespace for ResignResponse {}

unary! { by keys, LockClient:
    /// Waits until the request's lease holds the lock, at most until the client's deadline.
    writes lock(LockRequest) -> LockResponse;
    /// Releases the lock.
    writes unlock(UnlockRequest) -> UnlockResponse;
}

unary! { by keys, ElectionClient:
    /// Waits until the request's lease leads the election, at most until the client's deadline.
    writes campaign(CampaignRequest) -> CampaignResponse;
    /// Replaces the leader's value.
    writes proclaim(ProclaimRequest) -> ProclaimResponse;
    /// Returns the current leader.
    reads leader(LeaderRequest) -> LeaderResponse;
    /// Gives up the leadership.
    writes resign(ResignRequest) -> ResignResponse;
}

impl Client {
    /// Reports the current leader and every later value of a leader. The stream ends when its endpoint fails.
    pub async fn observe(&self, mut request: LeaderRequest) -> Result<Leaders, Error> {
        request.enter(self.namespace());
        let send = |channel, request: tonic::Request<LeaderRequest>| async move {
            // A separate request, because the deadline applies only to opening the stream.
            let stream = without_deadline(&request, request.get_ref().clone());
            ElectionClient::new(channel).observe(stream).await
        };
        let answers = self.call(Call::reads("observe"), request, send).await?;
        Ok(Leaders { answers, namespace: self.namespace().clone() })
    }
}

/// The leaders' values, one after the other.
#[derive(Debug)]
pub struct Leaders {
    answers: Streaming<LeaderResponse>,
    namespace: Namespace,
}

impl Leaders {
    /// The next value; `None` when the server has ended the stream.
    pub async fn next(&mut self) -> Result<Option<LeaderResponse>, Error> {
        let answer = self.answers.message().await;
        let mut answer = answer.map_err(|status| stream_error(&status))?;
        answer.iter_mut().for_each(|answer| answer.leave(&self.namespace));
        Ok(answer)
    }
}
