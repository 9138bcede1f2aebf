//! A member's [`Ledger`] with a clock and a lock, for all threads that serve clients.

pub mod tally;

use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::ledger::Ledger;

/// The ledger of a member.
#[derive(Debug)]
pub struct Accounts {
    /// One moment by both clocks. The ledger's time runs on steadily from there, even if the wall clock is set.
    begun: (Instant, u64),
    ledger: Mutex<Ledger>,
}

impl Default for Accounts {
    fn default() -> Self {
        let now_ms = wall_clock_ms();
        Self { begun: (Instant::now(), now_ms), ledger: Mutex::new(Ledger::new(now_ms)) }
    }
}

impl Accounts {
    /// The ledger, and this moment in its time. All requests of the member wait while it is held.
    pub fn at(&self, now: Instant) -> (MutexGuard<'_, Ledger>, u64) {
        let (begun, begun_ms) = self.begun;
        let now_ms = begun_ms + micros(now.saturating_duration_since(begun)) / 1000;
        (self.ledger.lock(), now_ms)
    }
}

/// Milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "people compare these times with their clocks")]
#[must_use]
pub fn wall_clock_ms() -> u64 {
    micros(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()) / 1000
}

/// A duration in microseconds.
#[inline]
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000_000).saturating_add(duration.subsec_micros().into())
}
