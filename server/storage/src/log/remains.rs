//! All that can still be read of a log, however damaged it is, and the way back to a whole one.
//!
//! ```text
//!   frames    [.. 5] [ damaged ] [last was 7 | 8] [last was 8 | 9] [last was 9 | committed]
//!   links        5  <-  ?  <-  7?  <-  8  <-  9
//! ```
//!
//! Each frame names the entry before it, so the entries form a chain from the end of the log backwards. The chain stops
//! at an id whose entry is missing. Any log that has this id has the same entry, and knows the next id. Entries that a
//! damaged frame had truncated are not on the chain.
//!
//! A member with such a log fills its holes from other members; `lifecycle/holes.rs` in `kvd-member` says why that is
//! safe.

mod rewrite;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::ids::{Index, LogId};
use kvd_core::view::{Hole, View};

use super::contents::{EntryLocation, index_of};
use super::read::read_one;
use super::segment::{Content, Folder};
use super::{Link, LogEntry, LogError, LogState};
use crate::fs::{Disk, DiskFile};

/// See the module.
pub struct Remains {
    folder: Folder,
    /// All files, by their numbers.
    files: BTreeMap<u64, Arc<dyn DiskFile>>,
    entries: BTreeMap<LogId, Kept>,
    /// As of the last frame that can be read.
    state: LogState,
    /// The number of that frame.
    number: u64,
    is_end_certain: bool,
}

/// An entry that can be read.
struct Kept {
    previous: Option<LogId>,
    bytes: usize,
    place: Place,
}

enum Place {
    Segment(EntryLocation),
    /// It came from another log.
    Memory(Bytes),
}

impl Remains {
    /// Reads a log's folder, and changes nothing in it.
    pub fn read(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, LogError> {
        scan::read(Folder { disk, path: dir.to_owned() })
    }

    /// The log's positions and its vote, as of the last frame that can be read.
    #[must_use]
    pub fn state(&self) -> &LogState {
        &self.state
    }

    /// Whether the last readable frame is the last acknowledged one. Then [`Self::state`] is the last reported state.
    #[must_use]
    pub fn is_end_certain(&self) -> bool {
        self.is_end_certain
    }

    /// The newest entry of the log that is missing.
    #[must_use]
    pub fn hole(&self) -> Option<LogId> {
        self.chain().last().filter(|id| !self.entries.contains_key(id))
    }

    /// The entry with this id, even if the log has truncated or purged it. Reads from the device.
    pub fn link(&self, id: LogId) -> Result<Option<Link>, LogError> {
        let Some(kept) = self.entries.get(&id) else { return Ok(None) };
        let entry = match &kept.place {
            Place::Memory(payload) => LogEntry { log_id: id, payload: payload.clone() },
            Place::Segment(location) => {
                read_one(&mut Content::new(Arc::clone(&self.files[&location.segment])), *location)?
            }
        };
        Ok(Some(Link { previous: kept.previous, entry }))
    }

    /// The ids of all entries that can be read, each with the one before it.
    pub fn ids(&self) -> impl Iterator<Item = (LogId, Option<LogId>)> {
        self.entries.iter().map(|(id, kept)| (*id, kept.previous))
    }

    /// The indexes of the log's entries that cannot be read.
    #[must_use]
    pub fn unreadable(&self) -> Vec<Index> {
        let present = BTreeSet::from_iter(self.entries.keys().map(|id| id.index));
        let (first, hole) = (index_of(self.state.purged) + 1, self.hole());
        let older = (first..index_of(hole)).map(Index).filter(|index| !present.contains(index));
        older.chain(hole.map(|hole| hole.index)).collect()
    }

    /// Offers damaged blocks of a state the values that these entries put. Reads from the device.
    pub fn offer_puts(&self, view: &View, holes: &mut [Hole]) -> Result<(), LogError> {
        for id in self.entries.keys().rev() {
            if holes.iter().all(Hole::is_filled) {
                break;
            }
            match self.link(*id) {
                Ok(link) => {
                    link.into_iter().for_each(|it| view.offer_puts(it.entry.payload, holes))
                }
                // A log that runs meanwhile has overwritten it.
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Takes an entry of another log. It counts only if the chain names its id.
    pub fn fill(&mut self, Link { previous, entry }: Link) {
        self.keep(entry.log_id, previous, entry.payload.len(), Place::Memory(entry.payload));
    }

    /// Gives up all entries up to this one, because a state has their effect.
    pub fn purge(&mut self, upto: LogId) {
        if upto.index.0 > index_of(self.state.purged) {
            self.state.purged = Some(upto);
        }
    }

    fn keep(&mut self, id: LogId, previous: Option<LogId>, bytes: usize, place: Place) {
        // So the chain always ends.
        if previous.is_none_or(|previous| previous.index < id.index) {
            self.entries.entry(id).or_insert(Kept { previous, bytes, place });
        }
    }

    /// The ids of the log from its end backwards, up to its beginning or to the first one whose entry is missing.
    fn chain(&self) -> impl Iterator<Item = LogId> {
        let ids = std::iter::successors(self.state.last, |id| self.entries.get(id)?.previous);
        ids.take_while(|id| id.index.0 > index_of(self.state.purged))
    }
}
