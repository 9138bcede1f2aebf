//! Clocks of members, compared with that of this host.

use std::time::{Duration, SystemTime};

use kvd_client::proto::members::StepsReply;

/// How far a member's clock is ahead of ours, as far as that can be known from a question and its answer.
#[derive(Default)]
pub(super) struct Clock {
    ahead_ns: i128,
    /// The time between the question and the answer; the shortest one tells most.
    way: Option<Duration>,
}

impl Clock {
    pub(super) fn compare(&mut self, reply: &StepsReply, asked: SystemTime, way: Duration) {
        if self.way.is_some_and(|known| known <= way) {
            return;
        }
        let half = way / 2;
        let ahead = i128::from(reply.now_ns) - nanoseconds(since_1970(asked) + half);
        // Within this, both clocks may show the same.
        let is_known = ahead.abs() > nanoseconds(half);
        *self = Self { ahead_ns: if is_known { ahead } else { 0 }, way: Some(way) };
    }

    /// Seconds by which it is certainly ahead; negative if it is behind.
    #[expect(clippy::cast_precision_loss, reason = "only the proportion is of interest")]
    pub(super) fn seconds_ahead(&self) -> f64 {
        self.ahead_ns as f64 / 1e9
    }

    /// The member's clock at a time of ours, since 1970.
    pub(super) fn of_member(&self, time: SystemTime) -> Duration {
        let theirs = nanoseconds(since_1970(time)) + self.ahead_ns;
        Duration::from_nanos(u64::try_from(theirs).unwrap_or(0))
    }
}

fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

fn nanoseconds(duration: Duration) -> i128 {
    i128::try_from(duration.as_nanos()).unwrap_or(i128::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_compared_by_the_quickest_answer() {
        let asked = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        let reply = |now_ns| StepsReply { now_ns, steps: Vec::new() };
        let ms = Duration::from_millis;
        let mut clock = Clock::default();
        clock.compare(&reply(100_004_000_000), asked, ms(10));
        assert_eq!(clock.of_member(asked), Duration::from_secs(100), "no difference is certain");
        clock.compare(&reply(107_001_000_000), asked, ms(2));
        assert_eq!(clock.of_member(asked), Duration::from_secs(107));
        clock.compare(&reply(200_000_000_000), asked, ms(3));
        assert_eq!(clock.of_member(asked), Duration::from_secs(107));
    }
}
