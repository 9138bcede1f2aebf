//! Steps before and after the handler of every gRPC call: unknown methods, checks of the metadata, the caller's
//! deadline, the end of calls on a sick member, metrics and accounting.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt as _;
use http::{HeaderMap, StatusCode, header};
use kvd_core::auth::Need;
use kvd_member::memory::Use;
use kvd_member::node::Node;
use kvd_member::request::Needs;
use kvd_member::{Caller, User, audit};
use kvd_net::Client;
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use kvd_telemetry::metrics::{MethodFigures, Metrics};
use kvd_telemetry::traces::Span;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::account::{Bill, charge_stray};
use super::call::Call;
use super::limits::{GRPC_OVERHEAD_BYTES, LASTING_CALL_BYTES, txn_parts_max};
use super::methods::{self, Flag, METHODS, Method, Right, Unknown};
use super::observe::Observation;
use super::request_message::{Incoming, Intake};
use super::retained::{Claim, Retained};
use super::{caller, deadline, status};
use crate::credentials::Credentials;

/// Stands between a client port and its services.
pub(crate) struct Interceptor {
    /// Checks whether the member can serve a call.
    node: Arc<Node>,
    metrics: Arc<Metrics>,
    /// Identifies users.
    credentials: Arc<Credentials>,
    /// The metrics of each method, in the order of [`METHODS`].
    methods: Vec<Arc<MethodFigures>>,
    /// Bounds the memory of lasting calls.
    retained: Arc<Retained>,
}

impl Interceptor {
    pub(crate) fn new(
        node: Arc<Node>,
        metrics: Arc<Metrics>,
        credentials: Arc<Credentials>,
    ) -> Self {
        let methods = METHODS.iter().map(|method| metrics.method(&method.id)).collect();
        let retained = Retained::of_process(node.budgets().memory.clone());
        Self { node, metrics, credentials, methods, retained }
    }

    /// Handles one call. `service` gets it, unless it is refused.
    pub(crate) async fn answer<F: Future<Output = Result<Response, Status>>>(
        &self,
        request: Request,
        service: impl FnOnce(Call) -> F,
    ) -> Response {
        let client = request.extensions().get::<Arc<Client>>().cloned();
        let stray = |response| {
            charge_stray(self.metrics.accounts(), client.as_deref());
            response
        };
        if let Some(response) = malformed(&request) {
            return stray(response);
        }
        let place = match methods::find(request.uri().path()) {
            Ok(place) => place,
            Err(unknown) => return stray(refusal(unknown_text(unknown))),
        };
        let method = &METHODS[place];
        let figures = Arc::clone(&self.methods[place]);
        let begun = Instant::now();
        figures.started.inc();
        let version = request.headers().get("client-api-version");
        self.metrics.calls().requested(&method.id, version.and_then(|it| it.to_str().ok()));
        let span = self.node.traces().call(&method.id, request.headers());
        let metrics = Arc::clone(&self.metrics);
        let mut observation = Observation {
            method,
            figures,
            begun,
            metrics,
            span,
            claim: None,
            in_progress: None,
            code: Code::Cancelled,
            bill: Bill::new(begun, client.clone()),
        };
        let entered = {
            let (span, Bill { tally, user, .. }) =
                (observation.span.as_ref(), &mut observation.bill);
            let mut entered = pin!(self.enter(method, request.headers(), client, span, user));
            poll_fn(|context| tally.poll(entered.as_mut(), context)).await
        };
        let call = match entered.and_then(|caller| self.call(caller, request, &mut observation)) {
            Ok(call) => call,
            Err(refused) => return observation.until_end_of(refusal(refused)),
        };
        observation.claim.clone_from(&call.claim);
        let until = call.caller.deadline;
        let answer = pin!(service(call).map(|answer| answer.unwrap_or_else(refusal)));
        let response = tokio::select! {
            biased;
            response = deadline::within(until, observation.bill.follow(answer)) => response,
            cause = self.node.door().gives_up(), if method.ends_when_sick() => refusal(status::given_up(cause)),
        };
        observation.until_end_of(match until.filter(|_| !method.is_unary()) {
            Some(deadline) => deadline::end_at(deadline, response),
            None => response,
        })
    }

