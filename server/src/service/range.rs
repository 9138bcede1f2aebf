//! The answer of Range. It is put together from bytes that were encoded when the keys were written. A large answer is read
//! while it is sent.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use kvd_core::outcome::{EncodedKvs, EncodedRange};
use kvd_member::node::Node;
use kvd_proto::etcdserverpb as pb;
use prost::Message as _;
use tonic::Status;

use super::one_message::{self, OneMessage};
use super::status;

/// An answer with encoded keys.
pub(super) struct Encoded {
    pub(super) header: Option<pb::ResponseHeader>,
    pub(super) range: EncodedRange,
}

impl Encoded {
    /// The answer with decoded keys.
    pub(super) async fn into_message(self, node: &Node) -> Result<pb::RangeResponse, Status> {
        let Self { header, range: EncodedRange { kvs, more, count } } = self;
        let kvs = match kvs {
            EncodedKvs::Whole(kvs) => Bytes::from(kvs).slice(EncodedKvs::ROOM..),
            EncodedKvs::InPieces(keys) => {
                let mut kvs = BytesMut::new();
                let mut pieces = node.read_pieces(keys).await.map_err(status::status)?;
                while let Some(piece) = pieces.recv().await {
                    kvs.extend_from_slice(&piece.map_err(status::status)?);
                }
                kvs.freeze()
            }
        };
        let kvs = pb::RangeResponse::decode(kvs);
        let kvs = kvs.map_err(|error| Status::internal(error.to_string()))?.kvs;
        Ok(pb::RangeResponse { header, kvs, more, count })
    }

    /// The answer as one message, with its fields in the order of their numbers.
    pub(super) async fn into_body(self, node: &Node) -> Result<Body, Status> {
        let Self { header, range: EncodedRange { kvs, more, count } } = self;
        let before = pb::RangeResponse { header, ..pb::RangeResponse::default() };
        let behind = pb::RangeResponse { more, count, ..pb::RangeResponse::default() };
        match kvs {
            EncodedKvs::Whole(kvs) => {
                Ok(Body::new(OneMessage::around(kvs, EncodedKvs::ROOM, &before, &behind)))
            }
            EncodedKvs::InPieces(keys) => {
                let bytes = keys.left_bytes();
                let pieces = Box::pin(node.read_pieces(keys)).await.map_err(status::status)?;
                Ok(one_message::in_pieces(pieces, bytes, &before, &behind))
            }
        }
    }
}
