//! Gives the cluster a new secret for tokens if it was restored without one, or if a member of release a91b04f may have
//! written its secret into a file.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::AuthChange;
use kvd_core::command::Command;

use crate::cluster::Cluster;
use crate::peer::identity::BOUNDS_SINCE;
use crate::request::Writer;
use crate::threads::log_lane::{Random, draw};

/// Time between two checks. The first logins of a restored cluster wait at most this long.
const INTERVAL: Duration = Duration::from_millis(200);

/// Numbers of eight bytes in a secret.
const KEY_NUMBERS: usize = 4;

/// As leader, replaces the secret whenever that is needed and possible.
pub(super) async fn replace(cluster: Cluster, writer: Arc<Writer>, random: Random) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let auth = Arc::clone(cluster.view().auth());
        // No earlier release can open a state without a secret, so members that are down need not be asked.
        let is_possible = || auth.lacks_token_key() || cluster.members_know(BOUNDS_SINCE);
        if !(auth.needs_token_key() && cluster.leads() && is_possible()) {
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
