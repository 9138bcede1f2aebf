//! Keeps the store and the checker small during a long run.

use std::sync::Arc;
use std::time::Duration;

use kvd_check::{DeleteRequest, KeyRange, PutRequest, Request, TxnOp};

use super::keys::Lane;
use super::session::Session;
use crate::workload_kind::Workload;

/// Revisions that the store keeps, at least; it is compacted when it has twice as many.
const REVISIONS_KEPT: i64 = 10_000;

/// The same with large values, so that their files and dictionaries become garbage within a minute.
const LARGE_REVISIONS_KEPT: i64 = 300;

/// Deletes the keys that no client uses any more, and compacts old history.
pub(super) async fn keep_small(session: Session, lanes: Vec<Arc<Lane>>) {
    let is_large = session.shared.orders.workloads.contains(&Workload::Large);
    let kept = if is_large { LARGE_REVISIONS_KEPT } else { REVISIONS_KEPT };
    let mut compacted = 0;
    while session.shared.rest(Duration::from_secs(1)).await {
        for lane in &lanes {
            while let Some(prefix) = lane.retired() {
                let delete =
                    DeleteRequest { keys: KeyRange::prefix(prefix.as_bytes()), prev_kv: false };
                let marker = PutRequest::of("marker", session.shared.unique().to_string());
                let ops = vec![TxnOp::DeleteRange(delete), TxnOp::Put(marker)];
                if session.txn(Vec::new(), ops).await.is_err() {
                    break;
                }
                lane.forget(&prefix);
            }
        }
        let newest = session.shared.recorder.with(|it| {
            it.forget();
            it.checker.revision()
        });
        if newest - compacted > 2 * kept {
            compacted = newest - kept;
            compact(&session, kept).await;
        }
    }
}

/// Compacts all but this many revisions. It never removes one that the checker lacks.
pub(crate) async fn compact(session: &Session, kept: i64) {
    let revision = session.shared.recorder.with(|it| it.checker.revision()) - kept;
    // The checker judges the outcome, and the next compaction makes up for a failed one.
    let _compacted = session.ask(Request::Compact { revision }).await;
}
