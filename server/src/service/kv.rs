//! The KV service: converts requests, calls the node, and converts the answers.

use std::sync::Arc;

use http::HeaderMap;
use kvd_core::command::{Command, Txn};
use kvd_core::outcome::{Applied, Rejection, Response as Answer};
use kvd_core::query::{EncodedKeys, Keys, ReadTxn};
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::error::RequestError;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::etcdserverpb as pb;
use tonic::{Response, Status};

use super::convert::{header, kv as convert};
use super::range::Encoded;
use super::range_stream;
use crate::grpc::call::{Call, decode, respond};
use crate::grpc::methods::KV;
use crate::grpc::{one_message, request_id, status};

/// An answer, and the share of the budget that covers its memory until it is sent.
pub(super) type Counted<T> = Result<(Response<T>, Share), Status>;

/// Serves KV.
pub(crate) struct KvService {
    node: Arc<Node>,
}

impl KvService {
    /// Serves KV from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Answers a call of one of its methods. Each has one request.
    pub(super) async fn answer(&self, call: Call) -> Result<axum::response::Response, Status> {
        let Call { method, mut caller, head, requests, claim } = call;
        let (message, _share) = requests.only().await?;
        if let Some(claim) = claim {
            // A streamed range keeps slices of its request.
            claim.keep(message.len())?;
        }
        match method.id.name {
            "Range" => {
                let keys = self.range(&caller, decode(message)?).await?;
                Ok(respond(HeaderMap::new(), keys.into_body(&self.node, &caller).await?))
            }
            "Put" => {
                caller.request_id = request_id::of(&head.headers)?;
                one_message::respond(self.put(&caller, decode(message)?).await?)
            }
            "Txn" => {
                let txn = decode(message)?;
                if !convert::is_read_only(&txn) {
                    caller.request_id = request_id::of(&head.headers)?;
                }
                one_message::respond(self.txn(&caller, txn).await?)
            }
            "DeleteRange" => {
                caller.request_id = request_id::of(&head.headers)?;
                one_message::respond(self.delete_range(&caller, decode(message)?).await?)
            }
            "Compact" => {
                caller.request_id = request_id::of(&head.headers)?;
                // Boxed, so that the future of each call stays small.
                one_message::respond(Box::pin(self.compact(&caller, decode(message)?)).await?)
            }
            "RangeStream" => {
                let pieces = range_stream::open(Arc::clone(&self.node), caller, decode(message)?)?;
                Ok(respond(HeaderMap::new(), pieces))
            }
            name => Err(Status::unimplemented(format!("unknown method {name} for service {KV}"))),
        }
    }

    /// Reads keys.
    async fn range(&self, caller: &Caller, request: pb::RangeRequest) -> Result<Encoded, Status> {
        self.node.ranges.inc();
        let consistency = convert::consistency(request.serializable);
        self.node.admit_read(consistency).map_err(status::status)?;
        let query = convert::range_query(request).map_err(status::rejected)?;
        let read = self.node.read_counted(caller, consistency, EncodedKeys(query)).await;
        let (range, revision, share) = read.map_err(status::status)?;
        // As in etcd, the header states the current revision, not the one that was read.
        Ok(Encoded { header: header(self.node.header(), revision), range, share })
    }

    /// Reads a few keys for another service.
    pub(super) async fn range_decoded(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.node.ranges.inc();
        let consistency = convert::consistency(request.serializable);
        let query = convert::range_query(request).map_err(status::rejected)?;
        let read = self.node.read(caller, consistency, Keys(query)).await;
        let (answer, revision) = read.map_err(status::status)?;
        let header = header(self.node.header(), revision);
        Ok(pb::RangeResponse { header, ..convert::range_response(answer) })
    }

    /// Writes a key.
    async fn put(&self, caller: &Caller, request: pb::PutRequest) -> Counted<pb::PutResponse> {
        let put = self.admit(
            caller,
            convert::put_cost(&request),
            convert::put(request).map(Command::Put),
        );
        let (applied, share) = self.write(caller, put.await?).await?;
        let header = self.written(&applied);
        match applied.outcome {
            Ok(Answer::Put(answer)) => {
                let response = pb::PutResponse { header, ..convert::put_response(answer) };
                Ok((request_id::answer(response, applied.repeated), share))
            }
            _ => Err(status::wrong_answer()),
        }
    }

