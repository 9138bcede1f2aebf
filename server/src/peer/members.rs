//! Lists the members as etcd's peer port does. Programs that find a cluster by its SRV records read the client URLs here.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use http::StatusCode;
use kvd_core::ids::MemberId;
use kvd_core::tables::Member;
use kvd_member::peer_side::PeerSide;
use serde::Serialize;

/// A member, with the fields that etcd leaves out if they are empty.
#[derive(Serialize)]
struct Listed<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

/// The route of the list.
pub(super) fn router(node: Arc<PeerSide>) -> Router {
    Router::new().route("/members", get(list)).with_state(node)
}

async fn list(State(node): State<Arc<PeerSide>>) -> Result<Response, (StatusCode, String)> {
    let unavailable = |cause: &str| (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n"));
    let (cluster, members) = node.member_list().map_err(|status| unavailable(status.message()))?;
    if members.present.is_empty() {
        return Err(unavailable("this member does not know the members yet"));
    }
    let listed: Vec<_> = members.present.iter().map(listed).collect();
    let text = serde_json::to_string(&listed).map_err(|error| unavailable(&error.to_string()))?;
    let headers = [
        ("content-type", "application/json".to_owned()),
        ("x-etcd-cluster-id", format!("{:x}", cluster.0)),
    ];
    Ok((headers, text + "\n").into_response())
}

fn listed<'a>((id, member): (&MemberId, &'a Member)) -> Listed<'a> {
    let Member { name, peer_urls, client_urls, is_learner, .. } = member;
    Listed { id: id.0, peer_urls, is_learner: *is_learner, name, client_urls }
}
