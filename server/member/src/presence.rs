//! When this process ran, and when it did not. A stopped process, a starved one and a migrated machine look alike.
//!
//! Time in which this process did not run says nothing about the other members, so limits between members leave it out.
//!
//! After a long pause, the other members may have gone on without this one: an operator may have taken it for lost, and
//! made a new cluster with `--force-new-cluster`. So such a member answers no client until it has asked the others.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvd_core::ids::ClusterId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::timing::STANDSTILL;

/// Pauses that are remembered. Older ones count as time in which the process ran.
const PAUSES_MAX: usize = 32;

/// No pulse is expected: the member starts or stops.
const NEVER: u64 = u64::MAX;

/// Records the pauses of this process; clones share it. A task takes the pulse, and a late pulse is a pause.
#[derive(Clone)]
pub(crate) struct Presence(Arc<Pulses>);

struct Pulses {
    since: Instant,
    /// The milliseconds that the clock of ticks showed at `since`.
    phase: AtomicU64,
    /// When the next pulse is due, in milliseconds after `since`.
    due: AtomicU64,
    /// The same at the last time at which the member was sure that it belongs to its cluster.
    confirmed: AtomicU64,
    pauses: Mutex<VecDeque<Range<Instant>>>,
    has_ended: AtomicBool,
    /// Notified when a doubt ends, or the member stops.
    settled: Notify,
}

/// The clock.
impl Presence {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Pulses {
            since: Instant::now(),
            phase: AtomicU64::new(0),
            due: AtomicU64::new(NEVER),
            confirmed: AtomicU64::new(NEVER),
            pauses: Mutex::default(),
            has_ended: AtomicBool::new(false),
            settled: Notify::new(),
        }))
    }

    /// Sets the clock of ticks. The members of a cluster then tick together as far as their times of day agree, so a
    /// member wakes once for its own calls and for those of the others. Clusters on one machine tick at different times.
    pub(crate) fn align(&self, time_of_day: Duration, cluster: ClusterId) {
        let now = millis(time_of_day) + cluster.0 % u64::from(u32::MAX);
        self.0.phase.store(now.saturating_sub(self.millis(Instant::now())), Ordering::Relaxed);
    }

    /// The next multiple of this interval. Tasks that wait for it share one wake-up of their thread.
    pub(crate) fn next_tick(&self, interval: Duration) -> Instant {
        let (now, interval) = (self.millis(Instant::now()), millis(interval).max(1));
        let past = (now + self.0.phase.load(Ordering::Relaxed)) % interval;
        self.0.since + Duration::from_millis(now + interval - past)
    }

    /// Records that the process runs now, and will at `next`. Returns whether it was frozen. A pulse that is late by
    /// less than `jitter` is on time.
    pub(crate) fn pulse(&self, next: Instant, jitter: Duration) -> bool {
        let mut pauses = self.pauses();
        let late = self.overdue().filter(|late| late.end - late.start > jitter);
        self.0.due.store(self.millis(next), Ordering::Relaxed);
        let Some(late) = late else { return false };
        if pauses.len() == PAUSES_MAX {
            pauses.pop_front();
        }
        pauses.push_back(late.clone());
        is_freeze(&late)
    }

    /// The time since this moment in which the process ran.
    pub(crate) fn ran_since(&self, at: Instant) -> Duration {
        at.elapsed().saturating_sub(self.paused_since(at, |_| true))
    }

    /// The time since this moment in which the process was frozen.
    pub(crate) fn frozen_since(&self, at: Instant) -> Duration {
        self.paused_since(at, is_freeze)
    }

    /// Returns once the process has run for this long since that moment.
    pub(crate) async fn sleep(&self, since: Instant, limit: Duration) {
        let mut left = limit.saturating_sub(since.elapsed());
        loop {
            sleep(left).await;
            left = limit.saturating_sub(self.ran_since(since));
            if left.is_zero() {
                return;
            }
        }
    }

    /// The result of a future, unless the process runs for this long first.
    pub(crate) async fn timeout<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        let since = Instant::now();
        tokio::select! {
            biased;
            output = future => Some(output),
            () = self.sleep(since, limit) => None,
        }
    }

    fn paused_since(&self, at: Instant, counts: fn(&Range<Instant>) -> bool) -> Duration {
        let pauses = self.pauses();
        // A task may run before the pulse after a pause.
        let all = pauses.iter().cloned().chain(self.overdue()).filter(counts);
        all.map(|pause| pause.end - pause.start.max(at)).sum()
    }

    fn overdue(&self) -> Option<Range<Instant>> {
        let (due, now) = (self.0.due.load(Ordering::Relaxed), Instant::now());
        (due < self.millis(now)).then(|| self.0.since + Duration::from_millis(due)..now)
    }

    fn millis(&self, at: Instant) -> u64 {
        millis(at - self.0.since)
    }

    fn pauses(&self) -> MutexGuard<'_, VecDeque<Range<Instant>>> {
        self.0.pauses.lock()
    }
}

