//! The two steps of a write, for all services.

use kvd_core::command::Command;
use kvd_core::outcome::{Applied, Rejection};
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::node::Node;
use tonic::Status;

use crate::grpc::status::status;

/// Admits and writes a command. etcd counts `cost_bytes` against the quota for its request.
pub(super) async fn write(
    node: &Node,
    caller: &Caller,
    cost_bytes: u64,
    command: Result<Command, Rejection>,
) -> Result<(Applied, Share), Status> {
    let admitted = node.writer().admit(caller, cost_bytes, command).await.map_err(status)?;
    admitted.write().await.map_err(status)
}
