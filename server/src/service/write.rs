//! The two steps of a write, for all services.

use axum::response::Response;
use kvd_core::command::Command;
use kvd_core::outcome::{Applied, Rejection};
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::node::Node;
use kvd_member::request::Written;
use kvd_proto::etcdserverpb::ResponseHeader;
use tonic::Status;

use super::convert::header;
use crate::grpc::one_request::OneRequest;
use crate::grpc::request_id;
use crate::grpc::status::status;

/// The encoding of each response that has only a header, such as those to changes of users, roles and quotas.
#[derive(prost::Message)]
struct HeaderOnly {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

/// Writes the command of a request whose response has only a header, and responds.
pub(super) async fn write_and_respond(
    node: &Node,
    mut request: OneRequest<'_>,
    command: Command,
) -> Result<Response, Status> {
    request.take_id()?;
    let (applied, share) = write(node, &request.caller, 0, Ok(command)).await?;
    let response = HeaderOnly { header: header(node.header(), applied.revision) };
    request.respond_with((request_id::answer(response, applied.repeated), share))
}

/// Admits and writes a command whose answer has no keys. etcd counts `cost_bytes` against the quota for its request.
pub(super) async fn write(
    node: &Node,
    caller: &Caller,
    cost_bytes: u64,
    command: Result<Command, Rejection>,
) -> Result<(Applied, Share), Status> {
    let Written { applied, share, .. } = write_keys(node, caller, cost_bytes, command).await?;
    Ok((applied, share))
}

/// The same for any command.
pub(super) async fn write_keys(
    node: &Node,
    caller: &Caller,
    cost_bytes: u64,
    command: Result<Command, Rejection>,
) -> Result<Written, Status> {
    let admitted = node.writer().admit(caller, cost_bytes, command).await.map_err(status)?;
    admitted.write().await.map_err(status)
}
