//! The KV service: converts requests, calls the node, and converts the answers.

use std::sync::Arc;

use axum::body::Body;
use http::HeaderMap;
use http_body_util::BodyExt as _;
use kvd_core::command::{Command, Txn};
use kvd_core::outcome::{Applied, OpAnswer, Rejection, Response as Answer, TxnAnswer};
use kvd_core::query::{EncodedKeys, Keys, ReadTxn};
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::error::RequestError;
use kvd_member::fair::Kind;
use kvd_member::node::Node;
use kvd_member::request::{Consistency, Written};
use kvd_proto::etcdserverpb as pb;
use kvd_telemetry::accounts::tally;
use prost::Message;
use tonic::{Response, Status};

use super::convert::{header, kv as convert};
use super::range::Encoded;
use super::range_stream;
use super::spliced::Spliced;
use super::write::write_keys;
use crate::grpc::call::{decode, respond};
use crate::grpc::messages::PREFIX_BYTES;
use crate::grpc::one_request::OneRequest;
use crate::grpc::{request_id, status, txn_parts};

/// An answer, and the share of the budget that covers its memory until it is sent.
pub(super) type Counted<T> = Result<(Response<T>, Share), Status>;

/// The response to a put, a delete or a transaction.
pub(super) enum Reply<T> {
    Whole(Response<T>, Share),
    Encoded(Body),
}

impl<T: Message + Default> Reply<T> {
    fn send(self, request: &OneRequest<'_>) -> Result<axum::response::Response, Status> {
        match self {
            Self::Whole(response, share) => request.respond_with((response, share)),
            Self::Encoded(body) => Ok(respond(HeaderMap::new(), body)),
        }
    }

    /// The message, for another service that has asked for a few keys.
    pub(super) async fn decoded(self) -> Result<T, Status> {
        match self {
            Self::Whole(response, _share) => Ok(response.into_inner()),
            Self::Encoded(body) => {
                let body = body.collect().await.map_err(|error| Status::unknown(error.to_string()));
                decode(body?.to_bytes().slice(PREFIX_BYTES..))
            }
        }
    }
}

/// Serves KV.
pub(crate) struct KvService {
    node: Arc<Node>,
}

