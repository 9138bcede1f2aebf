//! Serves the requests of `kvctl cluster recover`.

use std::path::Path;
use std::time::Duration;

use kvd_member::node::{Header, Node};
use kvd_storage::datadir::Rescue;
use tokio::time::{sleep, timeout};

/// Interval between two polls without a leader. With one, wake-ups are most of an idle member's cost.
const POLL: Duration = Duration::from_millis(250);

/// Returns once an operator has asked this member to go on alone while it has no leader, with the revisions to skip.
pub(super) async fn requested(node: &Node, data_dir: &Path) -> u64 {
    loop {
        sleep(if node.leader().is_some() { 8 * POLL } else { POLL }).await;
        if node.leader().is_some() {
            continue;
        }
        let (root, last) = (data_dir.to_owned(), node.status().last);
        let Header { cluster_id, member_id, .. } = node.header();
        let take = move || Rescue::take(&root, cluster_id, member_id, last);
        match tokio::task::spawn_blocking(take).await {
            Ok(Ok(Some(Rescue::GoAlone { skipped, .. }))) => {
                tracing::warn!(
                    "`kvctl cluster recover` has asked this member to continue as the only one; it restarts"
                );
                return skipped;
            }
            Ok(Ok(Some(Rescue::Move(_, moved)))) => {
                tracing::warn!(
                    ?moved,
                    "`kvctl cluster recover` has told this member new peer URLs"
                );
                if timeout(Rescue::MOVE_TIMEOUT, node.members().relocate(&moved)).await.is_err() {
                    tracing::warn!("not all members respond at their new peer URLs");
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "cannot look for a request to recover"),
            Ok(Ok(None)) | Err(_) => {}
        }
    }
}
