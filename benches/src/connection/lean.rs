//! An HTTP/2 connection that sends calls directly, without a task or buffer between.
//!
//! The load generator shares the processors with the servers, so its own cost is in every figure
//! and hides a part of the difference between targets. tonic's channel gives each call a task and
//! writes each message of more than 256 bytes with a system call of its own. Here, calls are
//! written together once all clients have had their turn. The bytes on the wire are the same.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::header::AUTHORIZATION;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri};
use http_body::{Body as _, Frame};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::client::GrpcService;

use crate::encryption;

/// HTTP/2 windows, bytes: larger than any answer here, so that flow control does not limit the
/// measurement.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Bytes that are written at once: more than one put of 256 bytes from each client on the
/// connection.
const WRITTEN_AT_ONCE: usize = 32 * 1024;

/// A handle to a connection; clones share it.
#[derive(Clone)]
pub(crate) struct Lean {
    requests: SendRequest<Bytes>,
    scheme: Scheme,
    /// The member's host and port, sent with each call.
    authority: Authority,
    /// The user's token, if the URL had one.
    token: Option<HeaderValue>,
}

impl Lean {
    /// Connects to `http://host:port`, with windows that do not limit large answers.
    pub(crate) async fn open(url: &str) -> Result<Self> {
        let parts = url.parse::<Uri>()?.into_parts();
        let authority = parts.authority.context("a member's URL names a host and a port")?;
        let (token, authority) = match authority.as_str().split_once('@') {
            Some((token, place)) => (Some(token.parse()?), place.parse()?),
            None => (None, authority),
        };
        let scheme = parts.scheme.context("a member's URL has a scheme")?;
        let socket = open_socket(&scheme, &authority).await.with_context(|| url.to_owned())?;
        let turn = Turn(Arc::new(Mutex::new(BufWriter::with_capacity(WRITTEN_AT_ONCE, socket))));
        let (requests, mut connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES * 4)
            .handshake(turn.clone())
            .await
            .with_context(|| url.to_owned())?;
        tokio::spawn(std::future::poll_fn(move |context| {
            // The connection's calls get its error.
            let ended = connection.poll_unpin(context).map(drop);
            let _pending_or_broken = Pin::new(&mut *turn.lock()).poll_flush(context);
            ended
        }));
        Ok(Self { requests, scheme, authority, token })
    }
}

/// A byte stream to a member.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Connects, and encrypts the connection if the scheme says so.
async fn open_socket(scheme: &Scheme, authority: &Authority) -> Result<Box<dyn Io>> {
    let socket = TcpStream::connect(authority.as_str()).await?;
    socket.set_nodelay(true)?;
    if *scheme == Scheme::HTTPS {
        return Ok(Box::new(encryption::connector()?.connect(authority.host(), socket).await?));
    }
    Ok(Box::new(socket))
}

impl GrpcService<Body> for Lean {
    type ResponseBody = super::Answer;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<super::Answer>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(ready!(self.requests.poll_ready(context))?))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        let mut uri = std::mem::take(&mut head.uri).into_parts();
        (uri.scheme, uri.authority) = (Some(self.scheme.clone()), Some(self.authority.clone()));
        let begun = Uri::from_parts(uri).map_err(BoxError::from).and_then(|uri| {
            head.uri = uri;
            head.headers.extend(self.token.clone().map(|token| (AUTHORIZATION, token)));
            Ok(self.requests.send_request(Request::from_parts(head, ()), false)?)
        });
        async move {
            let (response, stream) = begun?;
            let mut sending = Sending { body, stream, ready: None }.boxed();
            // A single message is sent at once; a stream of messages is sent while answers arrive.
            if (&mut sending).now_or_never().is_none() {
                tokio::spawn(sending);
            }
            Ok(response.await?.map(|stream| super::Answer::Lean(Answer(stream))))
        }
        .boxed()
    }
}

/// Sends a call's messages. The last one carries the end of the stream, so each waits until it is
/// known whether another follows.
struct Sending {
    body: Body,
    stream: SendStream<Bytes>,
    ready: Option<Bytes>,
}

impl Future for Sending {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let next = Pin::new(&mut self.body).poll_frame(context);
            let ended = matches!(next, Poll::Ready(None | Some(Err(_))));
            if ended || self.ready.is_some() {
                let ready = self.ready.take().unwrap_or_default();
                // An error here fails the whole call, and the answer reports it.
                let _told_by_the_answer = self.stream.send_data(ready, ended);
            }
            match next {
                Poll::Ready(Some(Ok(frame))) => self.ready = frame.into_data().ok(),
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

/// The answer to a call.
pub(crate) struct Answer(RecvStream);

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(data) = ready!(self.0.poll_data(context)) {
            let data = data?;
            self.0.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let trailers = ready!(self.0.poll_trailers(context));
        Poll::Ready(trailers.transpose().map(|trailers| trailers.map(Frame::trailers)))
    }
}

/// A socket that is written to only after the connection has had its turn.
#[derive(Clone)]
struct Turn(Arc<Mutex<BufWriter<Box<dyn Io>>>>);

impl Turn {
    /// Only the connection's own task uses it, so the lock never waits.
    fn lock(&self) -> MutexGuard<'_, BufWriter<Box<dyn Io>>> {
        self.0.lock()
    }
}

impl AsyncRead for Turn {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Turn {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_shutdown(context)
    }
}
