//! A connection to another member that checks every answer for one refusal: this member was removed from the cluster.
//!
//! A removed member may learn of its removal from any member, on any call, so no caller has to check for it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use kvd_net::shutdown::Shutdown;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::channel::ResponseFuture;
use tonic::transport::{Channel, Error};
use tonic::{Code, Status};
use tower::Service;

/// Metadata that marks a refusal because the caller was removed.
const REMOVED: &str = "kvd-removed";

/// etcd's words for the removal of this member. Start scripts look for them in the log, and then delete the data.
pub(crate) const PERMANENTLY_REMOVED: &str =
    "the member has been permanently removed from the cluster";

/// Notes that this member was removed.
pub(super) fn note(signal: &Shutdown) {
    if !active(Mutant::RemovedGoesOn) {
        signal.begin();
    }
}

/// Notes it if an answer with these headers says so.
pub(super) fn hear(headers: &http::HeaderMap, signal: &Shutdown) {
    if headers.contains_key(REMOVED) {
        note(signal);
    }
}

/// The answer to a call from a removed member.
pub(crate) fn removed(member: MemberId) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(REMOVED, tonic::metadata::MetadataValue::from(member.0));
    let reason = format!("member {member} was removed from the cluster");
    Status::with_metadata(Code::FailedPrecondition, reason, metadata)
}

/// See the module.
#[derive(Clone)]
pub(crate) struct Line {
    channel: Channel,
    removed: Shutdown,
}

impl Line {
    /// Begins `removed` as soon as an answer says that this member was removed.
    pub(super) fn new(channel: Channel, removed: Shutdown) -> Self {
        Self { channel, removed }
    }
}

impl Service<http::Request<Body>> for Line {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = Answer;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        Answer { response: self.channel.call(request), removed: self.removed.clone() }
    }
}

/// The head of an answer, while it is awaited.
pub(crate) struct Answer {
    response: ResponseFuture,
    removed: Shutdown,
}

impl Future for Answer {
    type Output = Result<http::Response<Body>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.response).poll(context));
        if let Ok(response) = &response {
            hear(response.headers(), &self.removed);
        }
        Poll::Ready(response)
    }
}
