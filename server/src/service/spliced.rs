//! Responses that are put together from fields and from keys that the store has encoded. A large one is read while it is
//! sent.

use axum::body::Body;
use kvd_core::outcome::{OpAnswer, Response as Answer, TxnAnswer};
use kvd_core::view::EncodedKvs;
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::error::RequestError;
use kvd_member::node::Node;
use kvd_member::request::Part;
use kvd_proto::etcdserverpb as pb;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::convert::op_header;
use crate::grpc::one_message::{self, OneMessage};

/// The number of `TxnResponse.responses`.
const RESPONSES: u32 = 3;

/// An encoded message, with its fields in the order of their numbers.
#[derive(Debug, Default)]
pub(super) struct Spliced {
    parts: Vec<Part>,
}

/// The keys of the operations that are left, in order.
type Keys = std::vec::IntoIter<EncodedKvs>;

impl Spliced {
    /// The response to a put, a delete or a transaction; `None` for another answer.
    pub(super) fn answer(
        header: Option<pb::ResponseHeader>,
        outline: Answer,
        keys: Vec<EncodedKvs>,
    ) -> Option<Self> {
        let keys = &mut keys.into_iter();
        Some(match outline {
            Answer::Put(_) => Self::put(header, keys),
            Answer::DeleteRange(answer) => Self::delete(header, answer.deleted, keys),
            Answer::Txn(answer) => Self::txn(header, answer, keys),
            _ => return None,
        })
    }

    /// The response to a range.
    pub(super) fn range(
        header: Option<pb::ResponseHeader>,
        keys: Option<EncodedKvs>,
        more: bool,
        count: i64,
    ) -> Self {
        let before = pb::RangeResponse { header, ..pb::RangeResponse::default() };
        let behind = pb::RangeResponse { more, count, ..pb::RangeResponse::default() };
        Self::default().fields(&before).keys(keys).fields(&behind)
    }

    fn put(header: Option<pb::ResponseHeader>, keys: &mut Keys) -> Self {
        Self::default().fields(&pb::PutResponse { header, prev_kv: None }).keys(keys.next())
    }

    fn delete(header: Option<pb::ResponseHeader>, deleted: i64, keys: &mut Keys) -> Self {
        let before = pb::DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() };
        Self::default().fields(&before).keys(keys.next())
    }

    fn txn(header: Option<pb::ResponseHeader>, answer: TxnAnswer, keys: &mut Keys) -> Self {
        let before = pb::TxnResponse { header, succeeded: answer.succeeded, responses: Vec::new() };
        answer.responses.into_iter().fold(Self::default().fields(&before), |txn, op| {
            // With the number of its field in `ResponseOp`.
            let (number, op) = match op {
                OpAnswer::Range(it, at) => {
                    (1, Self::range(op_header(at), keys.next(), it.more, it.count))
                }
                OpAnswer::Put(_, at) => (2, Self::put(op_header(at), keys)),
                OpAnswer::DeleteRange(it, at) => (3, Self::delete(op_header(at), it.deleted, keys)),
                // As in etcd, the header of a nested transaction is present, but empty.
                OpAnswer::Txn(it) => (4, Self::txn(Some(pb::ResponseHeader::default()), it, keys)),
            };
            txn.message(RESPONSES, Self::default().message(number, op))
        })
    }

    fn fields(self, message: &impl Message) -> Self {
        self.with(Part::Bytes(message.encode_to_vec()))
    }

    fn keys(self, keys: Option<EncodedKvs>) -> Self {
        match keys {
            Some(EncodedKvs::Whole(mut keys)) => {
                self.with(Part::Bytes(keys.split_off(EncodedKvs::ROOM)))
            }
            Some(EncodedKvs::InPieces(keys)) => self.with(Part::Keys(keys)),
            None => self,
        }
    }

    fn message(self, number: u32, message: Self) -> Self {
        let mut head = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut head);
        encode_varint(message.bytes(), &mut head);
        message.parts.into_iter().fold(self.with(Part::Bytes(head)), Self::with)
    }

    fn with(mut self, part: Part) -> Self {
        match (self.parts.last_mut(), part) {
            (Some(Part::Bytes(last)), Part::Bytes(next)) => last.extend_from_slice(&next),
            (_, part) => self.parts.push(part),
        }
        self
    }

    fn bytes(&self) -> u64 {
        self.parts.iter().map(Part::sent_bytes).sum()
    }

    /// The message, followed by the status OK. `share` is the one that came with the answer.
    pub(super) async fn into_body(
        mut self,
        node: &Node,
        caller: &Caller,
        share: Share,
    ) -> Result<Body, RequestError> {
        if let [Part::Bytes(whole)] = &mut self.parts[..] {
            return Ok(Body::new(
                OneMessage::around(std::mem::take(whole), 0, &(), &()).counted(share),
            ));
        }
        let bytes = self.bytes();
        let pieces = node.large_answers().read_pieces(caller, self.parts, share).await?;
        Ok(one_message::in_pieces(pieces, bytes))
    }
}
