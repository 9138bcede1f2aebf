//! The quantiles of latencies that results show.

use hdrhistogram::Histogram;
use serde::Serialize;

/// Quantiles of a latency in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Quantiles {
    /// Number of values.
    pub(crate) count: u64,
    /// Median.
    pub(crate) p50_micros: u64,
    /// 99th percentile.
    pub(crate) p99_micros: u64,
    /// 99.9th percentile.
    pub(crate) p999_micros: u64,
    /// Maximum.
    pub(crate) max_micros: u64,
}

impl Quantiles {
    /// Quantiles of these values.
    pub(crate) fn of(values: &Histogram<u64>) -> Self {
        Self {
            count: values.len(),
            p50_micros: values.value_at_quantile(0.5),
            p99_micros: values.value_at_quantile(0.99),
            p999_micros: values.value_at_quantile(0.999),
            max_micros: values.max(),
        }
    }
}
