//! Sends single records and entries to a member whose own copies are damaged or gone.

use std::sync::Arc;

use kvd_core::ids::{ChangeId, Index, LogId, Revision};
use kvd_core::limits::BLOCK_RECORDS_MAX;
use kvd_core::view::{PeerCopy, View};
use kvd_proto::peer::{self, record_copy};
use kvd_storage::log::{Link, LogError, Remains};
use parking_lot::Mutex;
use tonic::Status;

use super::{PeerSide, starting};
use crate::limits::SNAPSHOT_PIECE_BYTES;
use crate::peer::wire::{from_log_id, to_log_id};

/// The start fills it, and the other members read it meanwhile.
pub(crate) type SharedRemains = Arc<Mutex<Remains>>;

/// The bytes that an entry counts for besides its payload, so that a reply has a limited number of them.
const ENTRY_BYTES: usize = 1 << 10;

impl PeerSide {
    /// Lets the other members fetch the entries that this one's damaged log still has.
    pub(crate) fn serve_remains(&self, remains: SharedRemains) {
        let _set_before = self.remains.set(remains);
    }

    /// Lets the other members fetch the records of a state that this one does not run on. They may need these to send it
    /// a whole state.
    pub(crate) fn serve_interim(&self, view: Option<View>) {
        *self.interim.lock() = view;
    }

    /// This member's copies of some records.
    pub async fn fetch_records(
        &self,
        request: peer::FetchRecordsRequest,
    ) -> Result<peer::FetchRecordsReply, Status> {
        let interim = || self.interim.lock().clone();
        let view = self.state.get().map(|state| state.published().view()).or_else(interim);
        let view = view.ok_or_else(starting)?;
        if request.changes.len() > BLOCK_RECORDS_MAX {
            return Err(Status::invalid_argument("more records than a block has"));
        }
        let applied = view.at().index.0;
        let copy = move |change: &peer::ChangeId| {
            let change = ChangeId { main: Revision(change.revision), sub: change.sub };
            let copy = view.copy(change).map_err(|error| Status::unavailable(error.to_string()))?;
            let copy = match copy {
                PeerCopy::Whole(bytes) => record_copy::Copy::Whole(bytes),
                PeerCopy::Damaged => record_copy::Copy::Damaged(true),
                PeerCopy::Gone => record_copy::Copy::Gone(true),
                PeerCopy::NotYet => record_copy::Copy::NotYet(true),
            };
            Ok(peer::RecordCopy { copy: Some(copy) })
        };
        let read = move || request.changes.iter().map(copy).collect::<Result<_, Status>>();
        let copies = self.parts.readers.run(read).await.ok_or_else(starting)??;
        let log = self.parts.log.as_ref().map(|log| log.state()).unwrap_or_default();
        let continues_state = log.purged.is_none_or(|purged| purged.index.0 <= applied);
        let last = log.last.filter(|_| continues_state).map_or(applied, |last| last.index.0);
        self.unless_fenced(peer::FetchRecordsReply { copies, applied, last })
    }

    /// Some of the entries that this member has applied after an index.
    pub async fn applied_entries(
        &self,
        request: peer::AppliedEntriesRequest,
    ) -> Result<peer::AppliedEntriesReply, Status> {
        let (state, log) = self.state.get().zip(self.parts.log.clone()).ok_or_else(starting)?;
        let (from, to) =
            (Index(request.after.saturating_add(1)), state.published().applied().next());
        let read = move || {
            if from < to { log.read(from, to, SNAPSHOT_PIECE_BYTES) } else { Ok(Vec::new()) }
        };
        let entries = self.parts.readers.run(read).await.ok_or_else(starting)?;
        let entries = entries.map_err(|error| Status::unavailable(error.to_string()))?;
        let has_next = entries.first().is_some_and(|first| first.log_id.index == from);
        let entries = entries.into_iter().filter(|_| has_next).map(|entry| {
            let (log_id, payload) = (Some(to_log_id(entry.log_id)), entry.payload);
            peer::LogEntry { log_id, payload, ..peer::LogEntry::default() }
        });
        Ok(peer::AppliedEntriesReply { entries: entries.collect() })
    }

    /// An entry with the ones before it, as far as this member can read them.
    pub async fn fetch_entries(
        &self,
        request: peer::FetchEntriesRequest,
    ) -> Result<peer::FetchEntriesReply, Status> {
        let (log, remains) = (self.parts.log.clone(), self.remains.get().cloned());
        let link = move |id: LogId| -> Result<Option<Link>, LogError> {
            match (&log, &remains) {
                (Some(log), _) => log.link(id),
                (_, Some(it)) => it.lock().link(id),
                (None, None) => Ok(None),
            }
        };
        let read = move || {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            let mut next = request.newest.and_then(from_log_id);
            while let Some(id) = next.filter(|id| id.index.0 > request.after)
                && bytes < SNAPSHOT_PIECE_BYTES
                && let Ok(Some(Link { previous, entry })) = link(id)
            {
                bytes += ENTRY_BYTES + entry.payload.len();
                let (log_id, payload) = (Some(to_log_id(id)), entry.payload);
                entries.push(peer::LogEntry { log_id, payload, ..peer::LogEntry::default() });
                next = previous;
            }
            (entries, next.map(to_log_id))
        };
        let (entries, previous) = self.parts.readers.run(read).await.ok_or_else(starting)?;
        let state = self.state.get().filter(|_| !self.parts.fence.is_raised());
        let applied = state.map_or(0, |state| state.published().applied().0);
        Ok(peer::FetchEntriesReply { entries, previous, applied })
    }
}
