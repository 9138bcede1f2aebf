//! Reads entries from memory if they are recent, otherwise from their segment. Each entry is checked by its own crc.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::ids::{Index, LogId};
use kvd_core::mutants::{Mutant, active};

use super::contents::EntryLocation;
use super::record::{ENTRY_HEAD, RECORD_HEADER, read_entry, read_header};
use super::segment::Content;
use super::{Link, LogEntry, LogError, LogMemory, RaftLog};
use crate::fs::DiskFile;

/// Number of entries to look up while the lock is held once.
const PLACES_MAX: usize = 1024;

/// Entries on disk, to read without the lock.
struct Cold {
    first: u64,
    locations: Vec<(EntryLocation, Arc<dyn DiskFile>)>,
}

impl RaftLog {
    /// Returns the entries of a range: at most `bytes_max` bytes of payload, but at least one entry if any exists. May
    /// read from the device.
    pub fn read(
        &self,
        from: Index,
        to_exclusive: Index,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, LogError> {
        let mut batch = Batch { entries: Vec::new(), bytes: 0, bytes_max };
        let mut next = from;
        while let Some(cold) = self.find(next, to_exclusive, &mut batch) {
            match read_cold(&cold, &mut batch) {
                Ok(Some(after)) => next = Index(after),
                Ok(None) => break,
                // The segment was recycled after the lock was released.
                Err(_) if self.is_purged(cold.first) => {
                    if !batch.entries.is_empty() {
                        break;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(batch.entries)
    }

    /// Like [`Self::read`], but never reads from the device: returns `None` if an entry of the range is not in memory.
    #[must_use]
    pub fn read_tail(
        &self,
        from: Index,
        to_exclusive: Index,
        bytes_max: usize,
    ) -> Option<Vec<LogEntry>> {
        let memory = self.shared.memory();
        let mut batch = Batch { entries: Vec::new(), bytes: 0, bytes_max };
        for index in memory.contents.clamp(from, to_exclusive) {
            if !batch.take(memory.contents.recent(index)?.clone()) {
                break;
            }
        }
        Some(batch.entries)
    }

    /// The entry with exactly this id, if the log has it. May read from the device.
    pub fn link(&self, id: LogId) -> Result<Option<Link>, LogError> {
        let before = Index(id.index.0.saturating_sub(1));
        let mut entries = self.read(before, id.index.next(), usize::MAX)?;
        let is_it = |entry: &LogEntry| entry.log_id == id || active(Mutant::WrongEntryTaken);
        let Some(entry) = entries.pop().filter(is_it) else { return Ok(None) };
        let entry = LogEntry { log_id: id, ..entry };
        let previous = entries.pop().map(|previous| previous.log_id).or(self.state().purged);
        // The entry itself may have been purged meanwhile.
        let follows = previous.is_none_or(|previous| previous.index == before);
        Ok(follows.then_some(Link { previous, entry }))
    }

    /// For tests only: returns the id of the entry at an index, if it is in memory.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn log_id_at(&self, index: Index) -> Option<LogId> {
        self.shared.memory().contents.recent(index.0).map(|entry| entry.log_id)
    }

    /// Takes the next entries if they are in memory. Otherwise, returns their locations on disk.
    fn find(&self, from: Index, to_exclusive: Index, batch: &mut Batch) -> Option<Cold> {
        let memory = self.shared.memory();
        let range = memory.contents.clamp(from, to_exclusive);
        if !batch.entries.is_empty() && range.start != from.0 {
            // Entries were purged meanwhile, so the following ones would leave a gap.
            return None;
        }
        for index in range.clone() {
            match memory.contents.recent(index) {
                Some(entry) if batch.take(entry.clone()) => {}
                Some(_) => return None,
                None => return cold(&memory, range),
            }
        }
        None
    }

    fn is_purged(&self, index: u64) -> bool {
        super::contents::index_of(self.shared.memory().contents.state().purged) >= index
    }
}

/// The locations of the entries at the start of the range that are on disk.
fn cold(memory: &LogMemory, range: Range<u64>) -> Option<Cold> {
    let mut cold = Cold { first: range.start, locations: Vec::new() };
    for index in range.take(PLACES_MAX) {
        let Some(location) = memory.contents.location(index) else { break };
        let Some(segment) = memory.segments.get(&location.segment) else { break };
        cold.locations.push((location, Arc::clone(&segment.file)));
    }
    (!cold.locations.is_empty()).then_some(cold)
}

/// Reads entries. Returns `None` if the batch is full, otherwise the index after the last entry read.
fn read_cold(cold: &Cold, batch: &mut Batch) -> Result<Option<u64>, LogError> {
    let mut index = cold.first;
    for of_segment in cold.locations.chunk_by(|one, other| one.0.segment == other.0.segment) {
        let Some((_, file)) = of_segment.first() else { continue };
        let mut content = Content::new(Arc::clone(file));
        for (location, _) in of_segment {
            let entry = read_one(&mut content, *location)?;
            if entry.log_id.index.0 != index {
                return Err(damaged(*location, "another entry lies where this one was written"));
            }
            if !batch.take(entry) {
                return Ok(None);
            }
            index += 1;
        }
    }
    Ok(Some(index))
}

pub(super) fn read_one(
    content: &mut Content,
    location: EntryLocation,
) -> Result<LogEntry, LogError> {
    let io = |source: io::Error| LogError::Io {
        operation: "read entry of segment",
        path: format!("{:016x}.seg", location.segment).into(),
        source,
    };
    content.seek(location.offset);
    let header = content.take(RECORD_HEADER).map_err(io)?;
    let length = match read_header(&header) {
        Ok(Some((_, length)))
            if (ENTRY_HEAD..=ENTRY_HEAD + super::ENTRY_BYTES_MAX).contains(&length) =>
        {
            length
        }
        _ => return Err(damaged(location, "no entry lies where one was written")),
    };
    let body = Bytes::from(content.take(length).map_err(io)?);
    read_entry(&body).ok_or_else(|| damaged(location, "an entry has changed"))
}

fn damaged(location: EntryLocation, what: &'static str) -> LogError {
    LogError::Damaged { segment: location.segment, offset: location.offset, what }
}

/// The entries read so far.
struct Batch {
    entries: Vec<LogEntry>,
    bytes: usize,
    bytes_max: usize,
}

impl Batch {
    /// Whether the entry may be added; the first one always fits.
    fn fits(&self, entry: &LogEntry) -> bool {
        self.entries.is_empty() || self.bytes.saturating_add(entry.payload.len()) <= self.bytes_max
    }

    /// Adds the entry if it fits. Returns whether it did.
    fn take(&mut self, entry: LogEntry) -> bool {
        let fits = self.fits(&entry);
        if fits {
            self.bytes = self.bytes.saturating_add(entry.payload.len());
            self.entries.push(entry);
        }
        fits
    }
}
