//! The hold: a lease without keys that `save` adds to its file, and `follow` keeps in the new cluster until it hands over.
//!
//! While kvd has this lease, it lets no other lease expire, even if `follow` stalls or is restarted. On any server, its
//! renewals tell `switch` that `follow` runs.

use std::convert::Infallible;
use std::time::Duration;

use kvd_client::{Error, EtcdError};
use tokio::time::sleep;

use super::side::Side;
use crate::failure::Failure;

/// The lease's id, which kvd's members know.
pub(super) const ID: i64 = kvd_core::command::HOLD.0;
/// Its time to live. It is limited, so that leases expire again in a cluster whose migration was abandoned.
pub(super) const SECONDS: i64 = 60 * 60;
/// Interval between two renewals.
const RENEWAL: Duration = Duration::from_millis(200);

/// Renews or grants the hold. Returns whether it was granted.
pub(super) async fn take(side: &Side) -> Result<bool, Failure> {
    side.call(|client| async move {
        match client.lease_keep_alive_once(ID).await {
            Err(Error::Etcd(EtcdError::LeaseNotFound)) => {}
            renewed => return renewed.map(|_| false),
        }
        match client.lease_grant(SECONDS, ID).await {
            Ok(_) | Err(Error::Etcd(EtcdError::LeaseExist)) => Ok(true),
            Err(error) => Err(error),
        }
    })
    .await
}

/// Renews the hold until the future is dropped.
pub(super) async fn keep(side: &Side) -> Result<Infallible, Failure> {
    loop {
        take(side).await?;
        sleep(RENEWAL).await;
    }
}

/// Lets leases expire again.
pub(super) async fn release(side: &Side) -> Result<(), Failure> {
    match side.ask(|client| async move { client.lease_revoke(ID).await }).await {
        Ok(_) | Err(Error::Etcd(EtcdError::LeaseNotFound)) => Ok(()),
        Err(error) => Err(side.failure(error)),
    }
}

/// Seconds since the last renewal, rounded up; `None` if the cluster has no hold.
pub(super) async fn age(side: &Side) -> Result<Option<i64>, Failure> {
    let lease =
        side.call(|client| async move { client.lease_time_to_live(ID, false).await }).await?;
    Ok((lease.granted_ttl > 0).then(|| lease.granted_ttl.saturating_sub(lease.ttl)))
}
