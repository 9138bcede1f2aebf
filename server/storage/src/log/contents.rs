//! The log's contents as kept in memory, for a running log and for one that is being replayed.
//!
//! For each entry, sixteen bytes say where it is on disk; the newest entries are also kept whole. An unwritten entry is
//! always among those. Files and threads are handled elsewhere.

use std::collections::VecDeque;

use kvd_core::ids::{Index, LogId};

use super::{LogEntry, LogState, Vote};

/// Where an entry is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryLocation {
    /// Sequence number of the segment; 0 while the entry is not written.
    pub(super) segment: u64,
    /// Offset of the record's first byte in that file.
    pub(super) offset: u64,
}

impl EntryLocation {
    const UNWRITTEN: Self = Self { segment: 0, offset: 0 };
}

const _: () =
    assert!(size_of::<EntryLocation>() == 16, "the index in memory has 16 bytes an entry");

/// The most written entries in memory, however small they are. A follower that lags more gets them from the disk.
const TAIL_ENTRIES_MAX: usize = 8_000;

/// An entry that is kept in memory.
struct Recent {
    entry: LogEntry,
    /// Distinguishes successive entries with the same index.
    serial: u64,
}

/// The contents of the log.
pub(super) struct Contents {
    /// The last purged entry; all entries up to it are gone.
    purged: Option<LogId>,
    /// The newest entry; the purged one if there is none.
    last: Option<LogId>,
    /// The committed position as saved; may be ahead of `last`.
    pub(super) committed: Option<LogId>,
    /// The vote.
    pub(super) vote: Option<Vote>,
    /// Index of the first location.
    first: u64,
    locations: VecDeque<EntryLocation>,
    /// The newest entries; they belong to the last locations.
    tail: VecDeque<Recent>,
    tail_bytes: usize,
    tail_bytes_max: usize,
    /// During replay: entries up to this index may have been in segments that are gone.
    unknown: u64,
    serial: u64,
}

impl Contents {
    /// A log whose first segments are gone: only the id of their last entry is known.
    pub(super) fn new(
        last: Option<LogId>,
        purged: Option<LogId>,
        committed: Option<LogId>,
        vote: Option<Vote>,
        tail_bytes_max: usize,
    ) -> Self {
        Self {
            purged,
            last,
            committed,
            vote,
            first: 0,
            locations: VecDeque::new(),
            tail: VecDeque::new(),
            tail_bytes: 0,
            tail_bytes_max,
            unknown: index_of(last),
            serial: 0,
        }
    }

    /// Ends the replay. The error is the index up to which entries are missing although they were not purged.
    pub(super) fn finish_replay(&mut self) -> Result<(), u64> {
        let unknown = std::mem::take(&mut self.unknown);
        if unknown > index_of(self.purged) {
            return Err(unknown);
        }
        if self.locations.is_empty() {
            self.last = self.purged;
        }
        Ok(())
    }

    /// The log's positions; the committed one is never beyond the last entry.
    pub(super) fn state(&self) -> LogState {
        let committed = match (self.committed, self.last) {
            (Some(committed), Some(last)) if committed.index <= last.index => Some(committed),
            (Some(_), last) => last,
            (None, _) => None,
        };
        LogState { purged: self.purged, last: self.last, committed, vote: self.vote.clone() }
    }

    /// Like `state`, but with the committed position as saved, which may be ahead of the last entry.
    pub(super) fn saved(&self) -> LogState {
        LogState { committed: self.committed, ..self.state() }
    }

    /// The newest entry; the purged one if there is none.
    pub(super) fn last(&self) -> Option<LogId> {
        self.last
    }

    /// Whether an entry with this index may come next. It must follow the last entry, but an empty log may begin
    /// anywhere.
    pub(super) fn accepts(&self, index: Index) -> bool {
        if self.locations.is_empty() {
            index.0 > self.unknown.max(index_of(self.purged))
        } else {
            Some(index) == self.last.map(|last| last.index.next())
        }
    }

