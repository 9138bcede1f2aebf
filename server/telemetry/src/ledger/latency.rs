//! A histogram of latencies. Members exchange its counts, so the buckets must be the same in all releases.
//!
//! Up to 15 µs each microsecond has a bucket. Beyond that each power of two has eight, so a bucket is at most an eighth
//! as wide as its values.

/// The bits of a latency, after its highest one, that choose the bucket.
const FINE_BITS: u32 = 3;

/// The last bucket begins at two minutes, and takes all longer times.
const BUCKETS: usize = 200;

/// Counts of latencies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Latencies([u32; BUCKETS]);

impl Default for Latencies {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Latencies {
    pub(super) fn record(&mut self, micros: u64) {
        let shift = micros.max(1).ilog2().saturating_sub(FINE_BITS);
        let bucket = (u64::from(shift) << FINE_BITS) + (micros >> shift);
        let count = &mut self.0[usize::try_from(bucket).unwrap_or(BUCKETS).min(BUCKETS - 1)];
        *count = count.saturating_add(1);
    }

    /// The first bucket with a count, and the counts from there up to the last such bucket.
    #[must_use]
    pub fn counts(&self) -> (usize, &[u32]) {
        let end = self.0.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        let first = self.0[..end].iter().position(|count| *count > 0).unwrap_or(0);
        (first, &self.0[first..end])
    }

    /// Adds the [`Self::counts`] of another histogram.
    pub fn add(&mut self, first: usize, counts: &[u32]) {
        for (own, count) in self.0.iter_mut().skip(first).zip(counts) {
            *own = own.saturating_add(*count);
        }
    }

    /// The microseconds within which this percentage of the latencies is: the middle of a bucket. Zero if there are none.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> u64 {
        let all: u64 = self.0.iter().copied().map(u64::from).sum();
        let mut left = (all * percent).div_ceil(100);
        for (bucket, count) in (0..).zip(self.0).filter(|(_, count)| *count > 0) {
            left = left.saturating_sub(count.into());
            if left == 0 {
                return u64::midpoint(begin(bucket), begin(bucket + 1)).max(1);
            }
        }
        0
    }
}

/// The shortest latency of a bucket.
fn begin(bucket: u64) -> u64 {
    let shift = (bucket >> FINE_BITS).saturating_sub(1);
    (bucket - (shift << FINE_BITS)) << shift
}
