//! The handlers of a port.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use hyper::body::Incoming;
use tower::ServiceExt as _;

use crate::Client;
use crate::transport::BoxFuture;

/// A pending response.
pub type Answer = BoxFuture<'static, Result<Response, Infallible>>;

/// Answers requests; clones share it. A router can do that too, but it allocates several times for each request.
#[derive(Clone)]
pub struct Services(Arc<dyn Fn(Request) -> Answer + Send + Sync>);

impl Services {
    /// Answers with this function.
    pub fn new(answer: impl Fn(Request) -> Answer + Send + Sync + 'static) -> Self {
        Self(Arc::new(answer))
    }

    /// Answers one request.
    pub fn answer(&self, request: Request) -> Answer {
        (self.0)(request)
    }
}

impl From<Router> for Services {
    fn from(router: Router) -> Self {
        Self::new(move |request| Box::pin(router.clone().oneshot(request)))
    }
}

impl From<Services> for Router {
    fn from(services: Services) -> Self {
        Self::new().fallback_service(tower::service_fn(move |request| services.answer(request)))
    }
}

/// The services of one connection. Tells them which client a request came from.
pub(super) struct Introducing {
    pub(super) services: Services,
    pub(super) client: Arc<Client>,
}

impl Introducing {
    pub(super) fn answer(&self, mut request: Request) -> Answer {
        request.extensions_mut().insert(Arc::clone(&self.client));
        self.services.answer(request)
    }
}

impl hyper::service::Service<Request<Incoming>> for Introducing {
    type Response = Response;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, request: Request<Incoming>) -> Answer {
        self.answer(request.map(Body::new))
    }
}
