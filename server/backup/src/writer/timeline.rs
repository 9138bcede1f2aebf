//! Remembers when this member applied its entries, because the log has no times; pure.
//!
//! Every member keeps one, so that a new leader can date the entries that its predecessor did not store.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use kvd_core::ids::{Index, Term};

use crate::plan::StateId;

/// Notes that are kept: more than a minute at full precision, and an hour of those that were thinned out.
const NOTES_MAX: usize = 12_000;

/// Distance between notes that were thinned out.
const THINNED: Duration = Duration::from_secs(1);

/// The time of day, and the time since the member's start.
pub(super) type Now = (SystemTime, Duration);

/// A state that this member had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Note {
    pub(super) at: StateId,
    /// When the member first had it, by the time of day.
    pub(super) seen: SystemTime,
    /// The same, as the time since the member's start.
    uptime: Duration,
    /// The state has every write that was acknowledged before this time.
    pub(super) confirmed: Option<Now>,
}

/// The notes, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Timeline(VecDeque<Note>);

impl Timeline {
    /// Notes the member's present state, and returns the note.
    pub(super) fn note(
        &mut self,
        at: StateId,
        (seen, uptime): Now,
        confirmed: Option<Now>,
    ) -> Note {
        let last = self.0.back().copied();
        let confirmed = confirmed.or(last.and_then(|last| last.confirmed));
        let note = match self.0.pop_back_if(|last| last.at.index == at.index) {
            Some(last) => Note { confirmed, ..last },
            None => Note { at, seen, uptime, confirmed },
        };
        self.0.push_back(note);
        if self.0.len() > NOTES_MAX {
            self.thin_out();
        }
        note
    }

    /// Without a note, the dates of its entries are less precise, but still true.
    fn thin_out(&mut self) {
        let recent = self.0.split_off(NOTES_MAX * 2 / 3);
        let mut kept: VecDeque<Note> = VecDeque::new();
        for (note, next) in self.0.iter().zip(self.0.iter().skip(1).chain(&recent)) {
            if kept.back().is_none_or(|last| next.uptime > last.uptime + THINNED) {
                kept.push_back(*note);
            }
        }
        kept.drain(..kept.len().saturating_sub(NOTES_MAX / 2));
        kept.extend(recent);
        self.0 = kept;
    }

    /// The first note that has this entry, and a time before which the entry was not acknowledged.
    pub(super) fn of(&self, entry: Index) -> Option<(Note, Option<SystemTime>)> {
        let at = self.0.partition_point(|note| note.at.index < entry);
        let before = at.checked_sub(1).and_then(|before| self.0.get(before)?.confirmed);
        Some((*self.0.get(at)?, before.map(|(time, _)| time)))
    }

    /// The last note from this term or an earlier one.
    pub(super) fn until(&self, term: Term) -> Option<Note> {
        self.0.iter().rfind(|note| note.at.term <= term).copied()
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::Revision;

    use super::*;
    use crate::plan::PRECISION;

    #[test]
    fn an_hour_of_constant_writes_keeps_its_dates_within_the_precision() {
        let mut timeline = Timeline::default();
        let time = |index| SystemTime::UNIX_EPOCH + Duration::from_millis(20 * index);
        let count = 3600 * 50;
        for index in 1..=count {
            let at = StateId { index: Index(index), term: Term(1), revision: Revision(1), hash: 0 };
            let now = (time(index), Duration::from_millis(20 * index));
            timeline.note(at, now, (index % 50 == 1).then_some(now));
        }
        assert!(timeline.0.len() <= NOTES_MAX);
        for index in 2..=count {
            let (note, after) = timeline.of(Index(index)).unwrap();
            assert!((after.unwrap()..=note.seen).contains(&time(index)), "{index}");
            assert!(note.seen <= after.unwrap() + PRECISION, "{index}");
        }
        assert_eq!(timeline.of(Index(count - 100)).unwrap().0.seen, time(count - 100));
    }
}