    /// Appends an unwritten entry. Returns its serial number.
    pub(super) fn append(&mut self, entry: LogEntry) -> u64 {
        if self.locations.is_empty() {
            self.first = entry.log_id.index.0;
        }
        self.serial += 1;
        self.last = Some(entry.log_id);
        self.tail_bytes += cost(&entry);
        self.locations.push_back(EntryLocation::UNWRITTEN);
        self.tail.push_back(Recent { entry, serial: self.serial });
        self.serial
    }

    /// Records where an entry was written, unless it was dropped or replaced meanwhile.
    pub(super) fn written(&mut self, index: Index, serial: u64, location: EntryLocation) {
        let Some(at) = self.position(index.0) else { return };
        let Some(in_tail) = at.checked_sub(self.locations.len() - self.tail.len()) else { return };
        if self.tail[in_tail].serial == serial {
            self.locations[at] = location;
        }
    }

    /// Drops the oldest entries in memory beyond the limit, if they are on disk.
    pub(super) fn trim_tail(&mut self) {
        while self.tail_bytes > self.tail_bytes_max || self.tail.len() > TAIL_ENTRIES_MAX {
            let oldest = self.locations.len() - self.tail.len();
            if self
                .locations
                .get(oldest)
                .is_none_or(|location| *location == EntryLocation::UNWRITTEN)
            {
                break;
            }
            self.drop_oldest_of_tail();
        }
    }

    /// Drops all entries after this one.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let keep = index_of(last);
        if keep >= index_of(self.last) {
            return;
        }
        while !self.locations.is_empty() && self.first + self.locations.len() as u64 - 1 > keep {
            self.locations.pop_back();
            if let Some(recent) = self.tail.pop_back() {
                self.tail_bytes -= cost(&recent.entry);
            }
        }
        let known = !self.locations.is_empty() || keep <= self.unknown;
        self.unknown = self.unknown.min(keep);
        self.last = if known && keep > index_of(self.purged) { last } else { self.purged };
    }

    /// Drops all entries up to this one, even if it is beyond the last.
    pub(super) fn purge(&mut self, upto: LogId) {
        if upto.index.0 <= index_of(self.purged) {
            return;
        }
        while !self.locations.is_empty() && self.first <= upto.index.0 {
            if self.tail.len() == self.locations.len() {
                self.drop_oldest_of_tail();
            }
            self.locations.pop_front();
            self.first += 1;
        }
        self.purged = Some(upto);
        if upto.index.0 >= index_of(self.last) {
            self.last = Some(upto);
        }
    }

    /// The indexes of a range that exist.
    pub(super) fn clamp(&self, from: Index, to_exclusive: Index) -> std::ops::Range<u64> {
        if self.locations.is_empty() {
            return 0..0;
        }
        let end = self.first + self.locations.len() as u64;
        from.0.max(self.first)..to_exclusive.0.min(end)
    }

    /// The entry, if it is in memory.
    pub(super) fn recent(&self, index: u64) -> Option<&LogEntry> {
        let at = self.position(index)?;
        let in_tail = at.checked_sub(self.locations.len() - self.tail.len())?;
        self.tail.get(in_tail).map(|recent| &recent.entry)
    }

    /// The location of the entry, if it exists.
    pub(super) fn location(&self, index: u64) -> Option<EntryLocation> {
        self.position(index).map(|at| self.locations[at])
    }

    /// The segment of the oldest entry; 0 if that entry is not written.
    pub(super) fn first_segment(&self) -> Option<u64> {
        self.locations.front().map(|location| location.segment)
    }

    fn position(&self, index: u64) -> Option<usize> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        (at < self.locations.len()).then_some(at)
    }

    fn drop_oldest_of_tail(&mut self) {
        if let Some(recent) = self.tail.pop_front() {
            self.tail_bytes -= cost(&recent.entry);
        }
    }
}

/// The memory that an entry counts for, in bytes.
fn cost(entry: &LogEntry) -> usize {
    entry.payload.len() + size_of::<Recent>()
}

/// The index of an id; 0 for none.
pub(super) fn index_of(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index.0)
}
