//! How long commands that move data between clusters wait for a cluster without a leader.

use std::time::Duration;

use kvd_client::Error;
use tokio::time::{Instant, sleep};

/// How long a cluster may be without a leader, or not started yet.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two attempts.
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// The time that is left to repeat a request. Use it only for requests that may be executed twice.
pub(super) struct Patience {
    until: Instant,
}

impl Patience {
    pub(super) fn new() -> Self {
        Self { until: Instant::now() + PATIENCE }
    }

    /// Whether to send the request again after this error. Pauses first.
    pub(super) async fn allows_after(&self, error: &Error) -> bool {
        let may_pass = matches!(error, Error::Unavailable { .. } | Error::Unknown { .. });
        let allows = may_pass && Instant::now() < self.until;
        if allows {
            sleep(RETRY).await;
        }
        allows
    }
}
