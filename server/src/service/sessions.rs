//! The service that opens sessions for requests with an id (`proto/kvd/session.proto`).

use std::sync::Arc;

use kvd_core::limits::REQUEST_WINDOW;
use kvd_core::query::AppliedIndex;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::session as pb;
use kvd_proto::session::sessions_server::Sessions;
use tonic::{Request, Response, Status};

use crate::grpc::{caller, status};

/// Serves Sessions.
pub(crate) struct SessionsService {
    node: Arc<Node>,
}

impl SessionsService {
    /// Serves Sessions from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }
}

#[tonic::async_trait]
impl Sessions for SessionsService {
    /// Returns an index that a majority confirmed. It is at or after each entry that has forgotten a session so far, so
    /// the new session is accepted (see `kvd_core::sessions`).
    async fn open(
        &self,
        request: Request<pb::OpenRequest>,
    ) -> Result<Response<pb::OpenReply>, Status> {
        let caller = caller::of(&request)?;
        let read = self.node.reader().read(&caller, Consistency::Linearizable, AppliedIndex).await;
        let (opened, _revision) = read.map_err(status::status)?;
        Ok(Response::new(pb::OpenReply { opened: opened.0, window: REQUEST_WINDOW }))
    }
}
