//! The cluster as this member knows it: the leader and the members.

use std::sync::Arc;

use kvd_core::ids::{Index, MemberId};
use kvd_core::lineage::Lineage;
use kvd_core::view::View;
use kvd_proto::peer::Report;
use tokio::sync::watch;

use crate::apply::Published;
use crate::budget::Budgets;
use crate::handover::Handovers;
use crate::peer::pool::Peers;
use crate::raft::Raft;
use crate::space::Space;
use crate::unlogged::Unlogged;

/// The sources of knowledge about the cluster. It has no state of its own; clones share the sources.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) published: Published,
    pub(crate) handovers: Arc<Handovers>,
    pub(crate) unlogged: Arc<Unlogged>,
    pub(crate) space: Arc<Space>,
    pub(crate) budgets: Arc<Budgets>,
    /// The last entry that the journal of backups has; `None` without backups. Followers learn it from the leader, so
    /// that any of them can continue the journal.
    pub(crate) journaled: Option<watch::Sender<Index>>,
    /// The history of this member's log.
    pub(crate) lineage: watch::Sender<Lineage>,
}

impl Cluster {
    pub(crate) fn own_id(&self) -> MemberId {
        self.raft.own_id()
    }

    /// The state that this member has applied.
    pub(crate) fn view(&self) -> View {
        self.published.view()
    }

    /// The leader, while this member hears from it.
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

    /// This member's report for the others.
    pub(crate) fn report(&self) -> Report {
        Report {
            room: Some(self.space.report()),
            writers: Some(self.budgets.writes.report()),
            journaled: self.journaled.as_ref().map(|it| it.borrow().0),
            lineage: self.lineage.borrow().encode(),
            ..self.unlogged.tell(self.handovers.report())
        }
    }

    /// Takes the news in another member's report.
    pub(crate) fn note_report(&self, from: MemberId, report: &Report) {
        self.handovers.note(from, report);
        self.unlogged.note(report);
        self.note_lineage(from, Lineage::decode(&report.lineage));
        if let Some((own, index)) = self.journaled.as_ref().zip(report.journaled)
            && self.leader() == Some(from)
        {
            own.send_replace(Index(index));
        }
    }

    /// Copies the id of the history. Two leaders may have chosen one each, if the first failed before it told the others;
    /// then the present leader's counts.
    fn note_lineage(&self, from: MemberId, told: Lineage) {
        self.lineage.send_if_modified(|own| {
            let is_news = told.id().is_some() && told != *own;
            // Only an entry of the leader shows that this log is a part of its history.
            let is_taken = is_news
                && self.leader().is_some_and(|leader| leader == from || own.id().is_none())
                && self.published.at().term == self.raft.term();
            if is_taken {
                *own = told;
            }
            is_taken
        });
    }

    /// A member's name; empty until the member has published it.
    pub(crate) fn name_of(&self, member: MemberId) -> String {
        self.published.name_of(member)
    }
}

/// Whether a member has published itself.
pub(crate) fn has_started(view: &View, member: MemberId) -> bool {
    view.members().present.get(&member).is_some_and(|member| member.incarnation.is_some())
}
