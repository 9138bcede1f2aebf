//! The service of the peer port: other members reach it by gRPC calls, or on connections for frames.

mod calls;
mod frames;
mod members;

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use kvd_member::limits::PEER_MESSAGE_BYTES_MAX;
use kvd_member::peer_side::PeerSide;
use kvd_proto::peer::peer_server::PeerServer;
use tonic::Status;
use tonic::service::Routes;

use self::calls::PeerService;

/// Answers the other members.
pub fn router(peer_side: Arc<PeerSide>) -> Router {
    let service = PeerServer::new(PeerService::new(Arc::clone(&peer_side)))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
    let calls = Routes::new(service).into_axum_router().fallback(unknown);
    calls.merge(members::router(Arc::clone(&peer_side))).merge(frames::router(peer_side))
}

/// gRPC reports an unknown service with the status 200, which other programs would take for an answer.
async fn unknown(headers: HeaderMap) -> Response {
    match headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
    {
        true => Status::unimplemented("").into_http(),
        false => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
    }
}
