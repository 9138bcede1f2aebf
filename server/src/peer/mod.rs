//! The service of the peer port: other members reach it by gRPC calls, or on connections for frames.

mod calls;
mod frames;

use std::sync::Arc;

use axum::Router;
use kvd_member::limits::PEER_MESSAGE_BYTES_MAX;
use kvd_member::peer_side::PeerSide;
use kvd_proto::peer::peer_server::PeerServer;
use tonic::service::Routes;

use self::calls::PeerService;

/// Answers the other members.
pub fn router(peer_side: Arc<PeerSide>) -> Router {
    let service = PeerServer::new(PeerService::new(Arc::clone(&peer_side)))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
    Routes::new(service).into_axum_router().merge(frames::router(peer_side))
}
