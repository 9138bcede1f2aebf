//! A call as its service gets it, and the steps that all services share to read its requests and to respond.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use kvd_member::Caller;
use prost::Message;
use tonic::Status;

use super::account::Account;
use super::limits::SMALL_MESSAGE_BYTES;
use super::methods::Method;
use super::observe::Received;
use super::request_message::Incoming;
use super::retained::Claim;

/// A call that has passed the interceptor. None of its messages was read yet.
pub(crate) struct Call {
    pub(crate) method: &'static Method,
    /// In a stream of requests it has no user, because each request identifies its own.
    pub(crate) caller: Caller,
    pub(crate) head: Parts,
    pub(crate) requests: Incoming<Received>,
    /// The memory of a lasting call.
    pub(crate) claim: Option<Arc<Claim>>,
    /// Charges a lasting call. The service of a stream of requests must charge each of them.
    pub(crate) account: Option<Arc<Account>>,
}

/// The messages of a stream of requests. Each keeps its share of the budget until the service drops it.
///
/// The largest one counts against the claim as long as the stream lasts, because the Watch service holds a copy
/// while it identifies the user.
pub(crate) fn messages(
    requests: Incoming<Received>,
    claim: Arc<Claim>,
) -> impl Stream<Item = Result<Bytes, Status>> + Send {
    let messages = stream::try_unfold(requests, |mut requests| async move {
        Ok::<_, Status>(requests.next().await?.map(|next| (next, requests)))
    });
    let mut largest = (SMALL_MESSAGE_BYTES, None);
    messages.map(move |next| {
        let (message, share) = next?;
        if message.len() > largest.0 {
            largest = (message.len(), Some(claim.another(message.len())?));
        }
        Ok(share.attach(message))
    })
}

/// Decodes a request. Its keys and values are slices of the message, not copies.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// A response with this metadata. The body must end with the call's status.
pub(crate) fn respond(mut metadata: HeaderMap, body: Body) -> Response {
    metadata.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut response = Response::new(body);
    *response.headers_mut() = metadata;
    response
}
