//! Leases with two keys each, which are renewed for a while, and then revoked or left to expire.

use std::time::Duration;

use kvd_check::{PutRequest, Request};
use rand::RngExt as _;

use super::session::Session;

/// The shortest time to live that etcd grants with its default timeouts.
pub(super) const TTL_SECONDS: i64 = 2;

/// The life of one lease.
pub(super) async fn operate(session: &mut Session) {
    let id = session.shared.unique();
    if !step(session, "grant", id, Request::LeaseGrant { id, ttl_seconds: TTL_SECONDS }).await {
        return;
    }
    for key in ["a", "b"] {
        let put = PutRequest { lease: id, ..PutRequest::of(format!("lease/{id}/{key}"), key) };
        step(session, "attach", id, Request::Put(put)).await;
    }
    for _ in 0..session.random.random_range(0..6) {
        // Some renewals come just before the end, and some just after it.
        let most = if session.random.random_ratio(1, 5) { 2_600 } else { 600 };
        let wait = Duration::from_millis(session.random.random_range(0..most));
        if !session.shared.rest(wait).await {
            return;
        }
        step(session, "renew", id, Request::LeaseKeepAlive { id }).await;
    }
    if session.random.random() {
        step(session, "revoke", id, Request::LeaseRevoke { id }).await;
    }
}

async fn step(session: &mut Session, function: &'static str, id: i64, request: Request) -> bool {
    let invoked = session.invoke(function, id.to_string());
    let result = session.ask(request).await;
    session.complete(invoked, result)
}
