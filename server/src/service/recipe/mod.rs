//! Locks and elections. Each client puts a key with a lease under the name of the lock or election. The oldest key
//! holds the lock, or leads.
//!
//! This module uses the same services as clients. Client libraries put the same keys without these calls, so both kinds
//! of clients wait in one queue.

mod queue;
mod session;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use kvd_core::ids::Revision;
use kvd_core::range::KeyRange;
use kvd_member::Caller;
use kvd_member::error::{RequestError, Unavailable};
use kvd_member::node::Node;
use kvd_member::watch::{Create, Interest, Message};
use kvd_net::shutdown::Shutdown;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvd_proto::etcdserverpb::request_op::Request as Op;
use kvd_proto::etcdserverpb::response_op::Response as OpAnswer;
use kvd_proto::mvccpb::KeyValue;
use kvd_telemetry::accounts::tally;
use tonic::{Code, Status};

pub(crate) use self::queue::{Goal, QueuedKey};
use super::kv::KvService;
use super::lease::LeaseService;
use crate::grpc::one_request::OneRequest;
use crate::grpc::status;

/// Pause before a request that the cluster could not answer is retried.
const RETRY: Duration = Duration::from_millis(50);

/// The most copies of its name that a waiting call has: in keys, prefixes, ranges and its watch.
const NAME_COPIES: usize = 8;

/// The services that locks and elections use. Without a caller, they can only be given one.
#[derive(Clone)]
pub(crate) struct Recipes<C = Caller> {
    node: Arc<Node>,
    kv: Arc<KvService>,
    lease: Arc<LeaseService>,
    shutdown: Shutdown,
    caller: C,
}

impl Recipes<()> {
    /// Uses this node. Lease ids are drawn from the seed.
    pub(crate) fn new(node: Arc<Node>, seed: u64, shutdown: Shutdown) -> Self {
        let kv = Arc::new(KvService::new(Arc::clone(&node)));
        let lease = Arc::new(LeaseService::new(Arc::clone(&node), seed, shutdown.clone()));
        Self { node, kv, lease, shutdown, caller: () }
    }

    /// The same services, called on behalf of a caller.
    ///
    /// The request id is removed, because it belongs to one request and a call makes several here. The deadline is
    /// removed, because the key must be deleted even after it.
    pub(crate) fn on_behalf_of(&self, mut caller: Caller) -> Recipes {
        caller.request_id = None;
        caller.deadline = None;
        let Self { node, kv, lease, shutdown, caller: () } = self.clone();
        Recipes { node, kv, lease, shutdown, caller }
    }
}

impl Recipes {
    /// Runs a transaction like a client.
    pub(super) async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.kv.txn(&self.caller, txn).await?.decoded().await
    }

    /// A linearizable read.
    pub(super) async fn range(&self, range: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.kv.range_decoded(&self.caller, range).await
    }

    /// A linearizable read for a caller that waits anyway. If there is no leader, it waits for one.
    pub(super) async fn range_in_time(
        &self,
        range: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.in_time(|| self.range(range.clone())).await
    }

    /// Retries while the cluster cannot answer. Only for requests that may be applied twice.
    pub(super) async fn in_time<T, F: Future<Output = Result<T, Status>>>(
        &self,
        ask: impl Fn() -> F,
    ) -> Result<T, Status> {
        self.in_time_for(&mut std::future::pending::<()>(), ask).await
    }

    /// Like `in_time`, but does not retry after the caller has left. A request in progress is always awaited.
    pub(super) async fn in_time_for<T, F: Future<Output = Result<T, Status>>>(
        &self,
        gone: &mut (impl Future + Unpin),
        ask: impl Fn() -> F,
    ) -> Result<T, Status> {
        loop {
            let status = match ask().await {
                Err(status) if status.code() == Code::Unavailable => status,
                answer => return answer,
            };
            tokio::select! {
                () = tokio::time::sleep(RETRY) => {}
                _gone = &mut *gone => return Err(status),
                () = self.shutdown.begun() => {
                    return Err(status::status(RequestError::Unavailable(Unavailable::Stopped)));
                }
            }
        }
    }

    /// Returns the error for a lasting call, once this member is sick.
    pub(super) async fn given_up(&self) -> Status {
        status::unavailable(Unavailable::Sick(self.node.door().gives_up().await))
    }

    /// Deletes one key.
    pub(super) async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        self.kv.delete_range(&self.caller, delete).await?.decoded().await
    }

    /// Deletes a key if it is still the one that was created at this revision.
    pub(super) async fn delete_created(
        &self,
        key: Bytes,
        created: i64,
    ) -> Result<pb::TxnResponse, Status> {
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        self.txn(pb::TxnRequest {
            compare: vec![created_at(key, created)],
            success: vec![op(Op::RequestDeleteRange(delete))],
            failure: Vec::new(),
        })
        .await
    }

    /// Returns when the keys have changed at or after a revision, or may have. The caller then reads them again.
    pub(super) async fn changed(
        &self,
        range: KeyRange,
        from: i64,
        only_deletes: bool,
    ) -> Result<(), Status> {
        let (stream, mut messages) =
            self.node.door().watch(&self.caller).map_err(status::status)?;
        let interest = Interest { range, no_put: only_deletes, no_delete: false, prev_kv: false };
        let start = Some(Revision(from));
        let create =
            Create { interest, start, id: None, progress_notify: false, may_fragment: false };
        stream.create(create).await;
        let changed = async {
            while let Some(message) = messages.next().await {
                match message {
                    Ok(Message::Created { .. } | Message::Progress { .. }) => {}
                    // An event, or a compaction that may have removed one.
                    Ok(_) => return Ok(()),
                    Err(unavailable) => return Err(unavailable),
                }
            }
            Err(Unavailable::Stopped)
        };
        let changed = tokio::select! {
            changed = changed => changed,
            () = self.node.door().moved() => Err(Unavailable::Moved),
            () = self.shutdown.begun() => Err(Unavailable::Stopped),
        };
        changed.map_err(|unavailable| status::status(RequestError::Unavailable(unavailable)))
    }
}

