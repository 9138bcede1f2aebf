//! A channel for generated gRPC clients whose calls fail over and log in like the client's own reads.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use sync_wrapper::SyncWrapper;
use tokio::time::timeout_at;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Service, ServiceExt as _};

use super::login::TOKEN;
use super::{Call, Client};
use crate::balance::Route;
use crate::error::Error;

/// The call that needs no token, because it returns one.
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// A channel for gRPC calls that change nothing; see [`Client::reading_channel`].
#[derive(Clone, Debug)]
pub struct ReadingChannel(Client);

impl Client {
    /// Returns a channel for generated gRPC clients. Unlike [`Client::channel`], it fails over between endpoints, adds
    /// their paths, and sends this client's token unless a request has the metadata `token`.
    ///
    /// It may send a request several times, so **no call on it may change anything**. A stream of requests must end before
    /// the call begins. The client's timeout and the failover last until the response begins; a stream of responses has no
    /// deadline, and ends when its member fails. Keys are whole ones, also for a client with a namespace.
    #[must_use]
    pub fn reading_channel(&self) -> ReadingChannel {
        ReadingChannel(self.clone())
    }
}

impl Service<Request<Body>> for ReadingChannel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let has_own_user =
            request.headers().contains_key(TOKEN) || request.uri().path() == AUTHENTICATE;
        let client = if has_own_user { self.0.without_login() } else { self.0.clone() };
        Box::pin(read(client, request))
    }
}

async fn read(client: Client, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, client.options().request_bytes_max).collect();
    let body = timeout_at(client.deadline(), body).await;
    let body = body.map_err(|_elapsed| Status::deadline_exceeded("the request did not end"))?;
    let body = body.map_err(Status::from_error)?.to_bytes();
    let send = |route, attempt| send(route, head.clone(), attempt);
    let response = client.call(Call::reads("reading_channel"), body, send).await;
    response.map(SyncWrapper::into_inner).map_err(status)
}

/// One attempt. A response that has only an error becomes that error, so that the client can judge it.
async fn send(
    route: Route,
    mut head: Parts,
    attempt: tonic::Request<Bytes>,
) -> Result<tonic::Response<SyncWrapper<Response<Body>>>, Status> {
    let (metadata, _, body) = attempt.into_parts();
    let mut headers = metadata.into_headers();
    // The server would end a stream at the client's deadline.
    headers.remove("grpc-timeout");
    head.headers.extend(headers);
    let response = route.oneshot(Request::from_parts(head, Body::new(Full::new(body)))).await;
    let response = response.map_err(|error| Status::from_error(error.into()))?;
    match (Status::from_header_map(response.headers()), response.status()) {
        (Some(status), _) if status.code() != Code::Ok => Err(status),
        // These come from a proxy whose member is down.
        (
            None,
            status @ (StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT),
        ) => Err(Status::unavailable(format!("HTTP status {status}"))),
        _ => Ok(tonic::Response::new(SyncWrapper::new(response))),
    }
}

/// A refusal keeps the server's code and text.
fn status(error: Error) -> Status {
    match error {
        Error::Etcd(refusal) => Status::new(refusal.code(), refusal.text()),
        Error::Refused { code, text } => Status::new(code, text),
        error => Status::unavailable(error.to_string()),
    }
}
