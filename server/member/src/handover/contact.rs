//! The exchange of reports with one other member, and what its history shows about calls to that member; pure.

use std::time::Duration;

use tokio::time::Instant;

use super::choice::Fitness;
use crate::raft::Leadership;

/// A member is accused only after so many of its calls. Each takes a round trip between the two processes, so on
/// starved machines the limit grows by itself.
const CALLS_WITHOUT_RESPONSE: u32 = 3;

/// The last report of a member, and when calls last succeeded in each direction.
#[derive(Clone, Debug)]
pub(super) struct Contact {
    pub(super) fitness: Fitness,
    /// The leader that the member knew, be it itself.
    pub(super) leadership: Option<Leadership>,
    /// When its last report came, in a call or in a response.
    pub(super) heard_at: Instant,
    /// When its last call arrived.
    called_at: Option<Instant>,
    /// Its last response, or the end of its last silence if that came later.
    unanswered_since: Instant,
    /// Its calls since then.
    calls: u32,
}

impl Contact {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            fitness: Fitness::default(),
            leadership: None,
            heard_at: now,
            called_at: None,
            unanswered_since: now,
            calls: 0,
        }
    }

    /// Notes that the member has responded to a call.
    pub(super) fn note_response(&mut self, now: Instant) {
        (self.heard_at, self.unanswered_since, self.calls) = (now, now, 0);
    }

    /// Notes a call of the member. After a restart, a pause or a partition, calls to it get time to succeed again.
    pub(super) fn note_call(&mut self, now: Instant, election: Duration) {
        self.calls = self.calls.saturating_add(1);
        if self.called_at.replace(now).is_none_or(|before| now - before >= limit(election)) {
            (self.unanswered_since, self.calls) = (now, 0);
        }
        self.heard_at = now;
    }

    /// Whether the last report is recent enough to decide by.
    pub(super) fn is_present(&self, now: Instant, election: Duration) -> bool {
        now - self.heard_at <= election
    }

    /// Whether the member has kept calling without responding. A dead or overloaded member does neither.
    pub(super) fn cannot_be_called(&self, election: Duration) -> bool {
        self.calls >= CALLS_WITHOUT_RESPONSE
            && self.called_at.is_some_and(|at| at >= self.unanswered_since + limit(election))
    }
}

/// The pause between two calls to each member.
pub(crate) fn report_interval(election: Duration) -> Duration {
    election / 4
}

/// One call may be missing, but not two.
fn limit(election: Duration) -> Duration {
    report_interval(election) * 5 / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_keeps_calling_is_accused() {
        // One letter for each interval: a call and a response, only a call, or silence.
        for (history, is_accused) in [
            ("bbbb", false),
            ("bcc", false),
            ("bccc", true),
            ("bcccb", false),
            ("bc.c", false),
            ("bc.cc", true),
            ("b........", false),
            ("b........ccc", false),
            ("b........cccc", true),
        ] {
            let (election, mut now) = (Duration::from_secs(1), Instant::now());
            let mut contact = Contact::new(now);
            for interval in history.chars() {
                now += report_interval(election);
                if interval != '.' {
                    contact.note_call(now, election);
                }
                if interval == 'b' {
                    contact.note_response(now);
                }
            }
            assert_eq!(contact.cannot_be_called(election), is_accused, "{history}");
        }
    }
}
