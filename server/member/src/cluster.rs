//! The cluster as this member knows it: the leader, the members, and their versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::ids::MemberId;
use kvd_core::view::View;

use crate::apply::Published;
use crate::handover::Handovers;
use crate::peer::pool::Peers;
use crate::raft::Raft;

/// How long the other members have to tell their versions.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// The sources of knowledge about the cluster. It has no state of its own; clones share the sources.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) published: Published,
    pub(crate) handovers: Arc<Handovers>,
}

impl Cluster {
    pub(crate) fn own_id(&self) -> MemberId {
        self.raft.own_id()
    }

    /// The state that this member has applied.
    pub(crate) fn view(&self) -> View {
        self.published.view()
    }

    /// The leader, if this member heard from it within an election timeout.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.raft.leader().map(|leadership| leadership.leader)
    }

    /// Whether this member leads.
    pub(crate) fn leads(&self) -> bool {
        self.raft.own_leadership().is_some()
    }

    /// Whether this member has no vote and is not about to get one.
    pub(crate) fn is_learner(&self) -> bool {
        self.view().members().present.get(&self.own_id()).is_some_and(|own| own.is_learner)
    }

    /// A member's name; empty until the member has published it.
    pub(crate) fn name_of(&self, member: MemberId) -> String {
        self.published.name_of(member)
    }

    /// Whether all members were last heard with at least this minor version of the protocol. A member that has never
    /// started counts only if it was heard.
    ///
    /// A new kind of entry stays out of the log until then, because a member that cannot decode an entry stops.
    pub(crate) fn members_know(&self, minor: u32) -> bool {
        let view = self.view();
        let members = &view.membership().1.nodes;
        let knows = |id: &MemberId| match self.peers.version_of(*id) {
            Some(heard) => heard >= minor,
            None => *id == self.own_id() || !has_started(&view, *id),
        };
        // A member that joins does not know the others before it has their state.
        members.contains_key(&self.own_id()) && members.keys().all(knows)
    }

    /// The minor versions of the other members; `None` for a member that does not answer.
    pub(crate) async fn ask_versions(&self) -> BTreeMap<MemberId, Option<u32>> {
        let mut others = self.view().membership().1.nodes.clone();
        others.remove(&self.own_id());
        let asked = others.iter().map(async |(id, urls)| {
            (*id, self.peers.ask_version(*id, urls, VERSION_TIMEOUT).await.ok())
        });
        join_all(asked).await.into_iter().collect()
    }
}

/// Whether a member has published itself.
pub(crate) fn has_started(view: &View, member: MemberId) -> bool {
    view.members().present.get(&member).is_some_and(|member| member.incarnation.is_some())
}
