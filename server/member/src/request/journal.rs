//! The member's log and progress, for the journal of backups. Clients never get here, so nothing checks permissions.

use std::io;

use kvd_core::command::Entry;
use kvd_core::ids::Index;
use kvd_core::view::View;

use crate::node::Node;

/// Reads a member's applied entries.
#[derive(Clone, Copy)]
pub struct Journal<'a>(pub &'a Node);

impl Journal<'_> {
    /// The state after the last applied entry.
    pub fn view(self) -> View {
        self.0.view()
    }

    /// Returns once this entry is applied.
    pub async fn applied(self, index: Index) {
        self.0.published.visible(index).await;
    }

    /// Returns true once every write that was acknowledged before the call is applied.
    pub async fn confirm(self) -> bool {
        self.0.barrier().await.is_ok()
    }

    /// The next applied entries after this one, about a megabyte; `None` if the log no longer has them. May read from the
    /// device.
    pub async fn entries_after(self, after: Index) -> io::Result<Option<Vec<Entry>>> {
        let applied = self.0.published.applied();
        if after >= applied {
            return Ok(Some(Vec::new()));
        }
        let entries = self.0.log.read_after(after, applied).await?;
        Ok((!entries.is_empty()).then_some(entries))
    }

    /// Keeps the entries after this one from being purged, up to a limit and while the disk has space.
    pub fn keep_after(self, index: Index) {
        self.0.backups.keep_log_after(index);
    }
}
