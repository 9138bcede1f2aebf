//! The rate limits of quotas. Every write passes the leader before it reaches a log, so the leader alone counts: a client
//! gets the same rate through one member or through all.
//!
//! Each quota has a token bucket that holds the writes of one second. The buckets are not replicated: a new leader begins
//! with full ones.

use std::collections::BTreeMap;

use kvd_core::command::Proposal;
use kvd_core::ids::QuotaId;
use kvd_core::view::View;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::refusals::Refusals;

/// The tokens of one write. A bucket gains its rate in tokens each nanosecond.
const WRITE_TOKENS: i128 = 1_000_000_000;

/// The buckets of this member, which it uses while it leads.
#[derive(Debug)]
pub(super) struct Rates {
    buckets: Mutex<Buckets>,
    refusals: Refusals,
}

impl Rates {
    pub(super) fn new(refusals: Refusals) -> Self {
        Self { buckets: Mutex::default(), refusals }
    }

    /// Whether a proposal is within all its rate limits; if so, it is counted.
    pub(super) fn admit(&self, view: &View, proposal: &Proposal) -> bool {
        let quotas = view.quotas();
        // The repetition of a request that was applied writes nothing, and its client must learn the outcome.
        if !quotas.has_rates() || matches!(view.recall(proposal), Ok(Ok(Some(_)))) {
            return true;
        }
        let writes = quotas.writes(view.auth(), proposal);
        let mut buckets = self.buckets.lock();
        let taken = buckets.take(&writes, |id| quotas.limits(id).rate, Instant::now());
        if let Err(id) = taken {
            self.refusals.count(quotas, id, |refused| refused.rate += 1);
        }
        taken.is_ok()
    }
}

/// At most one bucket for each number that a quota can have.
#[derive(Debug, Default)]
struct Buckets(BTreeMap<QuotaId, Bucket>);

#[derive(Debug)]
struct Bucket {
    /// Writes a second.
    rate: u64,
    /// Negative after a transaction with more writes than there were tokens for.
    tokens: i128,
    at: Instant,
}

impl Buckets {
    /// Takes the tokens from all buckets, or from none if one cannot pay for a single write. A transaction can leave a
    /// debt; otherwise one with more writes than the rate would never pass.
    fn take(
        &mut self,
        writes: &BTreeMap<QuotaId, u64>,
        rate_of: impl Fn(QuotaId) -> u64,
        now: Instant,
    ) -> Result<(), QuotaId> {
        for &id in writes.keys() {
            let rate = rate_of(id);
            let bucket = self.0.entry(id).or_insert_with(|| Bucket::full(rate, now));
            bucket.refill(rate, now);
            if bucket.tokens < WRITE_TOKENS {
                return Err(id);
            }
        }
        for (id, count) in writes {
            self.0.entry(*id).and_modify(|it| it.tokens -= i128::from(*count) * WRITE_TOKENS);
        }
        Ok(())
    }
}

impl Bucket {
    fn full(rate: u64, now: Instant) -> Self {
        Self { rate, tokens: i128::from(rate) * WRITE_TOKENS, at: now }
    }

    /// A new rate begins with a full bucket.
    fn refill(&mut self, rate: u64, now: Instant) {
        let mut next = Self::full(rate, now);
        if rate == self.rate {
            let nanoseconds = now.duration_since(self.at).as_nanos().cast_signed();
            let gained = nanoseconds.saturating_mul(rate.into());
            next.tokens = next.tokens.min(self.tokens.saturating_add(gained));
        }
        *self = next;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn buckets_fill_with_time_and_are_taken_from_together() {
        let (slow, fast) = (QuotaId(1), QuotaId(0));
        let rate_of = |id| if id == slow { 10 } else { 100 };
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        for (ms, writes, admitted, why) in [
            (0, vec![(slow, 1)], 10, "a bucket begins with one second"),
            (99, vec![(slow, 1)], 0, "a part of a token is not enough"),
            (250, vec![(slow, 1)], 2, "refusals cost nothing"),
            (300, vec![(slow, 1), (fast, 1)], 1, "the stricter limit decides"),
            (300, vec![(fast, 1)], 99, "the other limit paid only for the admitted write"),
            (60_000, vec![(slow, 1)], 10, "no more than one second is saved"),
            (60_100, vec![(slow, 31)], 1, "a large transaction passes"),
            (63_100, vec![(slow, 1)], 0, "and is paid for afterwards"),
            (63_200, vec![(slow, 1)], 1, "until its debt has ended"),
        ] {
            let (writes, now) = (BTreeMap::from_iter(writes), start + Duration::from_millis(ms));
            let taken = (0..1000).filter(|_| buckets.take(&writes, rate_of, now).is_ok());
            assert_eq!(taken.count(), admitted, "{why}");
        }
    }
}
