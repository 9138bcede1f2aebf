//! Gives the cluster a new secret for tokens if it was restored without one, or if a member of release a91b04f may have
//! written its secret into a file.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::AuthChange;
use kvd_core::command::Command;
use kvd_core::ids::Index;
use kvd_core::view::View;

use crate::Caller;
use crate::node::Node;
use crate::peer::identity::BOUNDS_SINCE;
use crate::shutdown::Shutdown;
use crate::threads::log_lane::{Random, draw};

/// Time between two checks. The first logins of a restored cluster wait at most this long.
const INTERVAL: Duration = Duration::from_millis(200);

/// Numbers of eight bytes in a secret.
const KEY_NUMBERS: usize = 4;

/// As leader, replaces the secret whenever that is needed and possible.
pub(crate) async fn replace(node: Arc<Node>, random: Random, shutdown: Shutdown) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = shutdown.begun() => return,
        }
        let auth = node.auth();
        // No earlier release can open a state without a secret, so members that are down need not be asked.
        let is_possible = || auth.lacks_token_key() || node.members_know(BOUNDS_SINCE);
        if !(auth.needs_token_key() && node.leads() && is_possible()) {
            continue;
        }
        let token_key = (0..KEY_NUMBERS).flat_map(|_| draw(&random).to_be_bytes()).collect();
        let replace = Command::Auth(AuthChange::ReplaceTokenKey { token_key });
        match node.write(&Caller::OWN, replace).await {
            Ok(_) => tracing::info!("tokens have a new secret: clients must log in again"),
            Err(error) => tracing::debug!(%error, "tokens have no new secret yet"),
        }
    }
}

impl Node {
    /// Marks the secret of a change that turns authentication on as private, if no member writes it into files.
    pub(crate) async fn keep_token_key_private(&self, change: &mut AuthChange) {
        let AuthChange::Enable { token_key } = change else { return };
        if !self.members_know(BOUNDS_SINCE) {
            // Otherwise a member that has just started would cause the first tokens to become invalid a moment later.
            self.ask_versions().await;
        }
        if self.members_know(BOUNDS_SINCE) {
            *change = AuthChange::EnablePrivately { token_key: token_key.clone() };
        }
    }

    /// A View at this index or later that has a secret, if it needs one.
    pub(crate) async fn view_with_token_key(&self, index: Index) -> View {
        let mut view = self.published.at_least(index).await;
        while view.auth().lacks_token_key() {
            view = self.published.at_least(view.at().index.next()).await;
        }
        view
    }
}
