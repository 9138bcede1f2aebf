//! The exchange of reports with one other member, and what its history shows about that member; pure.

use std::time::Duration;

use kvd_proto::peer::Report;
use tokio::time::Instant;

use crate::timing::Timing;

/// A member is accused only after so many of its calls. Each takes a round trip between the two processes, so on
/// starved machines the limit grows by itself.
const CALLS_WITHOUT_RESPONSE: u32 = 3;

/// Counts how often probes were wanted at once. A probe of a round began after that wish.
pub(crate) type Round = u64;

/// The last report of a member, and when calls last succeeded in each direction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contact {
    /// Its last report, in a call or in a response, and when it came.
    pub(crate) report: Option<(Report, Instant)>,
    /// Its response to the last probe, unless that has failed.
    pub(crate) response: Option<Report>,
    /// The round in which the last probe began that had a response, or failed on a new connection.
    pub(crate) probed: Option<Round>,
    /// Why calls to it fail, if they do.
    pub(crate) failure: Option<Failure>,
    /// The last two round trips on the present connection, the newer one first.
    round_trips: [Option<Duration>; 2],
    /// When its last call arrived.
    called_at: Option<Instant>,
    /// Its last response, or the end of its last silence if that came later; and its calls since then.
    unanswered: Option<(Instant, u32)>,
}

/// Calls to a member fail.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The last error, in words for the operator.
    pub(crate) cause: String,
    /// When the last call began, if its host refused that connection.
    refused_at: Option<Instant>,
    since: Instant,
}

impl Contact {
    /// Notes that the member has responded to a call, after this round trip.
    pub(super) fn note_response(&mut self, report: Report, round: Round, took: Duration) {
        let now = Instant::now();
        (self.response, self.probed, self.failure) = (Some(report.clone()), Some(round), None);
        (self.report, self.unanswered) = (Some((report, now)), Some((now, 0)));
        self.round_trips = [Some(took), self.round_trips[0]];
    }

    /// Notes a new connection. It may take another route, so earlier round trips no longer count.
    pub(super) fn note_connection(&mut self) {
        self.round_trips = [None; 2];
    }

    /// Notes that a call on a new connection has failed.
    pub(super) fn note_failure(
        &mut self,
        cause: String,
        refused_at: Option<Instant>,
        round: Round,
    ) {
        let since = self.failure.as_ref().map_or_else(Instant::now, |failure| failure.since);
        (self.response, self.probed) = (None, Some(round));
        self.failure = Some(Failure { cause, refused_at, since });
    }

    /// Notes a call of the member. After a restart, a pause or a partition, calls to it get time to succeed again.
    pub(super) fn note_call(&mut self, report: Report, now: Instant, timing: Timing) {
        let goes_on = self.called_at.replace(now).is_some_and(|at| now - at < timing.one_way());
        let unanswered = self.unanswered.filter(|_| goes_on);
        self.unanswered = Some(unanswered.map_or((now, 0), |it| (it.0, it.1.saturating_add(1))));
        self.report = Some((report, now));
    }

    /// The distance of the member. One slow response is a pause of either process, and does not count.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.into_iter().flatten().min()
    }

    /// Whether two responses have shown that the member is too far away.
    pub(crate) fn is_too_far(&self, timing: Timing) -> bool {
        self.round_trips[1].is_some() && timing.is_too_far()
    }

    /// Whether the member has kept calling without responding. A dead or overloaded member does neither.
    pub(crate) fn cannot_be_called(&self, timing: Timing) -> bool {
        self.unanswered.zip(self.called_at).is_some_and(|((since, calls), at)| {
            calls >= CALLS_WITHOUT_RESPONSE && at >= since + timing.one_way()
        })
    }

    /// Whether the member's process has ended: its host refuses connections, and it makes no calls, which it would
    /// behind a firewall. A member that is cut off, or only slow, causes no refusal.
    pub(crate) fn is_gone(&self, timing: Timing) -> bool {
        self.failure.as_ref().is_some_and(|failure| {
            let calls = |at: Instant| at > failure.since && at.elapsed() < timing.response();
            failure.refused_at.is_some() && !self.called_at.is_some_and(calls)
        })
    }

    /// Whether the process that ran at this time has ended. An earlier refusal may be from before its start.
    pub(crate) fn is_gone_after(&self, ran_at: Instant, timing: Timing) -> bool {
        self.is_gone(timing)
            && self.failure.as_ref().is_some_and(|it| it.refused_at >= Some(ran_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each interval: a call and a response, only a call, silence, or a refused connection.
    async fn after(history: &str, timing: Timing) -> Contact {
        let mut contact = Contact::default();
        for interval in history.chars() {
            tokio::time::advance(timing.tick()).await;
            let now = Instant::now();
            match interval {
                'b' | 'c' => contact.note_call(Report::default(), now, timing),
                'r' => contact.note_failure(String::new(), Some(now), 0),
                _ => {}
            }
            if interval == 'b' {
                contact.note_response(Report::default(), 0, Duration::ZERO);
            }
        }
        contact
    }

    /// Its request for a vote can arrive before its first report.
    #[tokio::test(start_paused = true)]
    async fn a_refusal_says_nothing_about_a_process_that_started_later() {
        let timing = Timing::new(100, 1000);
        let (mut contact, heard_at) = (after("r.", timing).await, Instant::now());
        assert!(!contact.is_gone_after(heard_at, timing));
        contact.note_failure(String::new(), Some(heard_at), 0);
        assert!(contact.is_gone_after(heard_at, timing));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_member_that_keeps_calling_is_accused_and_only_a_silent_one_is_gone() {
        for (history, round_trip_ms, is_accused, is_gone) in [
            ("bbbb", 0, false, false),
            ("bcc", 0, false, false),
            ("bccc", 0, true, false),
            ("bcccb", 0, false, false),
            ("bc.c", 0, false, false),
            ("bc.cc", 0, true, false),
            ("b........", 0, false, false),
            ("b........ccc", 0, false, false),
            ("b........cccc", 0, true, false),
            ("bcccccccccccc", 600, false, false),
            ("br", 0, false, true),
            ("brc", 0, false, false),
            ("brc..", 0, false, true),
            ("brb", 0, false, false),
        ] {
            let timing = Timing::new(100, 1000).at(Duration::from_millis(round_trip_ms));
            let contact = after(history, timing).await;
            let found = (contact.cannot_be_called(timing), contact.is_gone(timing));
            assert_eq!(found, (is_accused, is_gone), "{history}");
        }
    }
}
