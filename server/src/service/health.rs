//! gRPC's health service. It reports SERVING while the member is ready for traffic, but not while it is sick or stops.

use std::sync::Arc;

use axum::response::Response;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use kvd_member::budget::Share;
use kvd_member::node::Node;
use kvd_net::shutdown::Shutdown;
use kvd_proto::health as pb;
use kvd_proto::health::health_check_response::ServingStatus;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use crate::grpc::one_request::OneRequest;
use crate::grpc::{many_messages, status};

/// Serves health.
pub(crate) struct HealthService {
    node: Arc<Node>,
    shutdown: Shutdown,
}

impl HealthService {
    /// Serves the health of this node.
    pub(crate) fn new(node: Arc<Node>, shutdown: Shutdown) -> Self {
        Self { node, shutdown }
    }

    /// Answers a call of one of its methods.
    pub(super) fn answer(&self, request: &OneRequest<'_>) -> Result<Response, Status> {
        let pb::HealthCheckRequest { service } = request.decode()?;
        match request.name() {
            // As in etcd, only the server as a whole has a status.
            "Check" if !service.is_empty() => Err(Status::not_found("unknown service")),
            "Check" => {
                let ready = self.node.is_ready() && !self.shutdown.is_begun();
                let mut response = tonic::Response::new(answer(serving(ready)));
                if let Some(cause) = self.node.hindrance() {
                    *response.metadata_mut() = status::with_cause(cause);
                }
                request.respond_with((response, Share::default()))
            }
            "Watch" => Ok(many_messages::respond(self.watch(&service).map(|it| Ok(answer(it))))),
            _ => Err(request.unknown()),
        }
    }

    /// The status of a service, and its changes until the member stops.
    fn watch(&self, service: &str) -> BoxStream<'static, ServingStatus> {
        let shutdown = self.shutdown.clone();
        let stopping = async move { shutdown.begun().await };
        if !service.is_empty() {
            let unknown = stream::iter([ServingStatus::ServiceUnknown]);
            return unknown.chain(stream::pending()).take_until(stopping).boxed();
        }
        let started = WatchStream::new(self.node.readiness()).map(drop);
        let judged = WatchStream::from_changes(self.node.condition()).map(drop);
        let (node, mut told) = (Arc::clone(&self.node), None);
        let changes = stream::select(started, judged).filter_map(move |()| {
            let ready = node.is_ready();
            let is_news = told.replace(ready) != Some(ready);
            std::future::ready(is_news.then(|| serving(ready)))
        });
        changes.take_until(stopping).chain(stream::iter([ServingStatus::NotServing])).boxed()
    }
}

fn serving(ready: bool) -> ServingStatus {
    if ready { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn answer(status: ServingStatus) -> pb::HealthCheckResponse {
    pb::HealthCheckResponse { status: status.into() }
}
