//! The service for quotas of prefixes and users (`proto/kvd/quota.proto`).

use std::sync::Arc;

use axum::response::Response;
use kvd_core::command::{Command, Limits, QuotaChange, Scope, UNLIMITED};
use kvd_core::query::QuotaList;
use kvd_core::quota::Quota;
use kvd_member::Caller;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::quota as pb;
use kvd_proto::quota::scope::Of;
use tonic::Status;

use super::convert::header;
use super::write::write_and_respond;
use crate::grpc::one_request::OneRequest;
use crate::grpc::status;

/// Serves Quotas.
pub(crate) struct QuotasService {
    node: Arc<Node>,
}

impl QuotasService {
    /// Serves Quotas from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, request: OneRequest<'_>) -> Result<Response, Status> {
        let change = match request.name() {
            "QuotaSet" => {
                let set: pb::QuotaSetRequest = request.decode()?;
                let pb::Limits { bytes, keys, rate } = set.limits.unwrap_or_default();
                QuotaChange::Set(scope(set.scope)?, Limits { bytes, keys, rate })
            }
            "QuotaRemove" => {
                QuotaChange::Remove(scope(request.decode::<pb::QuotaRemoveRequest>()?.scope)?)
            }
            "QuotaList" => {
                let pb::QuotaListRequest {} = request.decode()?;
                return request.respond(self.list(&request.caller).await?);
            }
            _ => return Err(request.unknown()),
        };
        write_and_respond(&self.node, request, Command::Quota(change)).await
    }

    async fn list(&self, caller: &Caller) -> Result<pb::QuotaListReply, Status> {
        let read = self.node.reader().read(caller, Consistency::Linearizable, QuotaList).await;
        let ((quotas, compacted), revision) = read.map_err(status::status)?;
        Ok(pb::QuotaListReply {
            header: header(self.node.header(), revision),
            quotas: quotas.into_iter().map(message).collect(),
            compact_revision: compacted.map_or(0, |revision| revision.0),
        })
    }
}

fn scope(scope: Option<pb::Scope>) -> Result<Scope, Status> {
    match scope.and_then(|scope| scope.of) {
        Some(Of::Prefix(prefix)) => Ok(Scope::Prefix(prefix)),
        Some(Of::User(name)) => Ok(Scope::User(name)),
        None => Err(Status::invalid_argument("kvd: a quota needs a prefix or a user")),
    }
}

fn message(Quota { scope, limits, usage }: Quota) -> pb::Quota {
    let of = match scope {
        Scope::Prefix(prefix) => Of::Prefix(prefix),
        Scope::User(name) => Of::User(name),
    };
    let [bytes, keys, rate] =
        [limits.bytes, limits.keys, limits.rate].map(|limit| (limit != UNLIMITED).then_some(limit));
    pb::Quota {
        scope: Some(pb::Scope { of: Some(of) }),
        limits: Some(pb::Limits { bytes, keys, rate }),
        used_bytes: usage.bytes,
        used_keys: usage.keys,
    }
}
