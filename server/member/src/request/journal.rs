//! The member's log and progress, for the journal of backups. Clients never get here, so nothing checks permissions.

use std::io;
use std::sync::Arc;

use kvd_core::command::Entry;
use kvd_core::ids::Index;
use kvd_core::view::View;
use tokio::sync::watch;

use super::Reader;
use crate::apply::Published;
use crate::handles::Handles;
use crate::raft::LogStore;

/// Reads a member's applied entries.
pub struct Journal {
    published: Published,
    reader: Arc<Reader>,
    log: LogStore,
    journaled: watch::Sender<Index>,
    went_on_alone: bool,
}

impl Journal {
    pub(super) fn new(handles: &Handles<'_>, reader: Arc<Reader>, went_on_alone: bool) -> Self {
        let traces = handles.world.traces.clone();
        Self {
            published: handles.cluster.published.clone(),
            reader,
            log: LogStore::new(handles.log.clone(), handles.readers.clone(), traces),
            journaled: handles.journaled.clone(),
            went_on_alone,
        }
    }

    /// Whether `--force-new-cluster` acted at this start.
    pub fn went_on_alone(&self) -> bool {
        self.went_on_alone
    }

    /// The state after the last applied entry.
    pub fn view(&self) -> View {
        self.published.view()
    }

    /// Returns once this entry is applied.
    pub async fn applied(&self, index: Index) {
        self.published.visible(index).await;
    }

    /// Returns true once every write that was acknowledged before the call is applied.
    pub async fn confirm(&self) -> bool {
        self.reader.barrier().await.is_ok()
    }

    /// The next applied entries after this one, about a megabyte; `None` if the log no longer has them. May read from the
    /// device.
    pub async fn entries_after(&self, after: Index) -> io::Result<Option<Vec<Entry>>> {
        let applied = self.published.applied();
        if after >= applied {
            return Ok(Some(Vec::new()));
        }
        let entries = self.log.read_after(after, applied).await?;
        Ok((!entries.is_empty()).then_some(entries))
    }

    /// Keeps the entries after this one from being purged, up to a limit and while the disk has space.
    pub fn keep_after(&self, index: Index) {
        self.journaled.send_replace(index);
    }
}
