//! The JSON gateway: clients make gRPC calls by posting messages as JSON.
//!
//! Each call goes through the gRPC router of this process, so the checks, limits and metrics of gRPC calls apply here,
//! too. Messages are converted by their descriptors.

mod answers;
mod call;
mod complaint;
mod json;
mod requests;
mod routes;
mod socket;
mod strict;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::Bytes;
use futures_util::stream;
use http::header::{AUTHORIZATION, CONTENT_TYPE, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use self::answers::Answers;
use self::call::Call;
use self::requests::Requests;
use self::routes::ROUTES;
use crate::grpc::request_message::Intake;

const JSON: [(http::HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

/// The protocol of a WebSocket with a token.
const BEARER: &str = "bearer";

/// The state that the routes share.
struct Gateway {
    grpc: Router,
    calls: HashMap<&'static str, Target>,
    intake: Intake,
    /// Places for WebSockets that may send large messages.
    large_sockets: Arc<Semaphore>,
}

/// The call of a route.
#[derive(Clone)]
struct Target {
    path: &'static str,
    method: MethodDescriptor,
}

/// Maximum size of a message in JSON. It is larger than in gRPC: keys and values are in base64, and fields have names.
fn body_bytes_max(intake: &Intake) -> usize {
    intake.bytes_max.saturating_mul(2)
}

/// The routes below `/v3/`, which call `grpc`. `intake` has the limits of its messages.
pub(super) fn router(grpc: Router, intake: Intake) -> Router {
    let large_sockets = Arc::new(Semaphore::new(socket::LARGE_SOCKETS_MAX));
    let gateway = Gateway { grpc, calls: targets(), intake, large_sockets };
    Router::new()
        .route("/v3/", any(async || refusal(&Status::not_found("Not Found"))))
        .route("/v3/{*route}", any(answer))
        // The prefix of these routes in etcd 3.3.
        .route("/v3beta/{*route}", any(answer))
        .with_state(Arc::new(gateway))
}

fn targets() -> HashMap<&'static str, Target> {
    let pool = DescriptorPool::decode(kvd_proto::DESCRIPTORS)
        .expect("the build wrote these descriptions of files that it had compiled");
    let method = |path: &str| {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        pool.get_service_by_name(service)?.methods().find(|method| method.name() == name)
    };
    let known = |(route, path): &(&'static str, &'static str)| {
        Some((*route, Target { path, method: method(path)? }))
    };
    ROUTES.iter().filter_map(known).collect()
}

async fn answer(
    State(gateway): State<Arc<Gateway>>,
    Path(route): Path<String>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    request: Request<Body>,
) -> Response {
    let Some(target) = gateway.calls.get(route.as_str()).cloned() else {
        return refusal(&Status::not_found("Not Found"));
    };
    if let Ok(upgrade) = upgrade {
        let (mut head, _body) = request.into_parts();
        if let Some(token) = token(&head.headers) {
            head.headers.insert(AUTHORIZATION, token);
        }
        // Streams have small messages, and would keep a place for long.
        let is_stream = target.method.is_server_streaming();
        let place =
            Arc::clone(&gateway.large_sockets).try_acquire_owned().ok().filter(|_| !is_stream);
        let bytes_max = body_bytes_max(&gateway.intake);
        let bytes_max =
            if place.is_some() { bytes_max } else { bytes_max.min(socket::MESSAGE_BYTES_MAX) };
        let upgrade = upgrade
            .protocols([BEARER])
            .read_buffer_size(socket::READ_BYTES)
            .max_message_size(bytes_max)
            // A frame that is too large is refused by its header, a message only after it was read.
            .max_frame_size(bytes_max);
        return upgrade.on_upgrade(async move |socket| {
            let (budgets, client) =
                (Arc::clone(&gateway.intake.budgets), head.extensions.get().cloned());
            let call =
                async move |body| gateway.call(target, Request::from_parts(head, body)).await;
            socket::serve(socket, &budgets, client.unwrap_or_default(), call).await;
            drop(place);
        });
    }
    if request.method() != Method::POST {
        return refusal(&Status::unimplemented("Method Not Allowed"));
    }
    gateway.call(target, request).await
}

/// The token that a web page sends in place of a protocol's name, because it can set no header of a WebSocket:
/// `bearer, <token>`.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (name, token) = protocols.split_once(',')?;
    (name.trim().eq_ignore_ascii_case(BEARER)).then(|| token.trim().parse().ok())?
}

impl Gateway {
    async fn call(&self, target: Target, request: Request<Body>) -> Response {
        if target.method.is_server_streaming() {
            let answered = self.stream(target, request).await;
            answered.unwrap_or_else(|status| stream_refusal(&status))
        } else {
            let answered = self.unary(target, request).await;
            answered.unwrap_or_else(|status| refusal(&status))
        }
    }

    /// A call with one message and one answer.
    async fn unary(&self, target: Target, request: Request<Body>) -> Result<Response, Status> {
        let (head, body) = request.into_parts();
        let requests = Requests::new(&target.method, &head, body, self.intake.clone());
        let message = requests.into_first().await?;
        let mut call = Call::begin(self.grpc.clone(), target.path, &head, message).await?;
        let headers = std::mem::take(&mut call.headers);
        let mut answers =
            Answers::new(call, Arc::clone(&self.intake.budgets), target.method.output(), ("", ""));
        let Some(first) = answers.next().await? else {
            return Err(Status::internal("the call ended without an answer"));
        };
        if !answers.is_between_messages() {
            return Ok((JSON, headers, chunks(Some(first), answers, |_| None)).into_response());
        }
        // Reads the status, which comes after the answer.
        answers.next().await?;
        Ok((JSON, headers, first).into_response())
    }

    /// A call with a stream of answers, one per line: `{"result":…}` for each, and `{"error":…}` at the end if the
    /// call fails.
    async fn stream(&self, target: Target, request: Request<Body>) -> Result<Response, Status> {
        let (head, body) = request.into_parts();
        let requests = Requests::new(&target.method, &head, body, self.intake.clone());
        let messages = if target.method.is_client_streaming() {
            requests.into_all().await?
        } else {
            requests.into_first().await?
        };
        let mut call = Call::begin(self.grpc.clone(), target.path, &head, messages).await?;
        let headers = std::mem::take(&mut call.headers);
        let mut answers = Answers::new(
            call,
            Arc::clone(&self.intake.budgets),
            target.method.output(),
            ("{\"result\":", "}\n"),
        );
        let body = chunks(answers.next().await?, answers, |status| Some(error_line(status)));
        Ok((JSON, headers, body).into_response())
    }
}

/// A body of answers, of which the first chunk was already converted. If the call fails between two answers, `last_words`
/// may tell that. Otherwise the body breaks off, so that the client cannot take it for complete.
fn chunks(
    first: Option<Bytes>,
    answers: Answers,
    last_words: fn(&Status) -> Option<String>,
) -> Body {
    let rest = stream::try_unfold(Some(answers), move |answers| async move {
        let Some(mut answers) = answers else { return Ok(None) };
        match answers.next().await {
            Ok(chunk) => Ok(chunk.map(|chunk| (chunk, Some(answers)))),
            Err(status) => match last_words(&status).filter(|_| answers.is_between_messages()) {
                Some(line) => Ok(Some((Bytes::from(line), None))),
                None => Err(status),
            },
        }
    });
    Body::from_stream(stream::StreamExt::chain(stream::iter(first.map(Ok)), rest))
}

/// The answer to a unary call that failed.
fn refusal(status: &Status) -> Response {
    (http_status(status.code()), JSON, error(status)).into_response()
}

/// The answer to a streaming call that failed before its first answer.
fn stream_refusal(status: &Status) -> Response {
    (http_status(status.code()), JSON, error_line(status)).into_response()
}

fn error_line(status: &Status) -> String {
    format!("{{\"error\":{}}}\n", error(status))
}

fn error(status: &Status) -> String {
    let message = serde_json::Value::from(status.message());
    format!("{{\"code\":{},\"message\":{message}}}", status.code() as i32)
}

/// The HTTP status for a gRPC code, as in grpc-gateway.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests;
