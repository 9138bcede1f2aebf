//! Serves one HTTP/2 connection. The HTTP library would do that too, but its windows are either fixed, or grow without
//! regard to memory.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, Request};
use hyper::body::{Body as _, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout};

use super::ConnectionLimits;
use super::limits::{CONNECTION_WINDOW_BYTES, METADATA_BYTES_MAX, STREAMS_RESET_MAX};
use super::services::{Answer, Introducing};
use crate::transport::BoxFuture;

/// Bytes of a request from which its call begins before the connection reads on.
const BUFFERED_BYTES_MAX: usize = 4 << 10;

/// The same for the number of requests that arrive together.
const TOGETHER_MAX: usize = 4;

/// Calls that have not begun.
type Calls = Vec<(Answer, SendResponse<Bytes>)>;

/// A connection after its preface. As a future, it serves requests until the connection ends.
pub(super) struct Http2<T> {
    connection: Connection<T, Bytes>,
    services: Introducing,
    /// The window of each stream that the client was told last.
    window_bytes: u32,
    /// Returns if the client does not answer a ping.
    silence: Option<BoxFuture<'static, ()>>,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Http2<T> {
    /// `heard` tells when the last bytes have arrived.
    pub(super) async fn open(
        io: T,
        services: Introducing,
        limits: &ConnectionLimits,
        heard: impl Fn() -> Instant + Send + 'static,
    ) -> Result<Self, h2::Error> {
        let window_bytes = (limits.stream_window_bytes)();
        services.client.connection.window.widen(window_bytes);
        let mut connection = Builder::new()
            .max_concurrent_streams(limits.concurrent_streams_max)
            .max_header_list_size(METADATA_BYTES_MAX)
            .max_pending_accept_reset_streams(STREAMS_RESET_MAX)
            .max_local_error_reset_streams(Some(STREAMS_RESET_MAX))
            .initial_window_size(window_bytes)
            .max_send_buffer_size(window_bytes as usize)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(io)
            .await?;
        let silence =
            limits.keepalive_interval.zip(connection.ping_pong()).map(|(interval, pings)| {
                until_silent(pings, heard, interval, limits.keepalive_timeout).boxed()
            });
        Ok(Self { connection, services, window_bytes, silence })
    }

    /// Sends GOAWAY: running requests continue, and the client sends new ones elsewhere.
    pub(super) fn end(self: Pin<&mut Self>) {
        self.get_mut().connection.graceful_shutdown();
    }

    /// Tells the client of a wider window. Returns false if there is none, or if the client has not yet acknowledged the
    /// last settings.
    fn widen(&mut self, context: &Context<'_>) -> bool {
        let wanted = self.services.client.connection.window.poll(context);
        let is_told =
            wanted > self.window_bytes && self.connection.set_initial_window_size(wanted).is_ok();
        if is_told {
            self.window_bytes = wanted;
        }
        is_told
    }

