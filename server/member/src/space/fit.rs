//! Decides whether a write that adds data fits on a quorum. Does no I/O.

use kvd_storage::space::owed;

/// Whether a write fits. A later variant is a better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    /// Not before data is removed, or the volume grows.
    No,
    /// The next reports may show room.
    Soon,
    /// It does, and so do further writes of so many bytes.
    Yes(u64),
}

/// One member's room.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer {
    /// Bytes for new data, when it was measured.
    pub(super) growth_bytes: u64,
    /// Bytes of the entries that were not in its store by then.
    pub(super) later_bytes: u64,
    /// The part of those that its reserve covers. With more, its next checkpoint is due, and a measurement with it.
    pub(super) slack_bytes: u64,
    /// Whether it has garbage to free.
    pub(super) is_freeing: bool,
}

impl Offer {
    /// The offer of a member that seems to need a whole state beside its own before it can take entries. If that does not
    /// fit, another member would acknowledge the writes, and lose its reserve. The report may only be old, unless the member
    /// says that it is stuck.
    pub(super) fn after_state(self, state_bytes: u64, is_stuck: bool) -> Self {
        if state_bytes <= self.growth_bytes {
            return self;
        }
        Self { growth_bytes: 0, is_freeing: !is_stuck, ..self }
    }

    fn fit(self, bytes: u64) -> Fit {
        let Self { growth_bytes, later_bytes, slack_bytes, is_freeing } = self;
        match growth_bytes.checked_sub(owed(later_bytes.saturating_add(bytes), slack_bytes)) {
            Some(left) if growth_bytes > 0 => Fit::Yes(left / 2),
            _ if is_freeing || growth_bytes > 0 && later_bytes > slack_bytes => Fit::Soon,
            _ => Fit::No,
        }
    }
}

/// `voters` has `None` for each that is absent. The leader must append the write too, so a leader that has less room than
/// a quorum makes the write wait for its handover.
pub(super) fn of_quorum(voters: &[Option<Offer>], leader: Option<Offer>, bytes: u64) -> Fit {
    let mut fits: Vec<Fit> = voters.iter().flatten().map(|offer| offer.fit(bytes)).collect();
    fits.sort_unstable_by(|a, b| b.cmp(a));
    // Without a quorum, the write fails for that reason.
    let quorum = fits.get(voters.len() / 2).copied().unwrap_or(Fit::Yes(0));
    leader.map_or(quorum, |leader| quorum.min(leader.fit(0).max(Fit::Soon)))
}

#[cfg(test)]
mod tests {
    use super::Fit::{No, Soon, Yes};
    use super::*;

    fn offer(growth_bytes: u64) -> Option<Offer> {
        Some(Offer { growth_bytes, later_bytes: 0, slack_bytes: 10, is_freeing: false })
    }

    #[test]
    fn a_quorum_decides() {
        let (roomy, full) = (offer(1000), offer(0));
        for (voters, leader, expected) in [
            (&[roomy][..], roomy, Yes(500)),
            (&[full], full, No),
            (&[roomy, offer(100), full], roomy, Yes(50)),
            (&[roomy, full, full], roomy, No),
            (&[roomy, full, None], roomy, No),
            (&[roomy, roomy, None], roomy, Yes(500)),
            (&[roomy, roomy, full], full, Soon),
            (&[roomy, None, None], None, Yes(0)),
        ] {
            assert_eq!(of_quorum(voters, leader, 1), expected, "{voters:?} under {leader:?}");
        }
    }

    #[test]
    fn room_counts_only_if_the_member_can_catch_up() {
        let fit = |state_bytes, is_stuck| {
            offer(100).map(|it| it.after_state(state_bytes, is_stuck).fit(1))
        };
        assert_eq!(
            [fit(100, true), fit(101, false), fit(101, true)],
            [Yes(50), Soon, No].map(Some)
        );
    }

    #[test]
    fn a_write_waits_only_for_room_that_may_come() {
        let fit = |growth_bytes, later_bytes, is_freeing, bytes| {
            Offer { growth_bytes, later_bytes, slack_bytes: 10, is_freeing }.fit(bytes)
        };
        assert_eq!(fit(100, 40, false, 20), Yes(0));
        assert_eq!(fit(100, 41, false, 20), Soon, "the measurement is out of date");
        assert_eq!(fit(100, 10, false, 51), No, "it is too large");
        assert_eq!([fit(0, 99, false, 1), fit(0, 0, true, 1)], [No, Soon]);
    }
}
