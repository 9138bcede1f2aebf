//! Which leader this member heard from last, and when. openraft itself keeps naming a leader that has died.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvd_core::ids::{MemberId, Term};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leadership {
    pub(crate) term: Term,
    pub(crate) leader: MemberId,
}

/// The last append or heartbeat of a leader.
#[derive(Clone, Copy)]
struct Last {
    leadership: Leadership,
    at: Instant,
    /// The leader has closed a stream since.
    hung_up: bool,
}

/// The leader that this member heard last.
#[derive(Clone)]
pub(crate) struct LastLeader {
    last: Arc<Mutex<Option<Last>>>,
    hung_up: Arc<Notify>,
    /// When this member last knew a leader, which may be itself; at first, when it started.
    led_at: Arc<Mutex<Instant>>,
    /// Changes when another leader is heard, so that waiting tasks look again.
    changed: watch::Sender<Option<Leadership>>,
}

impl LastLeader {
    pub(crate) fn new() -> Self {
        let (led_at, changed) = (Arc::new(Mutex::new(Instant::now())), watch::Sender::new(None));
        Self { last: Arc::default(), hung_up: Arc::default(), led_at, changed }
    }

    /// `None` if this member knows a leader now; otherwise the time since a call found that it did.
    pub(crate) fn missed_for(&self, has_leader: bool) -> Option<Duration> {
        let mut led_at = self.led_at.lock().unwrap_or_else(PoisonError::into_inner);
        if has_leader {
            *led_at = Instant::now();
        }
        (!has_leader).then(|| led_at.elapsed())
    }

    /// Notes that a leader sent something. Messages of an older leader change nothing: they may be noted after the
    /// newer leader was heard, because their answers wait for this member's disk.
    pub(crate) fn note(&self, leadership: Leadership) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|last| last.leadership > leadership) {
            return;
        }
        *last = Some(Last { leadership, at: Instant::now(), hung_up: false });
        drop(last);
        self.changed.send_if_modified(|known| {
            let another = known.is_none_or(|known| known < leadership);
            *known = (*known).max(Some(leadership));
            another
        });
    }

    /// Treats this leader, and every earlier one, as never heard.
    pub(crate) fn forget(&self, gone: Leadership) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|last| last.leadership <= gone);
    }

    /// Notes that a member closed a stream of entries or heartbeats.
    pub(crate) fn hang_up(&self, member: MemberId) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let leader = last.as_mut().filter(|last| last.leadership.leader == member);
        if let Some(leader) = leader {
            leader.hung_up = true;
            self.hung_up.notify_one();
        }
    }

    /// Returns once a leader has closed a stream since the last call.
    pub(crate) async fn hung_up(&self) {
        self.hung_up.notified().await;
    }

    /// The last leader, if it closed a stream or was silent for this time, and was not heard since.
    pub(crate) fn silent(&self, age_min: Duration) -> Option<Leadership> {
        let last = *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|last| last.hung_up || last.at.elapsed() >= age_min).map(|last| last.leadership)
    }

    /// The leader heard within this time.
    pub(crate) fn within(&self, age_max: Duration) -> Option<Leadership> {
        let last = *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|last| last.at.elapsed() <= age_max).map(|last| last.leadership)
    }

    /// Notifies when another leader is heard.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Leadership>> {
        self.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(term: u64, leader: u64) -> Leadership {
        Leadership { term: Term(term), leader: MemberId(leader) }
    }

    #[test]
    fn who_hung_up_is_silent_until_it_is_heard_again() {
        let (heard, minute) = (LastLeader::new(), Duration::from_secs(60));
        heard.note(of(5, 1));
        heard.hang_up(MemberId(2));
        assert_eq!(heard.silent(minute), None, "it was another");
        heard.hang_up(MemberId(1));
        assert_eq!(heard.silent(minute), Some(of(5, 1)));
        heard.note(of(5, 1));
        assert_eq!(heard.silent(minute), None);
        assert_eq!(heard.silent(Duration::ZERO), Some(of(5, 1)));
    }

    #[test]
    fn an_older_leader_is_not_heard_again() {
        let heard = LastLeader::new();
        let changes = heard.changes();
        heard.note(of(5, 1));
        heard.note(of(6, 2));
        heard.note(of(5, 1));
        assert_eq!(heard.within(Duration::from_secs(60)), Some(of(6, 2)));
        assert_eq!(*changes.borrow(), Some(of(6, 2)));
        heard.forget(of(5, 1));
        assert_eq!(heard.within(Duration::from_secs(60)), Some(of(6, 2)), "another is gone");
        heard.forget(of(6, 2));
        assert_eq!(heard.within(Duration::from_secs(60)), None);
        heard.note(of(6, 3));
        assert_eq!(heard.within(Duration::from_secs(60)), Some(of(6, 3)), "two of one term");
    }
}
