//! Draws latency over time on a logarithmic axis.
//!
//! In the paths, x counts half columns and y counts half bins from the top, so that all centres are short integers.

use std::ops::Range;

use serde::Serialize;

use super::axis::{self, Tick};
use super::series::{BINS, BINS_PER_DECADE, Column, Ending, Series, latency_at, quantile};
use super::text;

/// The number of shades for the density of acknowledged requests.
const SHADES: usize = 5;

/// The paths of the latency chart.
#[derive(Debug, Serialize)]
pub(super) struct Latency {
    height: usize,
    ticks: Vec<Tick>,
    /// Acknowledged requests, from the palest shade to the darkest.
    density: [String; SHADES],
    /// The highest number of acknowledged requests in one cell.
    densest: String,
    failed: String,
    unknown: String,
    p50: String,
    p99: String,
}

impl Latency {
    pub(super) fn new(series: &Series, total: &Column) -> Self {
        let grid = Grid::new(&series.columns, total);
        let densest = grid.cells(Ending::Ok).map(|it| it.count).max().unwrap_or(1);
        Self {
            height: 2 * grid.bins.len(),
            ticks: grid.ticks(),
            density: grid.density(densest),
            densest: text::count(densest),
            failed: grid.points(Ending::Failed),
            unknown: grid.points(Ending::Unknown),
            p50: grid.line(0.5),
            p99: grid.line(0.99),
        }
    }
}

/// A part of the chart that has requests. `x` and `y` are its centre.
struct Cell {
    x: usize,
    y: usize,
    count: u64,
}

struct Grid<'a> {
    columns: &'a [Column],
    /// The whole decades that have requests.
    bins: Range<usize>,
    /// The number of bins in a cell. It limits the size of the page.
    step: usize,
}

impl<'a> Grid<'a> {
    fn new(columns: &'a [Column], total: &Column) -> Self {
        let is_used = |bin: &usize| total.begun.iter().any(|it| it[*bin] > 0);
        let first = (0..BINS).find(is_used).unwrap_or(3 * BINS_PER_DECADE) / BINS_PER_DECADE;
        let last = (0..BINS).rfind(is_used).map_or(first, |it| it / BINS_PER_DECADE);
        let bins = first * BINS_PER_DECADE..(last + 1) * BINS_PER_DECADE;
        let step = bins.len().div_ceil(48).next_power_of_two();
        Self { columns, bins, step }
    }

    fn ticks(&self) -> Vec<Tick> {
        let tick = |bin: usize| Tick {
            at: axis::percent((bin - self.bins.start) as f64, self.bins.len() as f64),
            label: text::duration(latency_at(bin as f64)),
        };
        (self.bins.start..=self.bins.end).step_by(BINS_PER_DECADE).map(tick).collect()
    }

    fn cells(&self, ending: Ending) -> impl Iterator<Item = Cell> {
        let cells = self.columns.iter().enumerate().flat_map(move |(index, column)| {
            let rows = column.begun[ending as usize][self.bins.clone()].rchunks(self.step);
            rows.enumerate().map(move |(row, counts)| Cell {
                x: 2 * index + 1,
                y: (2 * row + 1) * self.step,
                count: counts.iter().sum(),
            })
        });
        cells.filter(|it| it.count > 0)
    }

    /// Each cell is a vertical stroke as wide as a column. The shades are logarithmic, so that outliers are visible.
    fn density(&self, densest: u64) -> [String; SHADES] {
        let mut paths: [String; SHADES] = Default::default();
        for Cell { x, y, count } in self.cells(Ending::Ok) {
            let level = (count as f64).ln() / (densest.max(2) as f64).ln() * SHADES as f64;
            let shade = (1..SHADES).filter(|it| level >= *it as f64).count();
            paths[shade] += &format!("M{x} {}v{}", y - self.step, 2 * self.step);
        }
        paths
    }

    /// Strokes without length are drawn as their caps.
    fn points(&self, ending: Ending) -> String {
        self.cells(ending).map(|Cell { x, y, .. }| format!("M{x} {y}h0")).collect()
    }

    /// The line has a gap at each column without an acknowledged request.
    fn line(&self, share: f64) -> String {
        let mut path = String::new();
        let mut is_drawing = false;
        for (index, column) in self.columns.iter().enumerate() {
            let bin = quantile(&column.begun[Ending::Ok as usize], share);
            if let Some(bin) = bin {
                let (x, y) = (2 * index + 1, 2 * (self.bins.end - bin) - 1);
                path += &if is_drawing { format!("L{x} {y}") } else { format!("M{x} {y}h0") };
            }
            is_drawing = bin.is_some();
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_requests_are_higher_and_outages_break_the_line() {
        let mut series = Series::default();
        series.record(0, 1_010_000, Ending::Ok);
        series.record(250_000_000, 349_000_000, Ending::Ok);
        let chart = Latency::new(&series, &Column::sum(&series.columns));
        let labels: Vec<_> = chart.ticks.iter().map(|it| &it.label).collect();
        assert_eq!(labels, ["1 ms", "10 ms", "100 ms"]);
        assert_eq!((chart.height, chart.p50.as_str()), (128, "M1 127h0M5 1h0"));
    }
}
