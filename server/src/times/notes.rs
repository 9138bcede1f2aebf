//! The store's revisions at past times, as a member noted them.

/// Bytes of a note in the file.
pub(super) const NOTE_BYTES: usize = 16;

/// Notes that are kept: a day and a half of uninterrupted writes. Beyond that, every other note of the older half goes,
/// so that old times are known less exactly.
const KEPT: usize = 1 << 17;

/// The store's revision at the end of a second in which it changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Note {
    /// Seconds since 1970.
    time: u64,
    revision: i64,
    /// The member did not run before this second, and the store changed meanwhile.
    ends_gap: bool,
}

/// All notes, with rising times and revisions.
#[derive(Debug, Default)]
pub(super) struct Notes(Vec<Note>);

/// How the file must follow a new note.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The revision is the same as before.
    Nothing,
    /// These bytes follow the others.
    Append([u8; NOTE_BYTES]),
    /// Earlier notes have changed, too.
    Replace,
}

impl Notes {
    /// Reads the file's content, up to the first note that cannot follow the one before it: a power cut may have
    /// damaged the end.
    pub(super) fn read(bytes: &[u8]) -> Self {
        let mut notes: Vec<Note> = Vec::new();
        for bytes in bytes.as_chunks::<NOTE_BYTES>().0 {
            let note = Note::read(bytes);
            let last = notes.last().map_or((0, 0), |last| (last.time, last.revision));
            if note.time <= last.0 || note.revision <= last.1 || notes.len() == KEPT {
                break;
            }
            notes.push(note);
        }
        Self(notes)
    }

    /// The file's content.
    pub(super) fn bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|note| note.bytes()).collect()
    }

    /// Notes the revision at this time. `was_away` says that the member did not run until just before.
    pub(super) fn add(&mut self, time: u64, revision: i64, was_away: bool) -> Change {
        let count = self.0.len();
        // A clock that was set back or a store that was restored makes earlier notes wrong.
        while self.0.pop_if(|last| last.time >= time || last.revision > revision).is_some() {}
        let is_new = self.0.last().is_none_or(|last| last.revision < revision);
        let mut replaces = self.0.len() < count;
        if is_new && self.0.len() == KEPT {
            self.thin_out();
            replaces = true;
        }
        let note = Note { time, revision, ends_gap: was_away && !self.0.is_empty() };
        if is_new {
            self.0.push(note);
        }
        match (replaces, is_new) {
            (true, _) => Change::Replace,
            (false, true) => Change::Append(note.bytes()),
            (false, false) => Change::Nothing,
        }
    }

    /// The newest revision at this time; `None` if the member noted none so early, or did not run then.
    pub(super) fn at(&self, time: u64) -> Option<i64> {
        let next = self.0.partition_point(|note| note.time <= time);
        let is_gap = self.0.get(next).is_some_and(|next| next.ends_gap);
        let note = next.checked_sub(1).and_then(|last| self.0.get(last))?;
        (!is_gap || note.time == time).then_some(note.revision)
    }

    /// The time by which a revision was made; `None` unless the member ran then, and has noted it.
    pub(super) fn of(&self, revision: i64) -> Option<u64> {
        let at = self.0.partition_point(|note| note.revision < revision);
        self.0.get(at).filter(|note| at > 0 && !note.ends_gap).map(|note| note.time)
    }

    /// The first time with a note.
    pub(super) fn first(&self) -> Option<u64> {
        self.0.first().map(|note| note.time)
    }

    fn thin_out(&mut self) {
        let mut place = 0;
        self.0.retain(|note| {
            place += 1;
            note.ends_gap || place % 2 == 1 || place > KEPT / 2
        });
    }
}

impl Note {
    /// The time, then the revision, which is negative if the note ends a gap.
    fn bytes(self) -> [u8; NOTE_BYTES] {
        let revision = if self.ends_gap { -self.revision } else { self.revision };
        let mut bytes = [0; NOTE_BYTES];
        let (time, after) = bytes.split_at_mut(NOTE_BYTES / 2);
        time.copy_from_slice(&self.time.to_le_bytes());
        after.copy_from_slice(&revision.to_le_bytes());
        bytes
    }

    fn read(bytes: &[u8; NOTE_BYTES]) -> Self {
        let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]));
        let revision = number(NOTE_BYTES / 2).cast_signed();
        Self { time: number(0), revision: revision.saturating_abs(), ends_gap: revision < 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_has_a_time_if_the_member_ran() {
        let mut notes = Notes::default();
        for (time, revision, was_away) in
            [(10, 2, true), (11, 5, false), (20, 7, true), (21, 8, false)]
        {
            notes.add(time, revision, was_away);
        }
        assert_eq!(
            [2, 3, 5, 6, 8, 9].map(|it| notes.of(it)),
            [None, Some(11), Some(11), None, Some(21), None]
        );
    }

    #[test]
    fn a_time_has_the_revision_that_was_newest_then() {
        let mut notes = Notes::default();
        assert_eq!(notes.at(9), None);
        assert!(matches!(notes.add(10, 4, true), Change::Append(_)));
        assert_eq!(notes.add(11, 4, false), Change::Nothing);
        assert!(matches!(notes.add(15, 7, false), Change::Append(_)));
        assert_eq!(
            [9, 10, 14, 15, 99].map(|time| notes.at(time)),
            [None, Some(4), Some(4), Some(7), Some(7)]
        );
        assert_eq!(notes.first(), Some(10));
    }

    #[test]
    fn what_happened_without_the_member_is_unknown() {
        let mut notes = Notes::default();
        notes.add(10, 4, true);
        assert_eq!(notes.add(20, 4, true), Change::Nothing, "nothing happened");
        notes.add(30, 9, true);
        let read = Notes::read(&notes.bytes());
        for notes in [notes, read] {
            assert_eq!([10, 11, 29, 30].map(|time| notes.at(time)), [Some(4), None, None, Some(9)]);
        }
    }

    #[test]
    fn wrong_notes_are_replaced() {
        let mut notes = Notes::default();
        for time in 1..=9 {
            notes.add(10 * time, time.cast_signed(), false);
        }
        assert_eq!(notes.add(55, 9, false), Change::Replace, "the clock was set back");
        assert_eq!((notes.at(54), notes.at(55)), (Some(5), Some(9)));
        assert_eq!(notes.add(60, 3, false), Change::Replace, "the store was restored");
        assert_eq!((notes.at(59), notes.at(60)), (Some(3), Some(3)));
    }

    #[test]
    fn a_damaged_end_is_left_out() {
        let mut notes = Notes::default();
        notes.add(10, 4, false);
        notes.add(20, 5, false);
        let bytes = notes.bytes();
        assert_eq!(Notes::read(&bytes[..31]).0, notes.0[..1]);
        assert_eq!(Notes::read(&[&bytes[..], &[0; 20]].concat()).0, notes.0);
        let mut noise = Notes::read(&[0xff; 64]);
        noise.add(30, 6, true);
        assert_eq!((noise.first(), noise.at(99)), (Some(30), Some(6)), "it names times to come");
    }

    #[test]
    fn old_times_become_less_exact() {
        let mut notes = Notes::default();
        let count = KEPT as u64;
        for time in 1..=count {
            notes.add(time, time.cast_signed(), false);
        }
        assert_eq!(notes.add(count + 1, i64::MAX, false), Change::Replace);
        assert_eq!(notes.0.len(), KEPT - KEPT / 4 + 1);
        assert_eq!((notes.at(1), notes.at(2), notes.at(3)), (Some(1), Some(1), Some(3)));
        assert_eq!(notes.at(count), Some(count.cast_signed()));
    }
}
