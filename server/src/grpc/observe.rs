//! Counts the messages and results of calls. Reads the status from an answer's headers, or from its trailers while they
//! are sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use kvd_telemetry::accounts::tally;
use kvd_telemetry::metrics::{GrpcMethod, MethodFigures, Metrics};
use kvd_telemetry::traces::Span;
use tokio::time::Instant;
use tonic::Code;

use super::account::Bill;
use super::messages::{Messages, PREFIX_BYTES};
use super::methods::{Method, WATCH};
use super::retained::{Claim, InProgress};

/// The metrics, the bill and the trace of a call. The call ends when this is dropped.
pub(super) struct Observation {
    /// The method.
    pub(super) method: &'static Method,
    /// The metrics of the method.
    pub(super) figures: Arc<MethodFigures>,
    /// When the call arrived.
    pub(super) begun: Instant,
    /// The metrics of the member.
    pub(super) metrics: Arc<Metrics>,
    /// The call's span; it ends with the call.
    pub(super) span: Option<Span>,
    /// The memory of a lasting call; it is free again when the call ends.
    pub(super) claim: Option<Arc<Claim>>,
    /// Counts any other call.
    pub(super) in_progress: Option<InProgress>,
    /// `Cancelled` until the call has its status, because the caller may leave before that.
    pub(super) code: Code,
    /// What the call costs its client.
    pub(super) bill: Bill,
}

impl Observation {
    /// Counts the messages of the request and their bytes as they are read.
    pub(super) fn received(&self, body: Body) -> Received {
        Received {
            body,
            messages: Messages::default(),
            metrics: Arc::clone(&self.metrics),
            figures: Arc::clone(&self.figures),
        }
    }

    /// Counts the end of the call: now, or when the body of its response has been sent.
    pub(super) fn until_end_of(mut self, response: Response) -> Response {
        if let Some(code) = code(response.headers()) {
            self.ended(code);
            return response;
        }
        self.bill.tally.responded();
        response
            .map(|body| Body::new(Sent { body, messages: Messages::default(), call: Some(self) }))
    }

    fn ended(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let now = Instant::now();
        let (calls, took, code) = (self.metrics.calls(), now - self.begun, self.code);
        self.bill.close(self.metrics.accounts(), self.method, code, (self.begun, now));
        self.figures.handled(code as i32).inc();
        calls.ended(&self.method.id, took);
        if took > calls.slow && self.method.is_unary() && !self.method.is_insight() {
            let GrpcMethod { service, name: method, .. } = self.method.id;
            let [user, certificate, client] = self.bill.client().fields();
            let key = self.bill.tally.key().map(|it| it.as_bytes().escape_ascii().to_string());
            let took = format!("{took:?}");
            tracing::warn!(
                service,
                method,
                took,
                ?code,
                client,
                user,
                certificate,
                key,
                "slow request"
            );
        }
        if let Some(span) = &mut self.span {
            span.answered(code as i32);
        }
    }
}

/// A request's body that is counted while it is read.
pub(crate) struct Received {
    body: Body,
    messages: Messages,
    metrics: Arc<Metrics>,
    figures: Arc<MethodFigures>,
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            let begun = self.messages.begun_in(data);
            self.figures.received.inc_by(begun);
            let bytes = payload_bytes(data, begun);
            self.metrics.calls().received_bytes.inc_by(bytes);
            tally::received(bytes);
        }
        polled
    }
}

/// A body whose trailers are read while they are sent. If it is dropped before that, the caller has left.
struct Sent {
    body: Body,
    messages: Messages,
    call: Option<Observation>,
}

impl HttpBody for Sent {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let sent = &mut *self;
        let polled = Pin::new(&mut sent.body).poll_frame(context);
        let Poll::Ready(Some(Ok(frame))) = &polled else { return polled };
        if let (Some(data), Some(call)) = (frame.data_ref(), &mut sent.call) {
            let begun = sent.messages.begun_in(data);
            call.figures.sent.inc_by(begun);
            let bytes = payload_bytes(data, begun);
            call.metrics.calls().sent_bytes.inc_by(bytes);
            // Only its service knows the prefixes of a stream of watches.
            if call.method.id.service != WATCH {
                call.bill.sent(bytes);
            }
        }
        if let Some(code) = frame.trailers_ref().and_then(code)
            && let Some(call) = sent.call.take()
        {
            call.ended(code);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The bytes without the prefixes of the messages that begin in them, as etcd counts them.
fn payload_bytes(data: &Bytes, messages: u64) -> u64 {
    (data.len() as u64).saturating_sub(messages * PREFIX_BYTES as u64)
}

fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|value| Code::from_bytes(value.as_bytes()))
}
