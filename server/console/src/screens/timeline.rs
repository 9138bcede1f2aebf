//! The last hour of the load, as charts and as a heat map; pure.

use kvd_proto::insight::{Heat, Interval, LoadReply, Usage};
use serde_json::{Value, json};

use crate::link::link;
use crate::{chart, units};

/// The fewest intervals that are shown. The time before the members started is left out beyond these.
const INTERVALS_MIN: usize = 12;
/// The most columns of the heat map.
const COLUMNS_MAX: usize = 60;
/// The colours of a cell that is not empty, as in the style sheet.
const SHADES: f64 = 7.0;
/// The palest cell has about this part of the highest load.
const PALEST: f64 = 1e-3;

/// A series of a chart: its name, and its value in an interval.
type Series = (&'static str, fn(&Interval) -> Option<f64>);

/// The values for the template.
pub(super) fn values(load: &LoadReply) -> Value {
    let all = &load.intervals;
    let first = all.iter().position(|interval| interval.covered_ms > 0).unwrap_or(all.len());
    let first = first.min(all.len().saturating_sub(INTERVALS_MIN));
    let shown = &all[first..];
    let bytes = |rate| units::size(units::whole(rate)) + "/s";
    let requests: [Series; 2] = [
        ("requests", |it| per_second(it, |usage| usage.requests)),
        ("refused", |it| per_second(it, |usage| usage.refusals)),
    ];
    let latency: [Series; 2] = [
        ("median", |it| (it.p50_us > 0).then_some(it.p50_us as f64)),
        ("99th percentile", |it| (it.p99_us > 0).then_some(it.p99_us as f64)),
    ];
    let traffic: [Series; 2] = [
        ("out", |it| per_second(it, |usage| usage.bytes_out)),
        ("in", |it| per_second(it, |usage| usage.bytes_in)),
    ];
    json!({
        "from": shown.first().map(|interval| units::clock(interval.begun_ms)),
        "to": units::clock(load.now_ms),
        "columns": columns(load, shown).collect::<Vec<_>>(),
        "charts": [
            plot("Requests", shown, requests, |rate| units::rate(rate) + "/s"),
            plot("Latency", shown, latency, |micros| units::latency(units::whole(micros))),
            plot("Traffic", shown, traffic, bytes),
        ],
        "heat": heat(&load.heat, shown, first),
    })
}

/// The intervals in one column of the heat map, and of a chart's read-out.
fn merged(shown: &[Interval]) -> usize {
    shown.len().div_ceil(COLUMNS_MAX).max(1)
}

/// The time that a click on each column selects, and whether it is selected.
fn columns(load: &LoadReply, shown: &[Interval]) -> impl Iterator<Item = Value> {
    let chosen = load.begun_ms..load.ended_ms;
    shown.chunks(merged(shown)).map(move |intervals| {
        // A column may lie in two minutes, and the viewer means its peak.
        let busiest = intervals.iter().rev().max_by_key(|it| it.usage.map_or(0, |it| it.cost));
        let time_ms = busiest.map_or(0, |it| it.begun_ms);
        json!({ "time": units::clock(time_ms), "is_chosen": chosen.contains(&time_ms) })
    })
}

fn per_second(interval: &Interval, part: fn(&Usage) -> u64) -> Option<f64> {
    let sum = interval.usage.as_ref().map_or(0, part);
    (interval.covered_ms > 0).then(|| sum as f64 * 1e3 / interval.covered_ms as f64)
}

fn plot(
    title: &str,
    intervals: &[Interval],
    series: [Series; 2],
    unit: fn(f64) -> String,
) -> Value {
    let values = series.map(|(_, value)| intervals.iter().map(value).collect::<Vec<_>>());
    let top = chart::top(values.iter().flatten().flatten().copied().fold(0.0, f64::max));
    let legend = series.iter().zip(&values).map(|((name, _), values)| {
        json!({ "name": name, "last": values.iter().rev().take(2).flatten().next().map(|last| unit(*last)) })
    });
    let legend: Vec<_> = legend.collect();
    let size = merged(intervals);
    let readouts = (0..intervals.len()).step_by(size).map(|first| {
        let peaks = series.iter().zip(&values).filter_map(|((name, _), values)| {
            let peak = values.iter().skip(first).take(size).flatten().copied().reduce(f64::max)?;
            Some(format!("{name} {}", unit(peak)))
        });
        peaks.collect::<Vec<_>>().join(", ")
    });
    json!({ "title": title, "readouts": readouts.collect::<Vec<_>>(), "top": unit(top), "legend": legend, "svg": chart::draw(&values, top).ok() })
}

fn heat(rows: &[Heat], shown: &[Interval], first: usize) -> Vec<Value> {
    let merged = merged(shown);
    let rates = |row: &Heat| -> Vec<f64> {
        let columns =
            row.costs.get(first..).unwrap_or_default().chunks(merged).zip(shown.chunks(merged));
        let rate = |(costs, intervals): (&[u64], &[Interval])| {
            let millis: u64 = intervals.iter().map(|interval| interval.covered_ms).sum();
            costs.iter().map(|cost| *cost as f64).sum::<f64>() * 1e3 / millis.max(1) as f64
        };
        columns.map(rate).collect()
    };
    let rates: Vec<_> = rows.iter().map(rates).collect();
    let highest = rates.iter().flatten().copied().fold(0.0, f64::max);
    // A row with only the palest cells says nothing.
    let stands_out = |(_, rates): &(_, &Vec<f64>)| rates.iter().any(|it| shade(*it, highest) > 1);
    let rows = rows.iter().zip(&rates).filter(stands_out).map(|(row, rates)| {
        let cells = rates.iter().zip(shown.chunks(merged)).map(|(rate, intervals)| {
            let (time, cost) =
                (units::clock(intervals[0].begun_ms), units::size(units::whole(*rate)));
            json!([shade(*rate, highest), format!("{time}: {cost}/s")])
        });
        json!({
            "prefix": units::key(&row.prefix),
            "link": link("keys", &[("prefix", &row.prefix)]),
            "cells": cells.collect::<Vec<_>>(),
        })
    });
    rows.collect()
}

/// The scale is logarithmic, so that one flood does not make all other cells look empty.
fn shade(rate: f64, highest: f64) -> u64 {
    let faded = (rate / highest).log(PALEST).clamp(0.0, 1.0);
    if rate > 0.0 { units::whole(SHADES - faded * (SHADES - 1.0)) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_idle_cell_is_empty() {
        assert_eq!([0.0, 1e-9, 1.0, 31.6, 1000.0].map(|rate| shade(rate, 1000.0)), [0, 1, 1, 4, 7]);
        assert_eq!(shade(0.0, 0.0), 0);
    }

    #[test]
    fn an_hour_fits_into_the_columns_and_an_unfinished_one_is_no_paler() {
        let interval = |at: u64| Interval {
            begun_ms: at * 10_000,
            covered_ms: if at == 359 { 1000 } else { 10_000 },
            ..Interval::default()
        };
        let intervals: Vec<_> = (0..360).map(interval).collect();
        let costs = intervals.iter().map(|interval| interval.covered_ms).collect();
        let heat = vec![Heat { prefix: "a/".into(), costs }];
        let values = values(&LoadReply { intervals, heat, ..LoadReply::default() });
        let cells = values["heat"][0]["cells"].as_array().unwrap();
        assert_eq!((cells.len(), &cells[59]), (60, &json!([7, "00:59:00: 1.0 kB/s"])));
    }
}
