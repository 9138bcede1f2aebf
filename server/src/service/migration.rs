//! The service that copies another cluster's history (`proto/kvd/migration.proto`).

use axum::response::Response;
use kvd_core::command::{Import, LeaseTimes, Txn, TxnOp};
use kvd_core::ids::{LeaseId, Revision};
use kvd_core::outcome::Rejection;
use kvd_member::node::Node;
use kvd_proto::migration as pb;
use kvd_proto::migration::change::Step;
use tonic::Status;

use super::convert::{header, kv as convert};
use crate::grpc::one_request::OneRequest;
use crate::grpc::status;

/// Answers its only method.
pub(super) async fn import(node: &Node, request: OneRequest<'_>) -> Result<Response, Status> {
    if node.writer().import_bytes_max().is_none() {
        return Err(Status::failed_precondition(
            "kvd: this cluster is not the target of a migration",
        ));
    }
    let pb::ImportRequest { revisions, leases } = request.decode()?;
    let leases = leases.into_iter().map(|it| LeaseTimes {
        id: LeaseId(it.id),
        ttl_seconds: it.granted_seconds,
        left_seconds: it.left_seconds,
    });
    let leases = (leases.len() > 0).then(|| Ok(Import::Leases(leases.collect())));
    let imports: Result<_, _> =
        leases.into_iter().chain(revisions.into_iter().map(revision)).collect();
    let imports = imports.map_err(status::rejected)?;
    let written = node.writer().import(&request.caller, request.message.len() as u64, imports);
    let revision = written.await.map_err(status::status)?;
    request.respond(pb::ImportReply { header: header(node.header(), revision) })
}

fn revision(message: pb::Revision) -> Result<Import, Rejection> {
    let revision = Revision(message.revision);
    if message.changes.is_empty() {
        return Ok(Import::LeaseEnd(revision, LeaseId(message.ended_lease)));
    }
    let change = |change: pb::Change| match change.step {
        Some(Step::Put(put)) => convert::put(put).map(TxnOp::Put),
        Some(Step::Delete(delete)) => convert::delete_range(delete).map(TxnOp::DeleteRange),
        None => Err(Rejection::EmptyKey),
    };
    let success = message.changes.into_iter().map(change).collect::<Result<_, _>>()?;
    Ok(Import::Changes(revision, Txn { success, ..Txn::default() }))
}
