//! The deadline that a caller sets for a call, in gRPC's header for it. It also ends streams.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use kvd_member::error::{RequestError, Unavailable};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;

use super::status;

/// The deadline of a call that arrives now; `None` if its caller has set none.
pub(super) fn of(headers: &HeaderMap) -> Option<Instant> {
    Instant::now().checked_add(given(headers)?)
}

fn given(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let nanoseconds_each: u64 = match unit {
        "n" => 1,
        "u" => 1_000,
        "m" => 1_000_000,
        "S" => 1_000_000_000,
        "M" => 60_000_000_000,
        "H" => 3_600_000_000_000,
        _ => return None,
    };
    let number: u64 = number.parse().ok()?;
    Some(Duration::from_nanos(number.saturating_mul(nanoseconds_each)))
}

/// Waits for the headers of an answer until the deadline. The future is moved, so it should only borrow the call's.
pub(super) async fn within(
    deadline: Option<Instant>,
    answer: impl Future<Output = Response>,
) -> Response {
    let Some(deadline) = deadline else {
        return answer.await;
    };
    match timeout_at(deadline, answer).await {
        Ok(response) => response,
        Err(_elapsed) => exceeded().into_http(),
    }
}

/// Ends a streamed answer at the deadline.
pub(super) fn end_at(deadline: Instant, response: Response) -> Response {
    response
        .map(|body| Body::new(Timed { body: Some(body), over: Box::pin(sleep_until(deadline)) }))
}

fn exceeded() -> Status {
    status::status(RequestError::Unavailable(Unavailable::DeadlineExceeded))
}

/// A body with a deadline.
struct Timed {
    /// `None` after the deadline.
    body: Option<Body>,
    over: Pin<Box<Sleep>>,
}

impl http_body::Body for Timed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        std::task::ready!(this.over.as_mut().poll(context));
        // Dropping the body stops the handler.
        this.body = None;
        let trailers = exceeded().into_http::<Body>().headers().clone();
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body_util::BodyExt as _;
    use tonic::Code;

    use super::*;

    #[test]
    fn deadlines_are_read() {
        let of = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            given(&headers)
        };
        assert_eq!(of("100m"), Some(Duration::from_millis(100)));
        assert_eq!(of("7S"), Some(Duration::from_secs(7)));
        assert_eq!(of("1H"), Some(Duration::from_secs(3600)));
        assert_eq!(of("99999999H"), Some(Duration::from_nanos(u64::MAX)));
        for bad in ["", "S", "5", "5s", "-5S", "5.0S"] {
            assert_eq!(of(bad), None, "{bad}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_at_its_deadline() {
        let first = stream::once(std::future::ready(Ok::<_, axum::Error>(Bytes::from("first"))));
        let body = Body::from_stream(stream::StreamExt::chain(first, stream::pending()));
        let deadline = Instant::now() + Duration::from_secs(5);
        let mut body = end_at(deadline, Response::new(body)).into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "first");
        let trailers = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(Instant::now(), deadline);
        assert_eq!(Status::from_header_map(&trailers).unwrap().code(), Code::DeadlineExceeded);
        assert!(body.frame().await.is_none());
    }
}
