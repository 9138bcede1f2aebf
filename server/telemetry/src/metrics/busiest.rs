//! Gauges of this member's busiest clients and prefixes in the last minute. They name users and keys, so they are not in
//! the registry with all other metrics.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::ledger::{Line, Prefix, Window};

/// The time over which the rates are averaged.
pub(super) const SECONDS: u32 = 60;

/// The number of clients, and of prefixes, that are shown.
pub(super) const SHOWN: usize = 10;

/// The end of each gauge's name, and its help text.
const GAUGES: [(&str, &str); 7] = [
    ("cost_per_second", "Bytes, with an equivalent for requests, keys and watches, a second"),
    ("requests_per_second", "Requests a second"),
    ("received_bytes_per_second", "Bytes of requests a second"),
    ("sent_bytes_per_second", "Bytes of responses a second"),
    ("refusals_per_second", "Requests a second that ended with an error"),
    ("waiting_requests", "Mean number of requests that waited for their turn or for memory"),
    ("watches", "Open watches"),
];

type Labels = Vec<(&'static str, String)>;

/// The gauges for a window of the ledger, and the counter for its most written prefixes.
pub(super) fn registry(window: &Window, written: &[(Prefix, u64)]) -> Registry {
    // Names need not be text, and two names must not get the same label.
    let label = |name: &[u8]| name.escape_ascii().to_string();
    let clients = window.clients(SHOWN).into_iter().map(|line| {
        let fields = line.name.fields().map(|field| label(field.as_bytes()));
        let labels = ["user", "certificate", "address"].into_iter().zip(fields).collect();
        (labels, values(&line, window.covered_ms))
    });
    let prefixes = window.prefixes(SHOWN).into_iter().map(|line| {
        (vec![("prefix", label(line.name.as_bytes()))], values(&line, window.covered_ms))
    });
    let mut registry = Registry::default();
    register(&mut registry, "client", &clients.collect::<Vec<_>>());
    register(&mut registry, "prefix", &prefixes.collect::<Vec<_>>());
    let writes: Family<Labels, Counter> = Family::default();
    for (prefix, count) in written {
        writes.get_or_create(&vec![("prefix", label(prefix.as_bytes()))]).inc_by(*count);
    }
    let help = "Writes of this member's clients below the ten prefixes with the most";
    registry.register("kvd_hot_prefix_writes", help, writes);
    registry
}

fn register(registry: &mut Registry, by: &str, lines: &[(Labels, [f64; GAUGES.len()])]) {
    for (at, (name, help)) in GAUGES.into_iter().enumerate() {
        let family: Family<Labels, Gauge<f64, AtomicU64>> = Family::default();
        for (labels, values) in lines {
            family.get_or_create(labels).set(values[at]);
        }
        let help = format!("{help}, for each {by} among the ten busiest of the last minute");
        registry.register(format!("kvd_top_{by}_{name}"), help, family);
    }
}

/// In the order of [`GAUGES`].
fn values<N>(line: &Line<N>, covered_ms: u64) -> [f64; GAUGES.len()] {
    let rate = |sum: u64| sum as f64 * 1000.0 / covered_ms.max(1000) as f64;
    let usage = line.usage;
    [
        rate(usage.cost),
        rate(usage.requests),
        rate(usage.bytes_in),
        rate(usage.bytes_out),
        rate(usage.refusals),
        rate(usage.waiting_us) / 1e6,
        line.watches as f64,
    ]
}
