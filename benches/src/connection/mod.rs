//! A connection to a member, on which calls are sent: our own, or that of an ordinary library.

pub(crate) mod lean;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body::Frame;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::{Channel, Endpoint};

use self::lean::Lean;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A handle to a connection; clones share it.
#[derive(Clone)]
pub(crate) enum Connection {
    /// Our own, which costs as little as possible.
    Lean(Lean),
    /// A channel of tonic with its defaults, as in most Rust clients.
    Tonic(Channel),
}

impl Connection {
    /// Connects to `http://host:port`, with windows that do not limit large answers.
    pub(crate) async fn open(url: &str) -> Result<Self> {
        Ok(Self::Lean(Lean::open(url).await?))
    }

    /// Connects as most Rust clients do.
    pub(crate) async fn of_tonic(url: &str) -> Result<Self> {
        let is_plain = url.starts_with("http:") && !url.contains('@');
        ensure!(is_plain, "this client has no certificates and does not log in");
        Ok(Self::Tonic(Endpoint::from_shared(url.to_owned())?.connect().await?))
    }
}

impl GrpcService<Body> for Connection {
    type ResponseBody = Answer;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Answer>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self {
            Self::Lean(lean) => lean.poll_ready(context),
            Self::Tonic(channel) => Poll::Ready(Ok(ready!(channel.poll_ready(context))?)),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Lean(lean) => lean.call(request),
            Self::Tonic(channel) => {
                let answer = channel.call(request);
                async move { Ok(answer.await?.map(Answer::Tonic)) }.boxed()
            }
        }
    }
}

/// The answer to a call.
pub(crate) enum Answer {
    /// To one of our own connections.
    Lean(lean::Answer),
    /// To one of tonic's.
    Tonic(Body),
}

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut *self {
            Self::Lean(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Self::Tonic(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
        }
    }
}
