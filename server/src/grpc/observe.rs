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
use http_body_util::BodyExt;
use kvd_telemetry::metrics::{GrpcMethod, MethodFigures, Metrics};
use kvd_telemetry::traces::Span;
use tokio::time::Instant;
use tonic::Code;

use super::messages::Messages;
use super::retained::Claim;

/// A call that has not ended yet.
pub(super) struct Call {
    /// The method.
    pub(super) method: &'static GrpcMethod,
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
}

impl Call {
    fn ended(mut self, code: Code) {
        let (calls, took) = (self.metrics.calls(), self.begun.elapsed());
        self.figures.handled(code as i32).inc();
        calls.ended(self.method, took);
        if took > calls.slow && self.method.kind == "unary" {
            let (service, method) = (self.method.service, self.method.name);
            tracing::warn!(service, method, took = %format!("{took:?}"), ?code, "slow request");
        }
        if let Some(span) = &mut self.span {
            span.answered(code as i32);
        }
    }
}

/// Counts the end of a call: now, or when its body has been sent.
pub(super) fn observe(response: Response, call: Call) -> Response {
    if let Some(code) = code(response.headers()) {
        call.ended(code);
        return response;
    }
    response.map(|body| Body::new(Sent { body, messages: Messages::default(), call: Some(call) }))
}

/// Counts the messages of a call and their bytes as they are read.
pub(super) fn count_received(
    body: Body,
    metrics: Arc<Metrics>,
    figures: Arc<MethodFigures>,
) -> impl HttpBody<Data = Bytes, Error = axum::Error> + Send + Unpin {
    let mut messages = Messages::default();
    body.map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            figures.received.inc_by(messages.begun_in(data));
            metrics.calls().received_bytes.inc_by(data.len() as u64);
        }
        frame
    })
}

/// A body whose trailers are read while they are sent. If it is dropped before that, the caller has left.
struct Sent {
    body: Body,
    messages: Messages,
    call: Option<Call>,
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
        if let (Some(data), Some(call)) = (frame.data_ref(), &sent.call) {
            call.figures.sent.inc_by(sent.messages.begun_in(data));
            call.metrics.calls().sent_bytes.inc_by(data.len() as u64);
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

impl Drop for Sent {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            call.ended(Code::Cancelled);
        }
    }
}

fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|value| Code::from_bytes(value.as_bytes()))
}
