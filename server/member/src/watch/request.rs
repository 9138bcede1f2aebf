//! Requests of clients on a watch stream.

use kvd_core::event::EventKind;
use kvd_core::ids::Revision;
use kvd_core::range::KeyRange;

/// Bytes of memory that a watch takes besides its keys.
const WATCH_BYTES: usize = 1280;

/// A watch's id, unique on its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub i64);

impl WatchId {
    /// Stands for every watch of a stream, and for a watch that was not created.
    pub const ALL: Self = Self(-1);
}

/// Which events a watcher wants, and in which form. Watchers with the same interest are sent the same bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Interest {
    /// The keys to watch.
    pub range: KeyRange,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletes.
    pub no_delete: bool,
    /// Also send the key as it was before the event.
    pub prev_kv: bool,
}

impl Interest {
    /// Bytes of memory that a watch with this interest takes.
    pub fn bytes(&self) -> usize {
        WATCH_BYTES
            + match &self.range {
                KeyRange::Key(key) | KeyRange::From(key) => key.len(),
                KeyRange::Between { start, end } => start.len() + end.len(),
            }
    }

    /// Whether an event of a key in the range is wanted.
    pub(crate) fn wants(&self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// A request to create a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The wanted events.
    pub interest: Interest,
    /// The first revision to watch; `None` starts with the next one.
    pub start: Option<Revision>,
    /// The id that the client chose; `None` for the next free one.
    pub id: Option<WatchId>,
    /// Send progress notifications while there are no events.
    pub progress_notify: bool,
    /// Large responses may be sent in parts.
    pub may_fragment: bool,
}
