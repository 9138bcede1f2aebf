//! The service for quotas of prefixes and users (`proto/kvd/quota.proto`).

use std::sync::Arc;

use kvd_core::command::{Command, Limits, QuotaChange, Scope, UNLIMITED};
use kvd_core::query::QuotaList;
use kvd_core::quota::Quota;
use kvd_member::Caller;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::etcdserverpb::ResponseHeader;
use kvd_proto::quota as pb;
use kvd_proto::quota::quotas_server::Quotas;
use kvd_proto::quota::scope::Of;
use tonic::{Request, Response, Status};

use super::convert::header;
use super::write::write;
use crate::grpc::{caller, request_id, status};

/// Serves Quotas.
pub(crate) struct QuotasService {
    node: Arc<Node>,
}

impl QuotasService {
    /// Serves Quotas from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Changes a quota, and answers with what `answer` makes of the header.
    async fn change<T>(
        &self,
        caller: &Caller,
        change: QuotaChange,
        answer: fn(Option<ResponseHeader>) -> T,
    ) -> Result<Response<T>, Status> {
        let (applied, _share) = write(&self.node, caller, 0, Ok(Command::Quota(change))).await?;
        let header = header(self.node.header(), applied.revision);
        Ok(request_id::answer(answer(header), applied.repeated))
    }
}

#[tonic::async_trait]
impl Quotas for QuotasService {
    async fn quota_set(
        &self,
        request: Request<pb::QuotaSetRequest>,
    ) -> Result<Response<pb::QuotaSetReply>, Status> {
        let (caller, request) = (caller::of_write(&request)?, request.into_inner());
        let pb::Limits { bytes, keys, rate } = request.limits.unwrap_or_default();
        let change = QuotaChange::Set(scope(request.scope)?, Limits { bytes, keys, rate });
        self.change(&caller, change, |header| pb::QuotaSetReply { header }).await
    }

    async fn quota_remove(
        &self,
        request: Request<pb::QuotaRemoveRequest>,
    ) -> Result<Response<pb::QuotaRemoveReply>, Status> {
        let caller = caller::of_write(&request)?;
        let change = QuotaChange::Remove(scope(request.into_inner().scope)?);
        self.change(&caller, change, |header| pb::QuotaRemoveReply { header }).await
    }

    async fn quota_list(
        &self,
        request: Request<pb::QuotaListRequest>,
    ) -> Result<Response<pb::QuotaListReply>, Status> {
        let caller = caller::of(&request)?;
        let read = self.node.reader().read(&caller, Consistency::Linearizable, QuotaList).await;
        let ((quotas, compacted), revision) = read.map_err(status::status)?;
        Ok(Response::new(pb::QuotaListReply {
            header: header(self.node.header(), revision),
            quotas: quotas.into_iter().map(message).collect(),
            compact_revision: compacted.map_or(0, |revision| revision.0),
        }))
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
