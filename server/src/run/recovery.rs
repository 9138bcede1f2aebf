//! Waits for the request of `kvctl cluster recover`. It is a file in the data directory, because a login needs a quorum,
//! and a user who can write there already controls the member's data.

use std::path::Path;
use std::time::Duration;

use kvd_member::node::Node;
use kvd_storage::datadir::{Revisions, take_recovery_request};

const POLL: Duration = Duration::from_secs(2);

/// Returns once an operator has asked this member to go on alone while it has no leader.
pub(super) async fn requested(node: &Node, data_dir: &Path) -> Revisions {
    loop {
        tokio::time::sleep(POLL).await;
        if node.leader().is_some() {
            continue;
        }
        let (root, status) = (data_dir.to_owned(), node.status());
        let take = move || take_recovery_request(&root, status.header.member_id, status.last);
        match tokio::task::spawn_blocking(take).await {
            Ok(Ok(Some(revisions))) => {
                tracing::warn!(
                    "`kvctl cluster recover` has asked this member to continue as the only one; it restarts"
                );
                return revisions;
            }
            Ok(Err(error)) => tracing::debug!(%error, "cannot look for a request to recover"),
            Ok(Ok(None)) | Err(_) => {}
        }
    }
}