/// The doubt after a freeze.
impl Presence {
    /// Records that the member belonged to its cluster at its last pulse.
    pub(crate) fn confirm(&self) {
        let was_certain = self.is_certain();
        self.0.confirmed.store(self.0.due.load(Ordering::Relaxed), Ordering::Relaxed);
        if !was_certain {
            self.0.settled.notify_waiters();
        }
    }

    /// Returns when the next doubt after a freeze has ended.
    pub(crate) fn thawed(&self) -> impl Future<Output = ()> {
        self.0.settled.notified()
    }

    /// The member stops, and takes no more pulses. Its last requests must not take that for a pause. But a doubt
    /// stays: a member that thaws and learns of its removal stops for that very reason.
    pub(crate) fn end(&self) {
        if self.is_certain() {
            self.0.confirmed.store(NEVER, Ordering::Relaxed);
        }
        self.0.due.store(NEVER, Ordering::Relaxed);
        self.0.has_ended.store(true, Ordering::Release);
        self.0.settled.notify_waiters();
    }

    /// Returns at once, unless the process was frozen. Then it returns once this member knows that it still belongs to
    /// its cluster; `false` if it stops first.
    pub(crate) async fn certain(&self) -> bool {
        while !self.is_certain() {
            let settled = self.0.settled.notified();
            if self.0.has_ended.load(Ordering::Acquire) {
                return false;
            }
            if !self.is_certain() {
                settled.await;
            }
        }
        true
    }

    fn is_certain(&self) -> bool {
        let confirmed = self.0.confirmed.load(Ordering::Relaxed);
        self.millis(Instant::now()).saturating_sub(confirmed) <= millis(STANDSTILL)
    }
}

fn is_freeze(pause: &Range<Instant>) -> bool {
    pause.end - pause.start > STANDSTILL
}

/// A time in whole milliseconds, as members tell it to each other.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    /// A process that belongs to its cluster, and whose next pulse is due in a tenth of a standstill.
    fn running() -> Presence {
        let presence = Presence::new();
        presence.pulse(Instant::now() + STANDSTILL / 10, Duration::ZERO);
        presence.confirm();
        presence
    }

    #[tokio::test(start_paused = true)]
    async fn members_tick_together_whenever_they_started() {
        let (day, tick, begun) = (Duration::from_secs(86_400), STANDSTILL / 4, Instant::now());
        let start = async |cluster| {
            advance(Duration::from_millis(37)).await;
            let presence = Presence::new();
            presence.align(day + begun.elapsed(), ClusterId(cluster));
            presence
        };
        let started = [start(5).await, start(5).await, start(6).await];
        let [first, second, stranger] = started.map(|presence| presence.next_tick(tick));
        assert!(first == second && first != stranger);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_does_not_count_against_others() {
        let (presence, begun) = (running(), Instant::now());
        let mut limit = Box::pin(presence.sleep(begun, STANDSTILL / 2));
        advance(STANDSTILL).await;
        assert_eq!(presence.ran_since(begun), STANDSTILL / 10, "before the late pulse");
        assert!(!presence.pulse(Instant::now() + STANDSTILL, Duration::ZERO), "it is no freeze");
        assert!(limit.as_mut().now_or_never().is_none());
        limit.await;
        assert_eq!(begun.elapsed(), STANDSTILL * 14 / 10);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_standstill_clients_wait() {
        let presence = running();
        advance(STANDSTILL).await;
        assert!(presence.certain().await);
        advance(STANDSTILL / 2).await;
        assert!(presence.pulse(Instant::now() + STANDSTILL, Duration::ZERO));
        assert!(presence.certain().now_or_never().is_none(), "the others were not asked yet");
        assert!(tokio::join!(presence.certain(), async { presence.confirm() }).0);
        presence.end();
        advance(10 * STANDSTILL).await;
        assert!(presence.certain().await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_stops_in_doubt_refuses_waiting_and_later_requests() {
        let presence = running();
        advance(2 * STANDSTILL).await;
        let (waiting, ()) = tokio::join!(presence.certain(), async { presence.end() });
        assert!(!waiting && !presence.certain().await);
    }
}
