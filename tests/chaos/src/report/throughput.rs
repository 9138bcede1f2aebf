//! Draws completed requests per second as stacked areas. In the paths, x counts half columns and y is 0 to 1,000.

use serde::Serialize;

use super::axis::{self, Tick};
use super::series::Series;

/// The paths of the throughput chart.
#[derive(Debug, Serialize)]
pub(super) struct Throughput {
    ticks: Vec<Tick>,
    /// One area for each ending, stacked from the bottom.
    areas: [String; 3],
}

impl Throughput {
    pub(super) fn new(series: &Series) -> Self {
        let rates = rates(series);
        let (top, ticks) = axis::linear(rates.iter().map(|it| it.iter().sum()).fold(0.0, f64::max));
        let edge = |layers: usize| -> Vec<f64> {
            let y = |rate: &[f64; 3]| 1e3 - rate[..layers].iter().sum::<f64>() / top * 1e3;
            rates.iter().map(y).collect()
        };
        Self { ticks, areas: [0, 1, 2].map(|layer| area(&edge(layer), &edge(layer + 1))) }
    }
}

fn rates(series: &Series) -> Vec<[f64; 3]> {
    let width = series.width();
    let per_second = |counts: [u64; 3], time: u64| counts.map(|it| it as f64 * 1e9 / time as f64);
    let mut rates: Vec<_> = series.columns.iter().map(|it| per_second(it.ended, width)).collect();
    // The last column is incomplete. Alone, it would show a false drop or spike.
    if let [.., before, last] = &series.columns[..] {
        let counts = [0, 1, 2].map(|it| before.ended[it] + last.ended[it]);
        rates[series.columns.len() - 2..].fill(per_second(counts, width + series.end % width));
    }
    rates
}

fn area(lower: &[f64], upper: &[f64]) -> String {
    let forward: String = upper.iter().map(|y| format!("V{y:.0}h2")).collect();
    let back: String = lower.iter().rev().map(|y| format!("V{y:.0}h-2")).collect();
    format!("M0 1000{forward}{back}z")
}

#[cfg(test)]
mod tests {
    use super::super::Ending;
    use super::*;

    #[test]
    fn a_constant_rate_is_flat_to_the_end() {
        let mut series = Series::default();
        for millis in 0..60_010 {
            series.record(millis * 1_000_000, millis * 1_000_000, Ending::Ok);
        }
        assert!(rates(&series).iter().all(|it| (it[0] - 1000.0).abs() < 5.0));
    }
}
