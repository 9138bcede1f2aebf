//! The one rule for deleting a state: only if it is superseded, or was never whole. Does no I/O.
//!
//! Until the member runs, only unfinished states and those known to be wrong or superseded may be deleted. So a start
//! that fails destroys no state.

/// A directory of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) number: u64,
    pub(super) kind: Kind,
}

/// What is known of a state without opening it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It has no checkpoint.
    Unfinished,
    /// It has one.
    Whole,
    /// It was set aside without proof that it is wrong, so it may be the last copy.
    Unopened,
    /// It was set aside, and is wrong or superseded. It is only kept for examination.
    Rejected,
}

/// What this process knows of its directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Knowledge {
    /// The state that CURRENT names. That proves nothing: it may be an empty one, in the place of a state that was lost.
    pub(super) live: Option<u64>,
    /// This process has created the states from this number on, as copies of states that exist elsewhere.
    pub(super) own_from: u64,
    /// Whether the member runs, so that its live state and its log have everything.
    pub(super) is_running: bool,
}

impl Knowledge {
    /// Whether a state may be deleted. The newest one that was set aside tells most, so it stays until the member
    /// needs its room.
    pub(super) fn may_delete(self, state: Found, all: &[Found]) -> bool {
        match state.kind {
            Kind::Rejected => newest_aside(all) > Some(state.number),
            Kind::Unopened => false,
            _ if self.live == Some(state.number) => false,
            _ if self.is_running || state.number >= self.own_from => true,
            // An older one may only have lost the file that shows its checkpoint.
            Kind::Unfinished => self.live.is_some_and(|live| state.number > live),
            Kind::Whole => false,
        }
    }

    /// The state that was live, if CURRENT is lost or names one that has been replaced since.
    pub(super) fn orphan(self, all: &[Found]) -> Option<u64> {
        let is_there = all.iter().any(|it| Some(it.number) == self.live && !it.is_aside());
        let newest = all.iter().filter(|it| it.kind == Kind::Whole).map(|it| it.number).max();
        newest.filter(|_| !is_there && newest > self.live.max(newest_aside(all)))
    }
}

impl Found {
    fn is_aside(self) -> bool {
        matches!(self.kind, Kind::Unopened | Kind::Rejected)
    }
}

fn newest_aside(all: &[Found]) -> Option<u64> {
    all.iter().filter(|it| it.is_aside()).map(|it| it.number).max()
}

#[cfg(test)]
mod tests {
    use super::Kind::{Rejected, Unfinished, Unopened, Whole};
    use super::*;

    fn numbered(kinds: &[Kind]) -> Vec<Found> {
        (1..).zip(kinds).map(|(number, &kind)| Found { number, kind }).collect()
    }

    #[test]
    fn a_start_deletes_nothing_that_may_be_the_last_copy() {
        let all = numbered(&[
            Rejected, Unopened, Unopened, Whole, Unfinished, Unfinished, Whole, Unfinished, Whole,
        ]);
        let deleted = |live, is_running| -> Vec<u64> {
            let known = Knowledge { live, own_from: 9, is_running };
            all.iter().filter(|it| known.may_delete(**it, &all)).map(|it| it.number).collect()
        };
        assert_eq!(deleted(None, false), [1, 9]);
        assert_eq!(deleted(Some(6), false), [1, 8, 9]);
        assert_eq!(deleted(Some(9), true), [1, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn the_newest_whole_state_was_the_live_one() {
        let orphan =
            |live, kinds| Knowledge { live, ..Knowledge::default() }.orphan(&numbered(kinds));
        assert_eq!(orphan(None, &[Whole, Whole, Unfinished]), Some(2));
        assert_eq!(orphan(Some(1), &[Rejected, Whole]), Some(2));
        assert_eq!(orphan(Some(1), &[Whole, Whole]), None, "it was received, but not installed");
        assert_eq!([orphan(Some(2), &[Whole]), orphan(None, &[Whole, Rejected])], [None, None]);
    }
}
