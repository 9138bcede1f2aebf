//! Exchanges the members' reports at the peer URLs.
//!
//! A member only ever asks, so no request can change it, and TLS proves who answers. Reports have no keys or values:
//! the state travels later, between members of the new cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use axum::Router;
use axum::body::Body;
use axum::middleware::map_request;
use axum::routing::get;
use bytes::Bytes;
use futures_util::future::join_all;
use http::header::HOST;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvd_config::Url;
use kvd_core::ids::MemberId;
use kvd_member::Dialer;
use kvd_member::peer_side::PeerSide;
use kvd_net::shutdown::Shutdown;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::agreement::{Decision, Heard, Report, Running};

const PATH: &str = "/kvd/peer/adoption";

/// The path at which etcd lists its members, and the header with its cluster's id.
const ETCD_PATH: &str = "/members";
const ETCD_CLUSTER: &str = "x-etcd-cluster-id";

/// A member that takes longer counts as absent in this round.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A longer response counts as none. A report has a few hundred bytes per member.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The program behind a peer URL.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Peer {
    Adopts(Report),
    Runs(Running),
    /// A member of kvd without data.
    Empty,
    Etcd {
        cluster: u64,
    },
}

/// The route of a member that takes part in the election.
pub(super) fn while_adopting(report: watch::Receiver<Report>) -> Router {
    route(move || Some(Peer::Adopts(report.borrow().clone())))
}

/// The routes of a member without data. Any request begins `called`.
pub(super) fn while_empty(called: Shutdown) -> Router {
    let note = move |request: Request<Body>| {
        called.begin();
        std::future::ready(request)
    };
    route(|| Some(Peer::Empty)).fallback(StatusCode::NOT_FOUND).layer(map_request(note))
}

/// The route of a running member, for latecomers.
pub(super) fn while_running(
    side: Arc<PeerSide>,
    id: MemberId,
    decision: Option<Decision>,
) -> Router {
    route(move || {
        let reply = side.members().ok()?;
        if reply.applied == 0 {
            return Some(Peer::Empty);
        }
        let members = || reply.members.iter();
        Some(Peer::Runs(Running {
            cluster: reply.cluster_id,
            id: id.0,
            decision,
            members: members().map(|it| (it.member_id, it.peer_urls.clone())).collect(),
            started: members().filter(|it| it.started).map(|it| it.member_id).collect(),
        }))
    })
}

fn route(peer: impl Fn() -> Option<Peer> + Clone + Send + Sync + 'static) -> Router {
    let answer = move || {
        let text = peer().and_then(|peer| serde_json::to_string(&peer).ok());
        std::future::ready(text.ok_or(StatusCode::SERVICE_UNAVAILABLE))
    };
    Router::new().route(PATH, get(answer))
}

/// Asks at all these URLs for members of this one's cluster. Also returns why each other URL does not count.
pub(super) async fn hear(
    dialer: &Dialer,
    own: &Report,
    urls: &BTreeSet<String>,
) -> (Heard, Vec<String>) {
    let (mut heard, mut absent) = (Heard::default(), Vec::new());
    let peers = join_all(urls.iter().map(|url| ask(dialer, url))).await;
    for (url, peer) in urls.iter().zip(peers) {
        match peer {
            Ok(Peer::Etcd { cluster }) if cluster == own.etcd.cluster => {
                heard.etcds.push(url.clone())
            }
            Ok(Peer::Runs(it)) if it.cluster == own.etcd.cluster => heard.running.push(it),
            Ok(Peer::Adopts(it)) if it.etcd.cluster == own.etcd.cluster => heard.reports.push(it),
            Ok(Peer::Empty) => absent.push(format!("{url}: it has no data")),
            Ok(_) => absent.push(format!("{url}: it belongs to another cluster")),
            Err(error) => absent.push(format!("{url}: {error:#}")),
        }
    }
    (heard, absent)
}

/// Finds out which program answers at a peer URL.
pub(super) async fn ask(dialer: &Dialer, url: &str) -> anyhow::Result<Peer> {
    dialer.look_up(&[url.to_owned()]).await;
    let url = Url::parse(url)?;
    let asked = async {
        let response = fetch(dialer, &url, PATH).await?;
        if response.status() == StatusCode::NOT_FOUND {
            let response = fetch(dialer, &url, ETCD_PATH).await?;
            let id = response.headers().get(ETCD_CLUSTER).and_then(|id| id.to_str().ok());
            let cluster = id.and_then(|id| u64::from_str_radix(id, 16).ok());
            return Ok(Peer::Etcd { cluster: cluster.context("it is neither etcd nor kvd")? });
        }
        if let Some(status) = tonic::Status::from_header_map(response.headers()) {
            bail!("{}: {}", status.code(), status.message());
        }
        serde_json::from_slice(response.body())
            .map_err(|_| anyhow!("no report: {}", response.status()))
    };
    tokio::time::timeout(TIMEOUT, asked).await.map_err(|_| anyhow!("no response"))?
}

async fn fetch(dialer: &Dialer, url: &Url, path: &str) -> anyhow::Result<Response<Bytes>> {
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(dialer.connect(url).await?)).await?;
    // It ends when the sender is dropped.
    tokio::spawn(connection);
    let request = Request::get(path).header(HOST, "member").body(Body::empty())?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    Ok(Response::from_parts(head, body.map_err(|error| anyhow!(error))?.to_bytes()))
}
