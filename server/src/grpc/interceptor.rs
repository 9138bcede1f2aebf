//! Steps before and after the handler of every gRPC call: unknown methods, checks of the metadata, the caller's
//! deadline, and metrics.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use http::{HeaderMap, Method, StatusCode, header};
use kvd_core::auth::Need;
use kvd_member::node::Node;
use kvd_member::request::Needs;
use kvd_member::{Caller, Client, audit};
use kvd_net::request::is_grpc;
use kvd_telemetry::metrics::{GrpcMethod, MethodFigures, Metrics};
use kvd_telemetry::traces::Span;
use tokio::time::Instant;
use tonic::Status;

use crate::service::kv::KvService;
use super::limits::{LASTING_CALL_BYTES, txn_parts_max};
use super::methods::{self, Right, Unknown};
use super::observe::{Call, count_received, observe};
use crate::service::recipe::plain;
use super::request_message::{Incoming, Intake};
use super::retained::{Claim, Retained};
use super::{caller, deadline, generated, kv_server, status};
use crate::credentials::Credentials;
use crate::listen::Services;

/// The services behind a client port.
pub(crate) struct Calls {
    /// Checks whether the member can serve a call.
    pub(crate) node: Arc<Node>,
    /// Counts calls.
    pub(crate) metrics: Arc<Metrics>,
    /// Identifies users.
    pub(crate) credentials: Arc<Credentials>,
    /// The metrics of each method, in the order of [`methods::METHODS`].
    pub(crate) methods: Arc<[Arc<MethodFigures>]>,
    /// The most bytes of a message.
    pub(crate) received_max: usize,
    /// Bounds the memory of lasting calls.
    pub(crate) retained: Arc<Retained>,
    /// Called without a router, because almost all calls are for this service.
    pub(crate) kv: KvService,
    /// All other services.
    pub(crate) services: Router,
}

impl Calls {
    /// Answers gRPC, and passes other requests to `plain`.
    pub(crate) fn before(self: &Arc<Self>, plain: Router) -> Services {
        let (calls, plain) = (Arc::clone(self), Services::from(plain));
        Services::new(move |request| {
            if is_grpc(&request) {
                Box::pin(Arc::clone(&calls).grpc(request))
            } else {
                plain.answer(request)
            }
        })
    }

    /// Handles one call.
    async fn grpc(self: Arc<Self>, mut request: Request) -> Result<Response, Infallible> {
        if let Some(response) = malformed(&request) {
            return Ok(response);
        }
        let place = match methods::find(request.uri().path()) {
            Ok(place) => place,
            Err(unknown) => return Ok(refusal(unknown_text(unknown))),
        };
        let (method, figures) = (&methods::METHODS[place], Arc::clone(&self.methods[place]));
        let begun = Instant::now();
        figures.started.inc();
        let version = request.headers().get("client-api-version");
        self.metrics.calls().requested(method, version.and_then(|version| version.to_str().ok()));
        let span = self.node.traces().call(method, request.headers());
        let client = request.extensions().get::<Arc<Client>>().cloned();
        let entered = self.enter(method, request.headers(), client, span.as_ref());
        let entered = entered.await.and_then(|caller| {
            let claim = self.claim(method, &caller, &mut request)?;
            Ok((caller, claim))
        });
        let mut call =
            Call { method, figures, begun, metrics: Arc::clone(&self.metrics), span, claim: None };
        let response = match entered {
            Err(refused) => refusal(refused),
            Ok((caller, claim)) => {
                call.claim = claim;
                let until = caller.deadline;
                let answer = self.serve(method, &call.figures, caller, request);
                let answer = pin!(answer.map(|answer| answer.unwrap_or_else(refusal)));
                let response = deadline::within(until, answer).await;
                match until.filter(|_| method.kind != "unary") {
                    Some(deadline) => deadline::end_at(deadline, response),
                    None => response,
                }
            }
        };
        Ok(observe(response, call))
    }

    /// Checks a call and returns its caller. An error means that the call does not reach its service.
    async fn enter(
        &self,
        method: &GrpcMethod,
        headers: &HeaderMap,
        client: Option<Arc<Client>>,
        span: Option<&Span>,
    ) -> Result<Caller, Status> {
        if let Some(version) = headers.get("client-api-version")
            && std::str::from_utf8(version.as_bytes()).is_err()
        {
            return Err(Status::invalid_argument("etcdserver: invalid client api version"));
        }
        self.node.enter(needs(method, headers)).await.map_err(status::status)?;
        let right = methods::right(method)
            .ok_or_else(|| Status::permission_denied("etcdserver: permission denied"))?;
        let mut caller = caller::read(method.name, client, headers, span);
        if right != Right::Nothing && !methods::has_many_requests(method) {
            let user = caller::identify(&self.credentials, &caller, headers).await;
            let is_recipe = method.service.starts_with("v3");
            caller.user = user.map_err(|status| if is_recipe { plain(status) } else { status })?;
        }
        let need = match right {
            Right::User => Need::User,
            Right::Root => Need::Root,
            // The member decides, when it knows what the request is about.
            Right::Nothing | Right::ByContent => return Ok(caller),
        };
        self.node.permit(&caller, need).map_err(status::status)?;
        if ["Snapshot", "Defragment", "MoveLeader"].contains(&method.name) {
            audit::note(&caller, "", "allowed");
        }
        Ok(caller)
    }

