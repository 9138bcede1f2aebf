//! A member that avoids to lead, because its host is small or has other work.
//!
//! It votes like the others, and leads if no other voter can: it may be the only one with the last entries. As soon as
//! another voter has them too, that one takes over.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::node::Node;
use crate::shutdown::Shutdown;

/// Hands leadership over whenever this member leads and another voter can.
pub(crate) async fn avoid_leadership(node: Arc<Node>, shutdown: Shutdown) {
    let pause = Duration::from_millis(node.limits.heartbeat_ms);
    loop {
        tokio::select! {
            () = sleep(pause) => {}
            () = shutdown.begun() => return,
        }
        if !node.is_ready() || node.raft.own_leadership().is_none() {
            continue;
        }
        let Some(target) = node.raft.transfer_targets().into_iter().next() else { continue };
        match node.raft.hand_over(target).await {
            Ok(leader) => {
                let name = node.name_of(leader);
                tracing::info!(%leader, name, "leadership handed over, because this member avoids it");
            }
            Err(error) => tracing::debug!(%error, %target, "leadership was not handed over"),
        }
    }
}
