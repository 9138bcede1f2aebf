//! The answer of Range. It is put together from bytes that were encoded when the keys were written. A large answer is read
//! while it is sent.

use axum::body::Body;
use kvd_core::view::{EncodedKvs, EncodedRange};
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_member::node::Node;
use kvd_proto::etcdserverpb as pb;
use tonic::Status;

use super::spliced::Spliced;
use crate::grpc::one_message::OneMessage;
use crate::grpc::status;

/// An answer with encoded keys.
pub(super) struct Encoded {
    pub(super) header: Option<pb::ResponseHeader>,
    pub(super) range: EncodedRange,
    pub(super) share: Share,
}

impl Encoded {
    /// The answer as one message, with its fields in the order of their numbers.
    pub(super) async fn into_body(self, node: &Node, caller: &Caller) -> Result<Body, Status> {
        let Self { header, range: EncodedRange { kvs, more, count }, share } = self;
        let EncodedKvs::Whole(kvs) = kvs else {
            let body =
                Spliced::range(header, Some(kvs), more, count).into_body(node, caller, share);
            return Box::pin(body).await.map_err(status::status);
        };
        let before = pb::RangeResponse { header, ..pb::RangeResponse::default() };
        let behind = pb::RangeResponse { more, count, ..pb::RangeResponse::default() };
        Ok(Body::new(OneMessage::around(kvs, EncodedKvs::ROOM, &before, &behind).counted(share)))
    }
}
