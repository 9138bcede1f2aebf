//! The service that opens sessions for requests with an id (`proto/kvd/session.proto`).

use axum::response::Response;
use kvd_core::limits::REQUEST_WINDOW;
use kvd_core::query::AppliedIndex;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::session as pb;
use tonic::Status;

use crate::grpc::one_request::OneRequest;
use crate::grpc::status;

/// Answers its only method with an index that a majority confirmed. It is at or after each entry that has forgotten a
/// session so far, so the new session is accepted (see `kvd_core::sessions`).
pub(super) async fn open(node: &Node, request: OneRequest<'_>) -> Result<Response, Status> {
    let pb::OpenRequest {} = request.decode()?;
    let read = node.reader().read(&request.caller, Consistency::Linearizable, AppliedIndex).await;
    let (opened, _revision) = read.map_err(status::status)?;
    request.respond(pb::OpenReply { opened: opened.0, window: REQUEST_WINDOW })
}
