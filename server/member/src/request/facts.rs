//! The facts by which operators' tools choose a survivor. None of them needs a quorum.

use kvd_core::ids::{Index, LogId, MemberId};
use kvd_core::lineage::{entry_hash, mark};
use kvd_proto::members::{Entry, FactsReply, KnownMember, Part};
use kvd_storage::log::RaftLog;
use tokio::sync::Semaphore;

use crate::cluster::Cluster;
use crate::handles::Handles;
use crate::limits::APPEND_BYTES_MAX;
use crate::threads::ReaderPool;

/// Entries in one response.
const ENTRIES_MAX: u64 = 64;

/// Gathers a member's facts.
pub struct Facts {
    cluster: Cluster,
    log: RaftLog,
    scanners: ReaderPool,
    /// Callers need no login, so they share one turn at the disk.
    turn: Semaphore,
    /// This member according to its flags.
    own: KnownMember,
}

impl Facts {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        let own = KnownMember {
            id: handles.own.member_id.0,
            name: handles.config.name.clone(),
            peer_urls: handles.config.peer_urls.clone(),
            client_urls: handles.config.client_urls.clone(),
            is_reached: true,
            mark: Some(mark(handles.own.incarnation)),
            ..KnownMember::default()
        };
        let (log, scanners) = (handles.log.clone(), handles.scanners.clone());
        Self { cluster: handles.cluster.clone(), log, scanners, turn: Semaphore::new(1), own }
    }

    /// The facts that the log, the state and the table of peers have. It never waits.
    pub fn gather(&self) -> FactsReply {
        let Cluster { raft, peers, lineage, journaled, .. } = &self.cluster;
        let (view, log) = (self.cluster.view(), self.log.state());
        let (voters, reached) = (raft.voters(), peers.reachable());
        let member = |(id, peer_urls): (MemberId, Vec<String>)| {
            let row = view.members().present.get(&id).cloned().unwrap_or_default();
            let part = match (voters.contains(&id), row.seat_reserved) {
                (true, _) => Part::Voter,
                (false, true) => Part::Joining,
                (false, false) => Part::Learner,
            };
            KnownMember {
                id: id.0,
                name: row.name,
                peer_urls,
                client_urls: row.client_urls,
                part: part.into(),
                is_reached: reached.get(&id) == Some(&true),
                mark: row.incarnation.map(mark),
            }
        };
        let members = Vec::from_iter(raft.peer_urls().into_iter().map(member));
        let listed = members.iter().find(|it| it.id == self.own.id);
        let is_elsewhere =
            |it: &KnownMember| !it.peer_urls.iter().any(|url| self.own.peer_urls.contains(url));
        let at_least_applied =
            |id: Option<LogId>| Some(entry(id.unwrap_or_default().max(view.at())));
        FactsReply {
            own: Some(KnownMember { part: listed.map_or(0, |it| it.part), ..self.own.clone() }),
            has_moved: listed.is_some_and(is_elsewhere) && peers.has_missed_itself(),
            removed: view.members().removed.iter().map(|id| id.0).collect(),
            members,
            lineage: lineage.borrow().encode(),
            last: at_least_applied(log.last),
            committed: at_least_applied(log.committed),
            writes_backups: journaled.is_some(),
            ..FactsReply::default()
        }
    }

    /// Some entries of the log from this index on, committed or not, as far as they can be read.
    pub async fn entries(&self, from: Index) -> Vec<Entry> {
        let _turn = self.turn.acquire().await;
        let (log, is_public) = (self.log.clone(), !self.cluster.view().auth().enabled);
        let read = move || {
            let state = log.state();
            let first = from.max(state.purged.unwrap_or_default().index.next());
            let end = Index(from.0.saturating_add(ENTRIES_MAX)).min(state.last?.index.next());
            let entries = (first < end).then(|| log.read(first, end, APPEND_BYTES_MAX))?.ok()?;
            let hash = |payload: &[u8]| is_public.then(|| entry_hash(payload));
            Some(
                entries
                    .iter()
                    .map(|it| Entry { hash: hash(&it.payload), ..entry(it.log_id) })
                    .collect(),
            )
        };
        self.scanners.run(read).await.flatten().unwrap_or_default()
    }
}

fn entry(id: LogId) -> Entry {
    Entry { term: id.term.0, leader: id.node.0, index: id.index.0, hash: None }
}
