//! The lease of a caller's key: the caller's own lease, or one that is granted for the call.

use std::time::Duration;

use bytes::Bytes;
use kvd_core::auth::Need;
use kvd_core::ids::LeaseId;
use kvd_core::range::KeyRange;
use kvd_proto::etcdserverpb as pb;
use tokio::task::AbortHandle;
use tonic::Status;

use super::{Recipes, first_created, key, prefix};
use crate::grpc::status;

/// Time to live in seconds of a lease that is granted for a call.
const TTL_SECONDS: i64 = 60;

/// How often such a lease is renewed while its call waits.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// A lease in use by one call. A lease that was granted for the call is not renewed after it. It expires unless the
/// client renews it.
pub(super) struct Session {
    pub(super) lease: i64,
    kept_alive: Option<AbortHandle>,
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(task) = &self.kept_alive {
            task.abort();
        }
    }
}

impl Recipes {
    /// The caller's lease, or a new one for the queue under this name if the caller names none.
    pub(super) async fn session(&self, name: &Bytes, lease: i64) -> Result<Session, Status> {
        if lease != 0 {
            return Ok(Session { lease, kept_alive: None });
        }
        if self.node.door().auth().enabled {
            // A caller who may not join the queue must leave no lease behind. After the read, this member knows all
            // rights that were granted before the call.
            self.range(first_created(&prefix(name))).await?;
            let own = Need::Write(KeyRange::Key(key(name, lease)));
            self.node.door().permit(&self.caller, own).map_err(status::status)?;
        }
        let grant = pb::LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 };
        let lease = self.lease.grant(&self.caller, grant).await?.0.into_inner().id;
        let (node, caller) = (std::sync::Arc::clone(&self.node), self.caller.clone());
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(KEEP_ALIVE).await;
                // If a renewal fails, there is time for another one before the lease expires.
                if let Err(error) = node.leases().renew(&caller, LeaseId(lease)).await {
                    tracing::debug!(lease, ?error, "could not renew the lease of a waiting call");
                }
            }
        });
        Ok(Session { lease, kept_alive: Some(task.abort_handle()) })
    }
}
