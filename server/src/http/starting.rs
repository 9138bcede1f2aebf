//! Health of a member that cannot serve yet: it is alive, so that no probe ends a long start, and says why it is not
//! ready.

use axum::Router;
use axum::routing::get;
use http::StatusCode;
use tokio::sync::watch;

use super::PLAIN;

/// The routes of all ports for clients and metrics. `status` is the reason.
pub(crate) fn router(status: watch::Receiver<String>) -> Router {
    let unavailable = move || {
        let reason = serde_json::Value::from(status.borrow().as_str());
        let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
        std::future::ready((StatusCode::SERVICE_UNAVAILABLE, PLAIN, body))
    };
    let alive = get(async || (PLAIN, "ok\n"));
    Router::new()
        .route("/livez", alive.clone())
        .route("/livez/serializable_read", alive)
        .fallback(unavailable)
}
