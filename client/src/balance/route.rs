//! The way of a request to its member: a connection, and the member's path if a proxy is in between.

use std::sync::Arc;
use std::task::{Context, Poll};

use http::Request;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

/// A channel that puts its endpoint's path before the path of each request.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) channel: Channel,
    pub(super) path: Option<Arc<str>>,
    /// The limit for the service that decodes the responses.
    pub(crate) response_bytes_max: usize,
}

impl Service<Request<Body>> for Route {
    type Response = <Channel as Service<Request<Body>>>::Response;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = <Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(path) = &self.path {
            // Both parts are valid paths, so only an absurd length fails; the proxy then knows no such method.
            let whole = format!("{path}{}", request.uri().path());
            *request.uri_mut() = whole.parse().unwrap_or_default();
        }
        self.channel.call(request)
    }
}
