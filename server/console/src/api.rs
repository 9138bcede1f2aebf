//! The gRPC calls of the console, which are made in the name of one viewer.

use std::error::Error;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Extensions, HeaderValue, Request, Response};
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::insight::insight_client::InsightClient;
use tonic::Status;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt as _};

/// The longest response that is read. It is far above the largest value that members accept by default.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The gRPC services of a cluster.
#[derive(Clone)]
pub struct Api(BoxCloneSyncService<Request<Body>, Response<Body>, Status>);

impl Api {
    /// Calls go to this service. Their URIs have only a path, and they carry the extensions of the browser's request.
    pub fn new<S>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + Sync + 'static,
        S::Error: Into<Box<dyn Error + Send + Sync>>,
        S::Future: Send + 'static,
    {
        Self(BoxCloneSyncService::new(
            service.map_err(|it: S::Error| Status::from_error(it.into())),
        ))
    }

    /// The services for the sender of this request. Its calls have no deadline: they end when they are dropped.
    pub(crate) fn viewer(&self, request: &Parts) -> Viewer {
        let bearer = request.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let token =
            bearer.and_then(|it| HeaderValue::from_bytes(it.strip_prefix(b"Bearer ")?).ok());
        Viewer { api: self.clone(), token, extensions: request.extensions.clone() }
    }
}

/// A channel whose calls have the permissions of one viewer.
#[derive(Clone)]
pub(crate) struct Viewer {
    api: Api,
    token: Option<HeaderValue>,
    /// They tell a member where the viewer connects from.
    extensions: Extensions,
}

impl Viewer {
    pub(crate) fn insight(&self) -> InsightClient<Self> {
        InsightClient::new(self.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(crate) fn kv(&self) -> KvClient<Self> {
        KvClient::new(self.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }
}

impl Service<Request<Body>> for Viewer {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.api.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        request.extensions_mut().extend(self.extensions.clone());
        self.api.0.call(request)
    }
}
