//! `/role/leader` and `/role/voter` answer 200 if this member has the role, otherwise 503. Load balancers use them to
//! send requests to the leader only, or never to a learner.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use kvd_member::node::Node;

use super::Member;

/// Whether this member is the leader, as far as it knows.
pub(super) async fn leader(State(member): State<Member>) -> Response {
    let own = member.node.header().member_id;
    let node = &member.node;
    answer(node, node.is_ready() && node.leader() == Some(own), "not the leader")
}

/// Whether this member is a voter, knows a leader and serves clients.
pub(super) async fn voter(State(member): State<Member>) -> Response {
    let node = &member.node;
    answer(
        node,
        node.is_ready() && node.leader().is_some() && !node.status().is_learner,
        "not a voter that serves clients",
    )
}

fn answer(node: &Node, has_role: bool, lack: &'static str) -> Response {
    if has_role {
        (StatusCode::OK, "ok\n").into_response()
    } else {
        let cause = node.hindrance().map(|cause| format!(": {cause}")).unwrap_or_default();
        (StatusCode::SERVICE_UNAVAILABLE, format!("{lack}{cause}\n")).into_response()
    }
}