/// Counts the memory of a call that will wait, and returns copies of its name and value. The originals would keep their
/// whole message in memory, and its share of the budget.
pub(super) fn retain(
    request: &mut OneRequest<'_>,
    name: Bytes,
    value: Bytes,
) -> Result<(Bytes, Bytes), Status> {
    tally::about(&prefix(&name));
    let claim = request.claim.as_ref().expect("a call that waits is a lasting one");
    claim.keep(NAME_COPIES * name.len() + value.len())?;
    request.release();
    Ok((Bytes::copy_from_slice(&name), Bytes::copy_from_slice(&value)))
}

/// The prefix of all keys under a name.
pub(super) fn prefix(name: &Bytes) -> Bytes {
    let mut prefix = BytesMut::with_capacity(name.len() + 1);
    prefix.extend_from_slice(name);
    prefix.extend_from_slice(b"/");
    prefix.freeze()
}

/// The key of a lease under a name.
pub(super) fn key(name: &Bytes, lease: i64) -> Bytes {
    let mut key = BytesMut::from(&prefix(name)[..]);
    key.extend_from_slice(format!("{lease:x}").as_bytes());
    key.freeze()
}

/// A request for the oldest key under a prefix.
pub(super) fn first_created(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        // The prefix ends with a slash. The range ends where the next byte takes the slash's place.
        range_end: end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// A request for the newest key under a prefix, among those created at or before a revision.
pub(super) fn last_created(prefix: &Bytes, at_most: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        max_create_revision: at_most,
        ..first_created(prefix)
    }
}

/// All keys under a prefix.
pub(super) fn under(prefix: &Bytes) -> KeyRange {
    KeyRange::Between { start: prefix.clone(), end: end_of(prefix) }
}

fn end_of(prefix: &Bytes) -> Bytes {
    let mut end = BytesMut::from(&prefix[..]);
    if let Some(last) = end.last_mut() {
        *last = b'/' + 1;
    }
    end.freeze()
}

/// Compares the revision at which a key was created. Zero means that the key does not exist.
pub(super) fn created_at(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// One operation of a transaction.
pub(super) fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// The keys that the read at this index of a transaction found.
pub(super) fn found(answer: &pb::TxnResponse, at: usize) -> &[KeyValue] {
    match answer.responses.get(at).and_then(|answer| answer.response.as_ref()) {
        Some(OpAnswer::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// The revision of an answer.
pub(super) fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::status::plain;

    #[test]
    fn keys_have_the_layout_that_clients_use() {
        let name = Bytes::from_static(b"mylock");
        assert_eq!(key(&name, 11), "mylock/b");
        assert_eq!(key(&name, 0x7fff_ffff_ffff_ffff), "mylock/7fffffffffffffff");
        assert_eq!(key(&Bytes::new(), 1), "/1");
        assert_eq!((prefix(&name), end_of(&prefix(&name))), ("mylock/".into(), "mylock0".into()));
    }

    #[test]
    fn errors_are_told_by_their_text_alone() {
        let told = plain(Status::not_found("etcdserver: requested lease not found"));
        assert_eq!(told.code(), Code::Unknown);
        assert_eq!(told.message(), "etcdserver: requested lease not found");
        assert_eq!(plain(Status::deadline_exceeded("late")).code(), Code::DeadlineExceeded);
    }
}