    /// Deletes keys.
    pub(super) async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Counted<pb::DeleteRangeResponse> {
        let delete = convert::delete_range(request).map_err(status::rejected)?;
        let (applied, share) = self.write(caller, Command::DeleteRange(delete)).await?;
        let header = self.written(&applied);
        match applied.outcome {
            Ok(Answer::DeleteRange(answer)) => {
                let response = convert::delete_response(answer);
                let response = pb::DeleteRangeResponse { header, ..response };
                Ok((request_id::answer(response, applied.repeated), share))
            }
            _ => Err(status::wrong_answer()),
        }
    }

    /// Runs a transaction.
    pub(super) async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Counted<pb::TxnResponse> {
        let read_only = convert::is_read_only(&request);
        let cost_bytes = convert::txn_cost(&request);
        let consistency = convert::consistency(convert::is_serializable(&request));
        let txn = convert::txn(request, self.node.limits.txn_ops_max);
        if read_only {
            self.read_txn(caller, consistency, txn.map_err(status::rejected)?).await
        } else {
            let txn = self.admit(caller, cost_bytes, txn.map(Command::Txn)).await?;
            self.write_txn(caller, txn).await
        }
    }

    /// Discards history.
    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Counted<pb::CompactionResponse> {
        let physical = request.physical;
        let proposed = self.node.write(caller, Command::Compact(convert::compact(request))).await;
        let compacted =
            matches!(&proposed, Ok(_) | Err(RequestError::Rejected(Rejection::Compacted)));
        // A physical compaction is answered when the old data is gone from the disk, even if an earlier request
        // compacted it.
        if physical && compacted {
            self.node.wait_compacted(caller).await.map_err(status::status)?;
        }
        let applied = proposed.map_err(status::status)?;
        let Ok(Answer::Compact) = applied.outcome else { return Err(status::wrong_answer()) };
        let response = pb::CompactionResponse { header: self.written(&applied) };
        Ok((request_id::answer(response, applied.repeated), Share::default()))
    }

    /// Answers a transaction that cannot write. It needs no log entry.
    async fn read_txn(
        &self,
        caller: &Caller,
        consistency: Consistency,
        txn: Txn,
    ) -> Counted<pb::TxnResponse> {
        let read = self.node.read_counted(caller, consistency, ReadTxn(txn)).await;
        let (answer, _revision, share) = read.map_err(status::status)?;
        let header = header(self.node.header(), answer.revision);
        Ok((Response::new(pb::TxnResponse { header, ..convert::txn_response(answer) }), share))
    }

    /// Runs a transaction through the log.
    async fn write_txn(&self, caller: &Caller, txn: Command) -> Counted<pb::TxnResponse> {
        let (applied, share) = self.write(caller, txn).await?;
        let header = self.written(&applied);
        match applied.outcome {
            Ok(Answer::Txn(answer)) => {
                let response = pb::TxnResponse { header, ..convert::txn_response(answer) };
                Ok((request_id::answer(response, applied.repeated), share))
            }
            _ => Err(status::wrong_answer()),
        }
    }

    async fn write(&self, caller: &Caller, command: Command) -> Result<(Applied, Share), Status> {
        self.node.write_counted(caller, command).await.map_err(status::status)
    }

    /// Checks the quota. As in etcd, its error comes before all others of a request.
    async fn admit(
        &self,
        caller: &Caller,
        cost_bytes: u64,
        command: Result<Command, Rejection>,
    ) -> Result<Command, Status> {
        self.node.admit(caller, cost_bytes, command.as_ref().ok()).await.map_err(status::status)?;
        command.map_err(status::rejected)
    }

    /// The header of a write's answer. It states the write's revision, or the current one if the write changed nothing.
    fn written(&self, applied: &Applied) -> Option<pb::ResponseHeader> {
        header(self.node.header(), applied.revision)
    }
}
