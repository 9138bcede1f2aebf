//! Answers other members on connections for frames ([`Frames`]): several requests at once, in their order.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;
use kvd_member::limits::{APPENDS_UNDER_WAY_MAX, PROPOSALS_UNDER_WAY_MAX};
use kvd_member::peer::frames::Frames;
use kvd_member::peer::upgrade::{APPENDS, CLAIMS, PROPOSALS, PROTOCOL, READS, RENEWALS, REPORTS};
use kvd_member::peer_side::PeerSide;
use kvd_proto::peer::AppendRequest;
use prost::Message;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// The paths at which other members ask for such connections.
pub(super) fn router(node: Arc<PeerSide>) -> Router {
    Router::new()
        .route(APPENDS, get(appends))
        .route(PROPOSALS, get(proposals))
        .route(READS, get(reads))
        .route(RENEWALS, get(renewals))
        .route(REPORTS, get(reports))
        .with_state(node)
}

/// Takes entries and heartbeats from a leader.
async fn appends(State(node): State<Arc<PeerSide>>, request: Request) -> Response {
    accept(&Arc::clone(&node), request, |metadata, frames| async move {
        node.check(&metadata)?;
        let append = |request: AppendRequest| node.append(request);
        let ended = serve(frames, APPENDS_UNDER_WAY_MAX, append).await;
        node.hang_up();
        ended
    })
}

/// Takes commands that a follower hands on.
async fn proposals(State(node): State<Arc<PeerSide>>, request: Request) -> Response {
    accept(&Arc::clone(&node), request, |metadata, frames| async move {
        let propose = async |request| {
            node.check(&metadata)?;
            node.propose(request).await
        };
        serve(frames, PROPOSALS_UNDER_WAY_MAX, propose).await
    })
}

/// Confirms read indexes for a follower, one at a time.
async fn reads(State(node): State<Arc<PeerSide>>, request: Request) -> Response {
    accept(&Arc::clone(&node), request, |metadata, frames| async move {
        let read_index = async |request| {
            let caller = node.check(&metadata)?.member_id;
            node.read_index(caller, request).await
        };
        serve(frames, 1, read_index).await
    })
}

/// Renews leases for a follower: one question at a time, with several leases.
async fn renewals(State(node): State<Arc<PeerSide>>, request: Request) -> Response {
    accept(&Arc::clone(&node), request, |metadata, frames| async move {
        let renew = async |request| {
            node.check(&metadata)?;
            node.lease_renewals(request).await
        };
        serve(frames, 1, renew).await
    })
}

/// Exchanges reports with another member.
async fn reports(State(node): State<Arc<PeerSide>>, request: Request) -> Response {
    accept(&Arc::clone(&node), request, |metadata, frames| async move {
        let exchange = async |report| node.exchange(node.check(&metadata)?.member_id, report);
        serve(frames, 1, exchange).await
    })
}

/// Turns the connection of a request into one for frames, which `serve` then serves to its end.
fn accept<F>(
    node: &PeerSide,
    request: Request,
    serve: impl FnOnce(MetadataMap, Frames) -> F + Send + 'static,
) -> Response
where
    F: Future<Output = Result<(), Status>> + Send,
{
    let metadata = MetadataMap::from_headers(request.headers().clone());
    let traffic = match node.check(&metadata) {
        Ok(caller) => node.traffic(caller.member_id),
        Err(refused) => {
            node.log_other_receiver(&metadata);
            return refused.into_http::<axum::body::Body>().into_response();
        }
    };
    // A proxy has dropped the header, and would close the connection. The caller uses gRPC instead.
    if !request.headers().contains_key(UPGRADE) {
        return StatusCode::UPGRADE_REQUIRED.into_response();
    }
    let upgraded = hyper::upgrade::on(request);
    tokio::spawn(async move {
        let Ok(upgraded) = upgraded.await else { return };
        let frames = Frames::new(Box::new(TokioIo::new(upgraded)), bytes::Bytes::new());
        if let Err(error) = serve(metadata, frames.counted(traffic)).await {
            tracing::debug!(%error, "a connection for frames ended");
        }
    });
    let headers = [
        (CONNECTION, HeaderValue::from_static("upgrade")),
        (UPGRADE, PROTOCOL),
        (CLAIMS, HeaderValue::from_static("1")),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

/// Answers requests until the other end closes the connection.
async fn serve<Q: Message + Default, A: Message, F: Future<Output = Result<A, Status>>>(
    mut frames: Frames,
    under_way_max: usize,
    answer: impl Fn(Q) -> F,
) -> Result<(), Status> {
    let mut under_way = FuturesOrdered::new();
    loop {
        let has_room = under_way.len() < under_way_max;
        tokio::select! {
            biased;
            Some(answered) = under_way.next() => match answered {
                Ok(answer) => frames.put(&answer),
                Err(refused) => frames.refuse(&refused),
            },
            request = next(&mut frames, has_room) => match request? {
                Some(request) => under_way.push_back(answer(request)),
                None => return Ok(()),
            },
        }
    }
}

/// The next request. If there is no room for it, only sends the answers that wait.
async fn next<Q: Message + Default>(
    frames: &mut Frames,
    has_room: bool,
) -> Result<Option<Q>, Status> {
    if !has_room {
        frames.flush().await?;
        std::future::pending::<()>().await;
    }
    if frames.is_overfull() {
        frames.flush().await?;
    }
    frames.next().await
}
