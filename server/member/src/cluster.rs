//! Keeps new kinds of entries out of the log until all members know them: a member that cannot decode an entry stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::auth::Auth;
use kvd_core::ids::MemberId;
use kvd_core::view::View;

use crate::error::{RequestError, Unavailable};
use crate::node::Node;
use crate::peer::identity::AUTH_SINCE;
use crate::shutdown::Shutdown;

/// How long the other members have to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two rounds of questions. A member that starts tells its version without being asked.
const INTERVAL: Duration = Duration::from_secs(1);

/// Asks the other members for their versions, until this member stops.
pub(crate) async fn follow(node: Arc<Node>, shutdown: Shutdown) {
    loop {
        let round = async {
            node.ask_versions().await;
            tokio::time::sleep(INTERVAL).await;
        };
        tokio::select! {
            () = round => {}
            () = shutdown.begun() => return,
        }
    }
}

impl Node {
    /// Whether all members were last heard with at least this minor version of the protocol. A member that has never
    /// started counts only if it was heard.
    pub(crate) fn members_know(&self, minor: u32) -> bool {
        let view = self.view();
        let (members, own) = (&view.membership().1.nodes, self.own.member_id);
        let knows = |id: &MemberId| match self.proposer.peers.version_of(*id) {
            Some(heard) => heard >= minor,
            None => *id == own || !has_started(&view, *id),
        };
        // A member that joins does not know the others before it has their state.
        members.contains_key(&own) && members.keys().all(knows)
    }

    /// Refuses unless all members know users and roles. Once there are some, every member does.
    pub(crate) async fn ensure_auth_is_known(&self) -> Result<(), RequestError> {
        let view = self.view();
        if **view.auth() != Auth::default() {
            return Ok(());
        }
        for (member, version) in self.ask_versions().await {
            let name = self.name_of(member);
            match version {
                Some(version) if version >= AUTH_SINCE => {}
                Some(_) => {
                    tracing::warn!(%member, name, "this member is too old to know users and roles");
                    return Err(Unavailable::NotCapable.into());
                }
                // It will get the users with its first state.
                None if !has_started(&view, member) => {}
                None => {
                    tracing::warn!(%member, name, "this member does not say whether it knows users and roles");
                    return Err(Unavailable::MemberSilent.into());
                }
            }
        }
        Ok(())
    }

    /// The minor versions of the other members; `None` for a member that does not answer.
    pub(crate) async fn ask_versions(&self) -> BTreeMap<MemberId, Option<u32>> {
        let mut others = self.view().membership().1.nodes.clone();
        others.remove(&self.own.member_id);
        let peers = &self.proposer.peers;
        let asked = others
            .iter()
            .map(async |(id, urls)| (*id, peers.ask_version(*id, urls, TIMEOUT).await.ok()));
        join_all(asked).await.into_iter().collect()
    }
}

fn has_started(view: &View, member: MemberId) -> bool {
    view.members().present.get(&member).is_some_and(|member| member.incarnation.is_some())
}
