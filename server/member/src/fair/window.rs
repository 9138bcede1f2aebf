//! Decides how much may be in flight behind a throttle, from the latency of the requests that were.
//!
//! The latency without a queue depends on disks and distances, so it is measured. The window grows while the latency stays
//! within twice that plus a slack, and shrinks otherwise.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest time between two changes of the size. A round also lasts as long as a request takes.
const ROUND: Duration = Duration::from_millis(20);

/// The time at the floor whose quickest request counts as not having queued. In a shorter one, all may have.
const QUIET: Duration = Duration::from_secs(2);

/// If requests have waited meanwhile, that latency counts only from so many slacks on. A lower one may be the queue of the
/// floor itself, and costs little throughput.
const QUEUED_SLACKS_MAX: u32 = 8;

/// The time after which a long queue is cut to a quarter for one round. Otherwise no request could show that the latency
/// without a queue has fallen, after a slow disk has recovered or another member has taken over.
const PROBE: Duration = Duration::from_secs(4);

/// The size of a window that is not used, in floors. A burst of this size passes at once, and modest clients wait for it.
const AT_REST: u64 = 2;

/// The time in which a window that is not used shrinks by half, until it is at rest.
const HALF_LIFE: Duration = Duration::from_secs(1);

/// A request that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The time from its turn to its end.
    pub(super) latency: Duration,
    /// The cost that was in flight with it.
    pub(super) load: u64,
    /// Whether it had to wait for its turn.
    pub(super) waited: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    /// The least size.
    floor: u64,
    /// The latency without a queue.
    base: Duration,
    round: Round,
    /// Since when no more than the floor is in flight, and the lowest latency since.
    quiet: (Instant, Duration),
    probed: Instant,
}

#[derive(Debug)]
struct Round {
    begun: Instant,
    count: u32,
    latencies: Duration,
    peak: u64,
    waited: bool,
}

impl Window {
    pub(super) fn new(floor: u64, now: Instant) -> Self {
        let (round, quiet) = (Round::new(now), (now, Duration::MAX));
        Self { size: AT_REST * floor, floor, base: Duration::MAX, round, quiet, probed: now }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// The size follows with the next rounds.
    pub(super) fn set_floor(&mut self, floor: u64) {
        self.floor = floor;
    }

    /// Returns whether the round is over.
    pub(super) fn note(&mut self, sample: Sample, now: Instant) -> bool {
        self.base = self.base.min(sample.latency);
        self.quiet.1 = self.quiet.1.min(sample.latency);
        let round = &mut self.round;
        round.count += 1;
        round.latencies += sample.latency;
        round.peak = round.peak.max(sample.load);
        round.waited |= sample.waited;
        now - round.begun >= ROUND.max(sample.latency)
    }

    /// Changes the size, after [`Self::note`] has ended a round.
    pub(super) fn adjust(&mut self, slack: Duration, now: Instant) {
        let round = std::mem::replace(&mut self.round, Round::new(now));
        if round.peak.min(self.size) > self.floor {
            self.quiet = (now, Duration::MAX);
        } else if now - self.quiet.0 >= QUIET {
            // Only here can the base rise. If it is too low, the window shrinks to the floor, and so comes here.
            let (_, lowest) = std::mem::replace(&mut self.quiet, (now, Duration::MAX));
            if !round.waited || lowest > QUEUED_SLACKS_MAX * slack {
                self.base = lowest;
            }
        }
        let target = 2 * self.base + slack;
        let factor = target.div_duration_f64(round.latencies / round.count).clamp(0.5, 2.0);
        let needed = round.peak.saturating_mul(2);
        self.size = if self.base > slack / 2 && round.waited && now - self.probed >= PROBE {
            self.probed = now;
            (self.size / 4).max(self.floor)
        } else if factor < 1.0 && round.peak > self.floor {
            // The fixed part counts more for a small window, so the members' windows become equal.
            (scaled(self.size.min(needed), factor) + self.floor.min(self.size / 8)).max(self.floor)
        } else if round.waited {
            scaled(self.size, factor.max(1.0)).min(needed.max(self.size))
        } else {
            let left = 0.5_f64.powf((now - round.begun).div_duration_f64(HALF_LIFE));
            scaled(self.size, left).max(needed.max(AT_REST * self.floor).min(self.size))
        };
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it drops a fraction, and saturates")]
fn scaled(cost: u64, factor: f64) -> u64 {
    (cost as f64 * factor) as u64
}

impl Round {
    fn new(begun: Instant) -> Self {
        Self { begun, count: 0, latencies: Duration::ZERO, peak: 0, waited: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOR: u64 = 50;

    /// Requests of cost 1 that a member can end in a millisecond.
    const PER_MS: u64 = 30;

    struct Model {
        window: Window,
        now: Instant,
    }

    impl Model {
        fn new() -> Self {
            let now = Instant::now();
            Self { window: Window::new(FLOOR, now), now }
        }

        /// Five seconds with so many open requests, of which each takes `base_ms` at least. Returns the usual latency at the end in
        /// milliseconds, and the percentage of the member's rate that is used.
        fn run(&mut self, open: u64, base_ms: u64, slack_ms: u64) -> (u64, u64) {
            let mut seen = Vec::new();
            for _ in 0..5000 {
                let load = self.window.size().min(open);
                let latency_ms = base_ms.max(load / PER_MS);
                let latency = Duration::from_millis(latency_ms);
                self.now += Duration::from_millis(1);
                if self.window.note(Sample { latency, load, waited: open > load }, self.now) {
                    self.window.adjust(Duration::from_millis(slack_ms), self.now);
                }
                seen.push((latency_ms, (100 * load / latency_ms / PER_MS).min(100)));
            }
            let last = &mut seen[3000..];
            last.sort_unstable();
            last[last.len() / 2]
        }

        /// Under a backlog, the latency is the target, plus at most the time for the floor. No throughput is lost.
        #[track_caller]
        fn ensure_settles(&mut self, base_ms: u64, slack_ms: u64) {
            let (latency_ms, used) = self.run(10_000, base_ms, slack_ms);
            let target = 2 * base_ms + slack_ms;
            let allowed = target..=target + FLOOR.div_ceil(PER_MS);
            assert!(allowed.contains(&latency_ms) && used == 100, "{latency_ms} ms, {used} %");
        }
    }

    #[test]
    fn the_queue_is_as_long_as_the_slack_and_costs_no_throughput() {
        let mut model = Model::new();
        model.run(1, 1, 50);
        model.ensure_settles(1, 50);
        model.ensure_settles(1, 3);
        model.ensure_settles(1, 50);
        model.run(1, 1, 50);
        assert_eq!(model.window.size(), AT_REST * FLOOR);
    }

    #[test]
    fn a_distant_quorum_or_a_disk_that_becomes_slow_costs_no_throughput() {
        let mut model = Model::new();
        model.ensure_settles(80, 3);
        let recovery = [(); 9].map(|()| model.run(10_000, 1, 3).0);
        assert!(recovery[8] <= 7, "{recovery:?}");
        model.ensure_settles(40, 3);
    }
}
