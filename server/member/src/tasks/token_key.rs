//! Gives the cluster a new secret for tokens if it was restored without one, or if a member of release 0.1.0 may have
//! written its secret into a file.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::AuthChange;
use kvd_core::command::Command;

use crate::cluster::Cluster;
use crate::request::Writer;
use crate::threads::log_lane::{Random, draw};

/// Time between two checks. The first logins of a restored cluster wait at most this long.
const INTERVAL: Duration = Duration::from_millis(200);

/// Numbers of eight bytes in a secret.
const KEY_NUMBERS: usize = 4;

/// As leader, replaces the secret whenever that is needed.
pub(super) async fn replace(cluster: Cluster, writer: Arc<Writer>, random: Random) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !(cluster.view().auth().needs_token_key() && cluster.leads()) {
            continue;
        }
        let token_key = (0..KEY_NUMBERS).flat_map(|_| draw(&random).to_be_bytes()).collect();
        let replace = Command::Auth(AuthChange::ReplaceTokenKey { token_key });
        match writer.write_own(replace).await {
            Ok(()) => tracing::info!("tokens have a new secret: clients must log in again"),
            Err(error) => tracing::debug!(%error, "tokens have no new secret yet"),
        }
    }
}