    /// Adds a request to those that have arrived together. Calls begin in the order of their requests.
    fn accept(&self, request: Request<RecvStream>, reply: SendResponse<Bytes>, calls: &mut Calls) {
        let (head, mut stream) = request.into_parts();
        let buffered = stream.flow_control().used_capacity();
        let left = head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
        let request = Request::from_parts(head, Body::new(Received { stream, left }));
        calls.push((self.services.answer(request), reply));
        if buffered < BUFFERED_BYTES_MAX && calls.len() <= TOGETHER_MAX {
            return;
        }
        // Only a call counts its memory, or refuses the request. As a task, it would run after all other connections have read
        // theirs.
        for (answer, reply) in calls.drain(..) {
            let mut call = Box::pin(respond(answer, reply));
            if (&mut call).now_or_never().is_none() {
                tokio::spawn(call);
            }
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Future for Http2<T> {
    type Output = Result<(), h2::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if this.silence.as_mut().is_some_and(|it| it.poll_unpin(context).is_ready()) {
            tracing::debug!("the client did not answer a ping");
            return Poll::Ready(Ok(()));
        }
        let mut calls = Calls::new();
        loop {
            match this.connection.poll_accept(context)? {
                Poll::Ready(Some((request, reply))) => this.accept(request, reply, &mut calls),
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending if this.widen(context) => {}
                Poll::Pending => break,
            }
        }
        for (answer, reply) in calls {
            tokio::spawn(respond(answer, reply));
        }
        Poll::Pending
    }
}

/// Pings a client that has sent nothing for an interval. Returns if it does not answer in time.
async fn until_silent(
    mut pings: PingPong,
    heard: impl Fn() -> Instant,
    interval: Duration,
    limit: Duration,
) {
    while let Some(due) = heard().checked_add(interval) {
        if Instant::now() < due {
            sleep_until(due).await;
            continue;
        }
        match timeout(limit, pings.ping(Ping::opaque())).await {
            Ok(Ok(_pong)) => {}
            Ok(Err(_closed)) => break,
            Err(_elapsed) => return,
        }
    }
    std::future::pending().await
}

/// Sends the response to one request, unless the client cancels it.
async fn respond(mut answer: Answer, mut reply: SendResponse<Bytes>) {
    let answered = poll_fn(|context| match answer.poll_unpin(context) {
        Poll::Ready(Ok(response)) => Poll::Ready(Some(response)),
        Poll::Pending => reply.poll_reset(context).map(|_cancelled| None),
    });
    let Some(response) = answered.await else { return };
    drop(answer);
    let Ok(Some((stream, body))) = send_head(&mut reply, response) else { return };
    if let Err(error) = send_body(stream, body).await {
        tracing::debug!(%error, "a response was not sent to its end");
    }
}

fn send_head(
    reply: &mut SendResponse<Bytes>,
    response: Response,
) -> Result<Option<(SendStream<Bytes>, Body)>, h2::Error> {
    let (mut head, body) = response.into_parts();
    remove_hop_headers(&mut head.headers);
    let is_empty = body.is_end_stream();
    if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
        head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    let stream = reply.send_response(Response::from_parts(head, ()), is_empty)?;
    Ok((!is_empty).then_some((stream, body)))
}

/// HTTP/2 forbids them, but a handler may not know the request's version.
fn remove_hop_headers(headers: &mut HeaderMap) {
    if headers.len() > 1 {
        for name in [CONNECTION, TE, TRANSFER_ENCODING, UPGRADE] {
            headers.remove(name);
        }
        headers.remove("keep-alive");
    }
}

/// Takes the next frame of the body only when the client has room, so that the body decides how much waits in memory.
async fn send_body(mut stream: SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|context| match stream.poll_reset(context) {
            Poll::Ready(reset) => Poll::Ready(Err(reset.map_or_else(|error| error, Into::into))),
            Poll::Pending => Pin::new(&mut body).poll_frame(context).map(Ok),
        });
        let data = match next.await? {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => data,
                Err(other) => {
                    return stream.send_trailers(other.into_trailers().unwrap_or_default());
                }
            },
            Some(Err(error)) => {
                stream.send_reset(reason(&error));
                return Ok(());
            }
            None => return stream.send_data(Bytes::new(), true),
        };
        if !data.is_empty() {
            // The library sends the rest of the frame as the client's window allows.
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                let capacity = poll_fn(|context| stream.poll_capacity(context)).await;
                capacity.ok_or(Reason::CANCEL)??;
            }
        }
        let is_last = body.is_end_stream();
        stream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}

/// A gateway passes on the reason with which the member has ended its response.
fn reason(error: &axum::Error) -> Reason {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    let reason = causes.find_map(|cause| cause.downcast_ref::<h2::Error>()?.reason());
    reason.unwrap_or(Reason::INTERNAL_ERROR)
}

/// The body of a request. The client may send more as it is read.
struct Received {
    stream: RecvStream,
    /// The bytes that are left, if the client has announced them.
    left: Option<u64>,
}

impl hyper::body::Body for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Self { stream, left } = self.get_mut();
        let frame = match ready!(stream.poll_data(context)) {
            Some(Ok(data)) => {
                *left = left.map(|left| left.saturating_sub(data.len() as u64));
                let _closed = stream.flow_control().release_capacity(data.len());
                Ok(Some(Frame::data(data)))
            }
            Some(Err(error)) => Err(error),
            None => ready!(stream.poll_trailers(context)).map(|it| it.map(Frame::trailers)),
        };
        // With this reason, a client ends its request early.
        let is_error = |error: &h2::Error| error.reason() != Some(Reason::NO_ERROR);
        Poll::Ready(frame.transpose().filter(|frame| frame.as_ref().err().is_none_or(is_error)))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
