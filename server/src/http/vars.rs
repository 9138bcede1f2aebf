//! `/debug/vars`: the variables that etcd publishes through Go's expvar.

use axum::extract::State;
use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use serde_json::json;

use super::Member;
use crate::service::figures::descriptors_max;

/// The command line, the limit of open files, and the state of consensus.
pub(super) async fn answer(State(member): State<Member>) -> impl IntoResponse {
    let status = member.node.status();
    let own = status.header.member_id;
    let lead = status.leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string());
    let role = match (status.leader == Some(own), status.is_learner) {
        (true, _) => "StateLeader",
        (false, true) => "StateLearner",
        (false, false) => "StateFollower",
    };
    let arguments: Vec<String> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let body = json!({
        "cmdline": arguments,
        "file_descriptor_limit": descriptors_max(),
        "raft.status": {
            "id": own.to_string(),
            "term": status.header.term.0,
            "commit": status.committed.0,
            "applied": status.applied.0,
            "lead": lead,
            "raftState": role,
        },
    });
    ([(CONTENT_TYPE, "application/json; charset=utf-8")], body.to_string())
}
