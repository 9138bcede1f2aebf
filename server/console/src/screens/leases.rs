//! The screen of leases, locks and elections.

use kvd_proto::insight::{AboutReply, Claim, Lease, LeasesReply, LeasesRequest, Queue};
use serde_json::{Value, json};

use crate::api::Viewer;
use crate::link::{Query, link};
use crate::page::Screen;
use crate::trouble::Trouble;
use crate::{units, value};

/// The leases, and the queues, of a page.
const ROWS: u32 = 50;

pub(crate) struct Leases {
    is_first_page: bool,
    page: LeasesReply,
}

impl Screen for Leases {
    const TEMPLATE: &'static str = "leases";
    const SECTION: &'static str = "Leases";

    async fn read(viewer: &Viewer, _about: &AboutReply, query: &Query) -> Result<Self, Trouble> {
        let from = query.text("from").parse().ok();
        let page = viewer.insight().leases(LeasesRequest { from, limit: ROWS }).await?;
        Ok(Self { is_first_page: from.is_none(), page: page.into_inner() })
    }

    fn values(&self, about: &AboutReply) -> Value {
        json!({
            "queues": self.page.queues.iter().map(|it| queue(it, about.now_ms)).collect::<Vec<_>>(),
            "more_queues": self.page.more_queues,
            "leases": self.page.leases.iter().map(lease).collect::<Vec<_>>(),
            "first": (!self.is_first_page).then_some("leases"),
            "next": self.page.next.map(|next| format!("leases?from={next}")),
            "is_partial": !about.is_root,
        })
    }
}

fn queue(queue: &Queue, now_ms: u64) -> Value {
    let claim = |claim: &Claim| {
        json!({
            "lease": units::lease(claim.lease),
            "link": link("key", &[("key", &claim.key)]),
            "value": value::preview(&claim.key, &claim.value),
            "since": (claim.time > 0).then(|| units::span(now_ms.saturating_sub(claim.time.saturating_mul(1000)))),
            "remaining": units::span(claim.remaining_ms),
        })
    };
    let holder = queue.claims.first().filter(|_| queue.length > 1).map(|first| first.lease);
    json!({
        "name": units::key(&queue.name),
        "is_election": queue.claims.iter().any(|claim| !claim.value.is_empty()),
        "claims": queue.claims.iter().map(claim).collect::<Vec<_>>(),
        "more": queue.length.saturating_sub(queue.claims.len() as u64),
        "revoke": holder.map(|it| format!("kvctl lease revoke {}{}", if it < 0 { "-- " } else { "" }, units::lease(it))),
    })
}

fn lease(lease: &Lease) -> Value {
    let granted_ms = lease.granted_seconds.unsigned_abs().saturating_mul(1000);
    let keys = lease
        .keys
        .iter()
        .map(|key| json!({ "name": units::key(key), "link": link("key", &[("key", key)]) }));
    json!({
        "id": units::lease(lease.id),
        "granted": units::span(granted_ms),
        // A follower adds an election timeout.
        "remaining": units::span(lease.remaining_ms.min(granted_ms)),
        "left": lease.remaining_ms as f64 / granted_ms.max(1) as f64,
        "keys": keys.collect::<Vec<_>>(),
        "more": lease.key_count.saturating_sub(lease.keys.len() as u64),
    })
}
