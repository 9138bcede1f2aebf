//! Puts faults, latency and throughput on one time axis, and sums up the requests.

use serde::Serialize;

use super::axis::{self, Tick};
use super::bands::Band;
use super::latency::Latency;
use super::series::{Column, Series, latency_at, quantile};
use super::text;
use super::throughput::Throughput;

/// With more bands, the page leaves out the list of injections.
const MAX_LISTED: usize = 300;
/// More bands behind the charts would only be stripes. The lanes above the charts still show them.
const MAX_SHADED: usize = 60;

/// Everything that the page shows of a [`Series`].
#[derive(Debug, Serialize)]
pub(super) struct Charts {
    /// The length of the time axis in half columns.
    width: f64,
    interval: String,
    ticks: Vec<Tick>,
    lanes: Vec<Lane>,
    is_shaded: bool,
    /// Whether a band stands for several injections.
    is_merged: bool,
    /// Start, duration, fault and detail.
    injections: Vec<[String; 4]>,
    latency: Latency,
    throughput: Throughput,
    /// For each ending: count, share, p50, p99, p99.9 and maximum.
    totals: [Vec<String>; 3],
}

#[derive(Debug, Serialize)]
struct Lane {
    name: String,
    marks: Vec<Mark>,
}

#[derive(Debug, Serialize)]
struct Mark {
    left: f64,
    width: f64,
    /// Below 1 if the fault was active for only a part of the band.
    opacity: f64,
    title: String,
    /// The detail, if the band is wide enough for text.
    label: String,
}

impl Charts {
    /// Returns `None` if nothing was recorded.
    pub(super) fn new(series: &Series) -> Option<Self> {
        if series.columns.is_empty() {
            return None;
        }
        let total = Column::sum(&series.columns);
        let lane = |(name, bands): (&String, &Vec<Band>)| Lane {
            name: name.clone(),
            marks: bands.iter().map(|it| mark(it, series.length() as f64)).collect(),
        };
        Some(Self {
            width: 2.0 * series.length() as f64 / series.width() as f64,
            interval: text::duration(series.width() as f64),
            ticks: axis::time(series.length()),
            lanes: series.bands.0.iter().map(lane).collect(),
            is_shaded: series.bands.0.values().flatten().count() <= MAX_SHADED,
            is_merged: series.bands.0.values().flatten().any(|it| it.times > 1),
            injections: injections(series),
            latency: Latency::new(series, &total),
            throughput: Throughput::new(series),
            totals: [0, 1, 2].map(|it| totals(&total, it, series.slowest[it] as f64)),
        })
    }
}

fn mark(band: &Band, length: f64) -> Mark {
    let span = (band.to - band.from) as f64;
    let period = format!("{} to {}", text::clock(band.from), text::clock(band.to));
    let width = axis::percent(span, length);
    let coverage = if span > 0.0 { (band.active as f64 / span).min(1.0) } else { 1.0 };
    Mark {
        left: axis::percent(band.from as f64, length),
        width,
        opacity: (25.0 + 75.0 * coverage).round() / 100.0,
        title: match band.times {
            1 => format!("{period} {}", band.detail),
            times => format!("{period}: {times} times, {}", text::duration(band.active as f64)),
        },
        label: if width >= 4.0 { band.detail.clone() } else { String::new() },
    }
}

fn injections(series: &Series) -> Vec<[String; 4]> {
    let lanes = series.bands.0.iter();
    let mut all: Vec<_> =
        lanes.flat_map(|(name, it)| it.iter().map(move |it| (name, it))).collect();
    if all.len() > MAX_LISTED {
        return Vec::new();
    }
    all.sort_by_key(|it| it.1.from);
    let row = |(name, band): (&String, &Band)| {
        let duration = text::duration(band.active as f64);
        [text::clock(band.from), duration, name.clone(), band.detail.clone()]
    };
    all.into_iter().map(row).collect()
}

fn totals(total: &Column, ending: usize, slowest: f64) -> Vec<String> {
    let count = total.ended[ending];
    let quantiles = [0.5, 0.99, 0.999].map(|share| {
        quantile(&total.begun[ending], share).map(|bin| latency_at(bin as f64 + 0.5).min(slowest))
    });
    let latencies = quantiles.into_iter().chain([(count > 0).then_some(slowest)]);
    let latencies = latencies.map(|it| it.map_or_else(|| "–".to_owned(), text::duration));
    let counts = [text::count(count), text::share(count, total.ended.iter().sum())];
    counts.into_iter().chain(latencies).collect()
}
