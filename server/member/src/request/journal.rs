//! The member's log and progress, for the journal of backups. Clients never get here, so nothing checks permissions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::codec::decode_payload;
use kvd_core::command::Entry;
use kvd_core::ids::{Index, MemberId};
use kvd_core::lineage::Lineage;
use kvd_core::view::View;
use kvd_proto::peer::{AppliedEntriesRequest, LogEntry};

use super::Reader;
use crate::cluster::Cluster;
use crate::handles::Handles;
use crate::limits::{SLOW_LINE_BYTES_PER_MS, SNAPSHOT_PIECE_BYTES};
use crate::peer::pool::{CallError, Lane};
use crate::peer::wire::from_log_id;
use crate::raft::LogStore;

/// Reads a member's applied entries.
pub struct Journal {
    cluster: Cluster,
    reader: Arc<Reader>,
    log: LogStore,
}

impl Journal {
    pub(super) fn new(handles: &Handles<'_>, reader: Arc<Reader>) -> Self {
        let traces = handles.world.traces.clone();
        Self {
            cluster: handles.cluster.clone(),
            reader,
            log: LogStore::new(handles.log.clone(), handles.readers.clone(), traces),
        }
    }

    /// The history of the log.
    pub fn lineage(&self) -> Lineage {
        self.cluster.lineage.borrow().clone()
    }

    /// The state after the last applied entry.
    pub fn view(&self) -> View {
        self.cluster.published.view()
    }

    /// Returns once this entry is applied.
    pub async fn applied(&self, index: Index) {
        self.cluster.published.visible(index).await;
    }

    /// Returns true once every write that was acknowledged before the call is applied.
    pub async fn confirm(&self) -> bool {
        self.reader.barrier().await.is_ok()
    }

    /// The next applied entries after this one, about a megabyte; `None` if the log no longer has them. May read from the
    /// device.
    pub async fn entries_after(&self, after: Index) -> io::Result<Option<Vec<Entry>>> {
        let applied = self.cluster.published.applied();
        if after >= applied {
            return Ok(Some(Vec::new()));
        }
        let entries = self.log.read_after(after, applied).await?;
        Ok((!entries.is_empty()).then_some(entries))
    }

    /// The same from the first other member that has them. A log begins later than the others after its member has
    /// received a state.
    pub async fn entries_of_others(&self, after: Index) -> Option<Vec<Entry>> {
        let applied = self.cluster.published.applied();
        let members = self.cluster.raft.peer_urls().into_keys();
        let others = members.filter(|id| *id != self.cluster.own_id());
        let mut replies: FuturesUnordered<_> = others
            .filter(|id| !self.cluster.peers.is_gone(*id))
            .map(|id| self.ask(id, after))
            .collect();
        while let Some(reply) = replies.next().await {
            let entries = reply.unwrap_or_default().into_iter().map_while(|entry| {
                let log_id = from_log_id(entry.log_id?).filter(|id| id.index <= applied)?;
                let (proposal, membership) = decode_payload(entry.payload).ok()?;
                Some(Entry { log_id, proposal, membership })
            });
            let entries = Vec::from_iter(entries);
            if entries.first().is_some_and(|first| first.log_id.index == after.next()) {
                return Some(entries);
            }
        }
        None
    }

    async fn ask(&self, member: MemberId, after: Index) -> Result<Vec<LogEntry>, CallError> {
        let peers = &self.cluster.peers;
        let request = peers.request(member, AppliedEntriesRequest { after: after.0 });
        let mut client = peers.client(member, &[], Lane::Snapshots);
        let reply = async { Ok(client.applied_entries(request).await?.into_inner().entries) };
        let sending = Duration::from_millis(SNAPSHOT_PIECE_BYTES as u64 / SLOW_LINE_BYTES_PER_MS);
        peers.limit(peers.timing_to(member).call() + sending, reply).await
    }

    /// Has all members keep the entries after this one, up to a limit and while the disk has space.
    pub fn keep_after(&self, index: Index) {
        if let Some(journaled) = &self.cluster.journaled {
            journaled.send_replace(index);
        }
    }
}
