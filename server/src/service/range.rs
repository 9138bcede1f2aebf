//! Range. Its answer is put together from bytes that were encoded when the keys were written. A large answer is read while
//! it is sent.
//!
//! The generated service would build a message from all keys and encode it again. So this method is written by hand,
//! with the same path and messages.

use std::sync::Arc;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use kvd_core::outcome::{EncodedKvs, EncodedRange};
use kvd_core::query::EncodedKeys;
use kvd_member::Caller;
use kvd_member::node::Node;
use kvd_proto::{Codec, etcdserverpb as pb};
use prost::Message as _;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use super::convert::{header, kv as convert};
use super::one_message::{self, OneMessage};
use super::{GZIP, caller, status};

/// Serves `etcdserverpb.KV/Range`.
#[derive(Clone)]
pub(crate) struct RangeServer {
    node: Arc<Node>,
    received_bytes_max: usize,
}

impl RangeServer {
    pub(crate) fn new(node: Arc<Node>, received_bytes_max: usize) -> Self {
        Self { node, received_bytes_max }
    }

    /// Answers one call.
    pub(crate) async fn call(self, request: http::Request<Body>) -> http::Response<Body> {
        let limit = Some(self.received_bytes_max);
        let codec = Codec::<(), pb::RangeRequest>::default();
        let mut grpc =
            Grpc::new(codec).accept_compressed(GZIP).apply_max_message_size_config(limit, None);
        let mut response = grpc.unary(Method(Arc::clone(&self.node)), request).await;
        match response.extensions_mut().remove::<Encoded>() {
            Some(answer) => match answer.into_body(&self.node).await {
                Ok(body) => response.map(|_empty| body),
                Err(refused) => refused.into_http(),
            },
            None => response.map(Body::new),
        }
    }
}

/// An answer with encoded keys.
#[derive(Clone)]
pub(super) struct Encoded {
    header: Option<pb::ResponseHeader>,
    range: EncodedRange,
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
    async fn into_body(self, node: &Node) -> Result<Body, Status> {
        let Self { header, range: EncodedRange { kvs, more, count } } = self;
        let before = pb::RangeResponse { header, ..pb::RangeResponse::default() };
        let behind = pb::RangeResponse { more, count, ..pb::RangeResponse::default() };
        match kvs {
            EncodedKvs::Whole(kvs) => {
                Ok(Body::new(OneMessage::around(kvs, EncodedKvs::ROOM, &before, &behind)))
            }
            EncodedKvs::InPieces(keys) => {
                let bytes = keys.left_bytes();
                let pieces = node.read_pieces(keys).await.map_err(status::status)?;
                Ok(one_message::in_pieces(pieces, bytes, &before, &behind))
            }
        }
    }
}

struct Method(Arc<Node>);

impl UnaryService<pb::RangeRequest> for Method {
    /// Empty. The answer is in the extensions of the response, because tonic would copy it once more.
    type Response = ();
    type Future = BoxFuture<'static, Result<Response<()>, Status>>;

    fn call(&mut self, request: Request<pb::RangeRequest>) -> Self::Future {
        let node = Arc::clone(&self.0);
        Box::pin(async move {
            let caller = caller::of(&request)?;
            let mut response = Response::new(());
            response.extensions_mut().insert(range(&node, &caller, request.into_inner()).await?);
            Ok(response)
        })
    }
}

/// Answers a Range request of a client or of another service.
pub(super) async fn range(
    node: &Node,
    caller: &Caller,
    request: pb::RangeRequest,
) -> Result<Encoded, Status> {
    node.ranges.inc();
    let consistency = convert::consistency(request.serializable);
    node.admit_read(consistency).map_err(status::status)?;
    let query = convert::range_query(request).map_err(status::rejected)?;
    let read = node.read(caller, consistency, EncodedKeys(query)).await;
    let (range, revision) = read.map_err(status::status)?;
    // As in etcd, the header states the current revision, not the one that was read.
    Ok(Encoded { header: header(node.header(), revision), range })
}
