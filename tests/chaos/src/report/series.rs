//! Counts requests in buckets of time and latency. The memory is bounded for a run of any length.

use super::bands::Bands;

/// If a run needs more columns, neighbours merge in pairs.
pub(super) const MAX_COLUMNS: usize = 256;
/// The width of a column before the first merge, in nanoseconds. Doubling it leads to whole seconds.
const FIRST_WIDTH: u64 = 125_000_000;
/// With this resolution, the middle of a bin is within 4 % of every latency in the bin.
pub(super) const BINS_PER_DECADE: usize = 32;
/// The bins cover 1 µs to 1,000 s. The first and last bins also count the latencies beyond.
pub(super) const BINS: usize = 9 * BINS_PER_DECADE;

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The request was acknowledged.
    Ok,
    /// The request certainly had no effect.
    Failed,
    /// The request may have taken effect.
    Unknown,
}

/// The requests of one interval. Both arrays are indexed by [`Ending`].
#[derive(Clone, Debug)]
pub(super) struct Column {
    /// Latency histograms of the requests that began here, so that a stall is drawn at its cause.
    pub(super) begun: [[u64; BINS]; 3],
    /// The number of requests that ended here.
    pub(super) ended: [u64; 3],
}

impl Column {
    pub(super) const EMPTY: Self = Self { begun: [[0; BINS]; 3], ended: [0; 3] };

    fn add(&mut self, other: &Self) {
        let sums = self.begun.iter_mut().flatten().chain(&mut self.ended);
        for (sum, count) in sums.zip(other.begun.iter().flatten().chain(&other.ended)) {
            *sum += count;
        }
    }

    pub(super) fn sum(columns: &[Self]) -> Self {
        let mut sum = Self::EMPTY;
        columns.iter().for_each(|column| sum.add(column));
        sum
    }
}

/// Latency, throughput and faults over time, in about 2 MB. Times are nanoseconds since the run began.
#[derive(Debug, Default)]
pub struct Series {
    pub(super) columns: Vec<Column>,
    pub(super) bands: Bands,
    /// The latest time of any request or fault.
    pub(super) end: u64,
    /// The exact highest latency of each [`Ending`].
    pub(super) slowest: [u64; 3],
    merges: u32,
}

impl Series {
    /// Counts one request.
    pub fn record(&mut self, begun: u64, ended: u64, ending: Ending) {
        let ended = ended.max(begun);
        self.extend_to(ended);
        let (first, last, ending) = (self.index(begun), self.index(ended), ending as usize);
        self.columns[first].begun[ending][bin(ended - begun)] += 1;
        self.columns[last].ended[ending] += 1;
        self.slowest[ending] = self.slowest[ending].max(ended - begun);
    }

    /// Notes that a fault was active. Bands may overlap and may arrive in any order.
    pub fn band(&mut self, fault: &str, detail: &str, from: u64, to: u64) {
        let to = to.max(from);
        self.extend_to(to);
        self.bands.add(fault, detail, from, to);
    }

    /// The width of a column in nanoseconds.
    pub(super) fn width(&self) -> u64 {
        FIRST_WIDTH << self.merges
    }

    /// The length of the time axis, which is never zero.
    pub(super) fn length(&self) -> u64 {
        self.end.max(FIRST_WIDTH)
    }

    fn index(&self, time: u64) -> usize {
        usize::try_from(time / self.width()).unwrap_or(usize::MAX)
    }

    fn extend_to(&mut self, time: u64) {
        self.end = self.end.max(time);
        while self.index(self.end) >= MAX_COLUMNS {
            self.columns = self.columns.chunks(2).map(Column::sum).collect();
            self.merges += 1;
        }
        self.columns.resize_with(self.index(self.end) + 1, || Column::EMPTY);
    }
}

#[expect(clippy::cast_possible_truncation, reason = "rounding down selects the bin")]
fn bin(latency: u64) -> usize {
    let decades = (latency as f64 / 1e3).max(1.0).log10();
    ((decades * BINS_PER_DECADE as f64) as usize).min(BINS - 1)
}

/// The latency in nanoseconds at a position among the bins. Whole positions are the bins' lower edges.
pub(super) fn latency_at(position: f64) -> f64 {
    1e3 * 10_f64.powf(position / BINS_PER_DECADE as f64)
}

/// The bin that holds a quantile, or `None` for an empty histogram.
pub(super) fn quantile(histogram: &[u64], share: f64) -> Option<usize> {
    let rank = (histogram.iter().sum::<u64>() as f64 * share).max(1.0);
    let mut seen = 0;
    histogram.iter().position(|count| {
        seen += count;
        seen as f64 >= rank
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_bounded_and_keeps_every_count() {
        let mut series = Series::default();
        for (second, ending) in (0..86_400).zip([Ending::Ok, Ending::Failed].iter().cycle()) {
            series.record(second * 1_000_000_000, second * 1_000_000_000 + 5_000_000, *ending);
            assert!(series.columns.len() <= MAX_COLUMNS);
        }
        let sum = Column::sum(&series.columns);
        assert_eq!(sum.ended, [43_200, 43_200, 0]);
        assert_eq!(sum.begun.map(|it| it[bin(5_000_000)]), sum.ended);
        assert_eq!(series.columns[7].ended, [256, 256, 0]);
    }

    #[test]
    fn latency_counts_at_the_start_and_throughput_at_the_end() {
        let mut series = Series::default();
        series.record(0, 2 * FIRST_WIDTH, Ending::Ok);
        assert!(quantile(&series.columns[0].begun[0], 0.5).is_some());
        assert_eq!(series.columns.iter().map(|it| it.ended[0]).collect::<Vec<_>>(), [0, 0, 1]);
    }

    #[test]
    fn quantiles_are_within_four_percent() {
        assert_eq!([0.5, 0.99, 1.0].map(|it| quantile(&[0, 98, 1, 1], it)), [1, 2, 3].map(Some));
        assert_eq!(quantile(&[0, 0], 0.5), None);
        for latency in [1_000, 77_777, 5_000_000, 31_000_000_000] {
            assert!((latency_at(bin(latency) as f64 + 0.5) / latency as f64 - 1.0).abs() < 0.04);
        }
    }
}