impl KvService {
    /// Serves KV from this node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(
        &self,
        mut request: OneRequest<'_>,
    ) -> Result<axum::response::Response, Status> {
        let key = txn_parts::first_key(&request.message, request.name() == "Txn");
        request.caller.kind = Kind::of(key.unwrap_or_default());
        key.into_iter().for_each(tally::about);
        match request.name() {
            "Range" => {
                let keys = self.range(&request.caller, request.decode()?).await?;
                Ok(respond(HeaderMap::new(), keys.into_body(&self.node, &request.caller).await?))
            }
            "Put" => {
                request.take_id()?;
                self.put(&request.caller, request.decode()?).await?.send(&request)
            }
            "Txn" => {
                let txn = request.decode()?;
                if !convert::is_read_only(&txn) {
                    request.take_id()?;
                }
                self.txn(&request.caller, txn).await?.send(&request)
            }
            "DeleteRange" => {
                request.take_id()?;
                self.delete_range(&request.caller, request.decode()?).await?.send(&request)
            }
            "Compact" => {
                request.take_id()?;
                // Boxed, so that the future of each call stays small.
                let compacted = Box::pin(self.compact(&request.caller, request.decode()?));
                request.respond_with(compacted.await?)
            }
            "RangeStream" => {
                let lasting = request.claim.take().zip(request.account.take());
                let (claim, account) = lasting.expect("a stream is a lasting call");
                // A streamed range keeps slices of its request.
                claim.keep(request.message.len())?;
                let (node, range) = (Arc::clone(&self.node), request.decode()?);
                let pieces = range_stream::open(node, request.caller, account, range)?;
                Ok(respond(HeaderMap::new(), pieces))
            }
            _ => Err(request.unknown()),
        }
    }

    /// Reads keys.
    async fn range(&self, caller: &Caller, request: pb::RangeRequest) -> Result<Encoded, Status> {
        self.node.reader().count_ranges(1);
        let consistency = convert::consistency(request.serializable);
        let admitted = self.node.reader().admit(caller, consistency).map_err(status::status)?;
        let query = convert::range_query(request).map_err(status::rejected)?;
        let read = admitted.read(EncodedKeys(query)).await;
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
        self.node.reader().count_ranges(1);
        let consistency = convert::consistency(request.serializable);
        let query = convert::range_query(request).map_err(status::rejected)?;
        let read = self.node.reader().read(caller, consistency, Keys(query)).await;
        let (answer, revision) = read.map_err(status::status)?;
        let header = header(self.node.header(), revision);
        Ok(pb::RangeResponse { header, ..convert::range_response(answer) })
    }

    /// Writes a key.
    async fn put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<Reply<pb::PutResponse>, Status> {
        let cost_bytes = convert::put_cost(&request);
        let put = convert::put(request).map(Command::Put);
        let written = write_keys(&self.node, caller, cost_bytes, put).await?;
        self.reply(caller, written, |header, answer| match answer {
            Answer::Put(answer) => {
                Some(pb::PutResponse { header, ..convert::put_response(answer) })
            }
            _ => None,
        })
        .await
    }

    /// Deletes keys.
    pub(super) async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<Reply<pb::DeleteRangeResponse>, Status> {
        let delete = convert::delete_range(request).map(Command::DeleteRange);
        let written = write_keys(&self.node, caller, 0, delete).await?;
        self.reply(caller, written, |header, answer| match answer {
            Answer::DeleteRange(it) => {
                Some(pb::DeleteRangeResponse { header, ..convert::delete_response(it) })
            }
            _ => None,
        })
        .await
    }

    /// Runs a transaction.
    pub(super) async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        let read_only = convert::is_read_only(&request);
        let cost_bytes = convert::txn_cost(&request);
        let consistency = convert::consistency(convert::is_serializable(&request));
        let txn = convert::txn(request, self.node.limits().txn_ops_max);
        if read_only {
            return Box::pin(self.read_txn(caller, consistency, txn.map_err(status::rejected)?))
                .await;
        }
        let written = write_keys(&self.node, caller, cost_bytes, txn.map(Command::Txn)).await?;
        // As in etcd, all members count its comparisons, but only this one counts its ranges.
        self.node.reader().count_ranges(written.applied.outcome.as_ref().map_or(0, ranges_of));
        self.reply(caller, written, |header, answer| match answer {
            Answer::Txn(answer) => {
                Some(pb::TxnResponse { header, ..convert::txn_response(answer) })
            }
            _ => None,
        })
        .await
    }

    /// The response to a write. `convert` makes it from an answer that has its keys.
    async fn reply<T>(
        &self,
        caller: &Caller,
        written: Written,
        convert: fn(Option<pb::ResponseHeader>, Answer) -> Option<T>,
    ) -> Result<Reply<T>, Status> {
        tally::wrote();
        let (header, Written { applied, keys, share }) = (self.written(&written.applied), written);
        let (revision, answer) = (applied.revision, applied.outcome.map_err(status::rejected)?);
        let Some(keys) = keys else {
            let response = convert(header, answer).ok_or_else(status::wrong_answer)?;
            return Ok(Reply::Whole(request_id::answer(response, applied.repeated), share));
        };
        let spliced = Spliced::answer(header, answer, keys).ok_or_else(status::wrong_answer)?;
        // The write is applied, so the error must not look like its refusal.
        let body = Box::pin(spliced.into_body(&self.node, caller, share)).await;
        body.map(Reply::Encoded)
            .map_err(|_| status::rejected(Rejection::AnswerNotKept { revision }))
    }

    /// Discards history.
    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Counted<pb::CompactionResponse> {
        let pb::CompactionRequest { revision, physical } = request;
        let compact = Ok(Command::Compact(convert::compact(request)));
        let admitted = self.node.writer().admit(caller, 0, compact).await;
        let proposed = admitted.map_err(status::status)?.write().await;
        let compacted =
            matches!(&proposed, Ok(_) | Err(RequestError::Rejected(Rejection::Compacted)));
        if proposed.is_ok() {
            let client =
                caller.client.as_ref().and_then(|it| it.address).map(tracing::field::display);
            tracing::info!(revision, client, user = caller.user.name(), "history was compacted");
        }
        // A physical compaction is answered when the old data is gone from the disk, even if an earlier request
        // compacted it.
        if physical && compacted {
            self.node.maintenance().wait_compacted(caller).await.map_err(status::status)?;
        }
        let Written { applied, share, .. } = proposed.map_err(status::status)?;
        let Ok(Answer::Compact) = applied.outcome else { return Err(status::wrong_answer()) };
        let response = pb::CompactionResponse { header: self.written(&applied) };
        Ok((request_id::answer(response, applied.repeated), share))
    }

    /// Answers a transaction that cannot write. It needs no log entry.
    async fn read_txn(
        &self,
        caller: &Caller,
        consistency: Consistency,
        txn: Txn,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        let admitted = self.node.reader().admit(caller, consistency).map_err(status::status)?;
        let compares = txn.compares.len();
        let read = admitted.read(ReadTxn(txn)).await;
        let (answer, _revision, share) = read.map_err(status::status)?;
        self.node.reader().count_ranges(compares + ranges_of(&answer.outline));
        let header = header(self.node.header(), answer.revision);
        let spliced = Spliced::answer(header, answer.outline, answer.keys)
            .ok_or_else(status::wrong_answer)?;
        spliced
            .into_body(&self.node, caller, share)
            .await
            .map(Reply::Encoded)
            .map_err(status::status)
    }

    /// The header of a write's answer. It states the write's revision, or the current one if the write changed nothing.
    fn written(&self, applied: &Applied) -> Option<pb::ResponseHeader> {
        header(self.node.header(), applied.revision)
    }
}

/// The number of ranges that a transaction has read.
fn ranges_of(answer: &Answer) -> usize {
    if let Answer::Txn(answer) = answer { ranges_in(answer) } else { 0 }
}

fn ranges_in(answer: &TxnAnswer) -> usize {
    let ranges = |answer: &OpAnswer| match answer {
        OpAnswer::Range(..) => 1,
        OpAnswer::Txn(nested) => ranges_in(nested),
        OpAnswer::Put(..) | OpAnswer::DeleteRange(..) => 0,
    };
    answer.responses.iter().map(ranges).sum()
}