    /// Counts the memory of a lasting call, and lets its service count more.
    fn claim(
        &self,
        method: &GrpcMethod,
        caller: &Caller,
        request: &mut Request,
    ) -> Result<Option<Arc<Claim>>, Status> {
        if !methods::is_lasting(method) {
            return Ok(None);
        }
        let address = caller.client.as_ref().and_then(|client| client.address);
        let metadata = request.headers().iter().map(|(name, it)| name.as_str().len() + it.len());
        let claim = self.retained.claim(address, LASTING_CALL_BYTES + metadata.sum::<usize>())?;
        request.extensions_mut().insert(Arc::clone(&claim));
        Ok(Some(claim))
    }

    /// Calls the service of a method.
    async fn serve(
        &self,
        method: &GrpcMethod,
        figures: &Arc<MethodFigures>,
        caller: Caller,
        request: Request,
    ) -> Result<Response, Status> {
        let (mut head, body) = request.into_parts();
        let body = count_received(body, Arc::clone(&self.metrics), Arc::clone(figures));
        let (budgets, ops_max) = (&self.node.budgets, self.node.limits.txn_ops_max);
        let intake = Intake {
            budgets: Arc::clone(budgets),
            bytes_max: self.received_max,
            txn_parts_max: (method.name == "Txn").then(|| txn_parts_max(ops_max)),
        };
        let incoming = Incoming::new(intake, caller.client.clone(), &head.headers, body)?;
        if method.service != kv_server::NAME {
            head.extensions.insert(Arc::clone(&self.credentials));
            let answer = generated::answer(&self.services, budgets, method, caller, head, incoming);
            return Box::pin(answer).await;
        }
        let (message, _share) = incoming.only().await?;
        if let Some(claim) = head.extensions.get::<Arc<Claim>>() {
            // A streamed range keeps slices of its request.
            claim.keep(message.len())?;
        }
        kv_server::answer(&self.kv, method.name, caller, &head.headers, message).await
    }
}

/// The answer to an unknown path, the same as from etcd's HTTP server.
pub(crate) async fn not_found() -> Response {
    (
        StatusCode::NOT_FOUND,
        [
            (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ],
        "404 page not found\n",
    )
        .into_response()
}

/// The response to a request that only resembles a call, with the codes of gRPC in Go. Proxies and browsers may repeat
/// a `GET`, and the body of another type, such as gRPC-Web, would be misread.
fn malformed(request: &Request) -> Option<Response> {
    let content_type = request.headers().get(header::CONTENT_TYPE)?;
    let rest = content_type.as_bytes().strip_prefix(b"application/grpc");
    let (code, status) = if !matches!(rest, Some([] | [b'+' | b';', ..])) {
        let text = format!("invalid gRPC request content-type {content_type:?}");
        (StatusCode::UNSUPPORTED_MEDIA_TYPE, Status::invalid_argument(text))
    } else if request.method() != Method::POST {
        let method = request.method().as_str();
        let text = format!("Received a HEADERS frame with :method {method:?} which should be POST");
        (StatusCode::METHOD_NOT_ALLOWED, Status::internal(text))
    } else {
        return None;
    };
    let mut response = refusal(status);
    *response.status_mut() = code;
    Some(response)
}

fn unknown_text(unknown: Unknown<'_>) -> Status {
    Status::unimplemented(match unknown {
        Unknown::Service(service) => format!("unknown service {service}"),
        Unknown::Method(service, method) => {
            format!("unknown method {method} for service {service}")
        }
    })
}

/// The conditions that the member must meet to serve a call.
fn needs(method: &GrpcMethod, headers: &HeaderMap) -> Needs {
    Needs {
        state: !methods::TELL_HEALTH.contains(&method.service),
        vote: !methods::is_served_by_learners(method),
        leader: headers.get("hasleader").is_some_and(|value| value.as_bytes() == b"true"),
    }
}

/// The answer to a call that failed before its handler: the status is in the headers, and there is no body.
fn refusal(status: Status) -> Response {
    status.into_http()
}