    /// Checks a call and returns its caller. An error means that the call does not reach its service; `identified`
    /// has its user even then.
    async fn enter(
        &self,
        method: &Method,
        headers: &HeaderMap,
        client: Option<Arc<Client>>,
        span: Option<&Span>,
        identified: &mut User,
    ) -> Result<Caller, Status> {
        if let Some(version) = headers.get("client-api-version")
            && std::str::from_utf8(version.as_bytes()).is_err()
        {
            return Err(Status::invalid_argument("etcdserver: invalid client api version"));
        }
        let due = Instant::now() + self.node.budgets().patience;
        let admission = tally::during(Step::Admission);
        let entered = self.node.door().enter(needs(method, headers), method.id.name, client).await;
        drop(admission);
        let mut caller =
            entered.map_err(|error| status::not_admitted(error, method.needs_health()))?;
        caller.trace = span.map(Span::trace);
        caller.deadline = deadline::of(headers);
        caller.due = Some(due).filter(|_| method.id.service == methods::KV && method.is_unary());
        if method.right != Right::Nothing && !method.has_many_requests() {
            let _step = tally::during(Step::Login);
            let user = caller::identify(&self.credentials, &caller, headers).await;
            caller.user =
                if method.has_plain_errors() { user.map_err(status::plain) } else { user }?;
            identified.clone_from(&caller.user);
        }
        let need = match method.right {
            Right::User => Need::User,
            Right::Root => Need::Root,
            // The member decides, when it knows what the request is about.
            Right::Nothing | Right::ByContent => return Ok(caller),
        };
        self.node.door().permit(&caller, need).map_err(status::status)?;
        if method.has(Flag::Audited) {
            audit::note(&caller, "", "allowed");
        }
        Ok(caller)
    }

    /// Prepares a call for its service, with the limits of its messages.
    fn call(
        &self,
        caller: Caller,
        request: Request,
        observation: &mut Observation,
    ) -> Result<Call, Status> {
        let method = observation.method;
        let (head, body) = request.into_parts();
        let claim = method.is_lasting().then(|| self.claim(&caller, &head.headers)).transpose()?;
        if claim.is_none() {
            let always_bytes = self.node.budgets().memory.size(Use::Decoded);
            observation.in_progress =
                Some(self.retained.begin(caller.client.as_deref(), always_bytes)?);
        }
        let limits = self.node.limits();
        let bytes_max = limits.request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES);
        let imports = method.id.service == methods::MIGRATION;
        let imported = imports.then(|| self.node.writer().import_bytes_max()).flatten();
        let intake = Intake {
            budgets: Arc::clone(self.node.budgets()),
            bytes_max: bytes_max.max(imported.unwrap_or(0)),
            txn_parts_max: method.has(Flag::Transaction).then(|| txn_parts_max(limits.txn_ops_max)),
        };
        let body = observation.received(body);
        let requests = Incoming::new(intake, &caller, &head.headers, body)?;
        let account = method.is_lasting().then(|| observation.bill.open_account(&self.metrics));
        Ok(Call { method, caller, head, requests, claim, account })
    }

    /// Counts the memory of a lasting call. Its service can count more.
    fn claim(&self, caller: &Caller, headers: &HeaderMap) -> Result<Arc<Claim>, Status> {
        let address = caller.client.as_ref().and_then(|client| client.address);
        let metadata = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        self.retained.claim(address, LASTING_CALL_BYTES + metadata.sum::<usize>())
    }
}

/// The response to a request that only resembles a call, with the codes of gRPC in Go. Proxies and browsers may repeat
/// a `GET`, and the body of another type, such as gRPC-Web, would be misread.
fn malformed(request: &Request) -> Option<Response> {
    let content_type = request.headers().get(header::CONTENT_TYPE)?;
    let rest = content_type.as_bytes().strip_prefix(b"application/grpc");
    let (code, status) = if !matches!(rest, Some([] | [b'+' | b';', ..])) {
        let text = format!("invalid gRPC request content-type {content_type:?}");
        (StatusCode::UNSUPPORTED_MEDIA_TYPE, Status::invalid_argument(text))
    } else if request.method() != http::Method::POST {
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
fn needs(method: &Method, headers: &HeaderMap) -> Needs {
    Needs {
        state: !method.reports_health(),
        health: method.needs_health(),
        vote: !method.has(Flag::OnLearners),
        leader: caller::wants_leader(headers),
    }
}

/// The answer to a call that failed before its handler: the status is in the headers, and there is no body.
fn refusal(status: Status) -> Response {
    status.into_http()
}
