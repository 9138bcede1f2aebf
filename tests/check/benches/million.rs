//! Measures how long the certificate takes for a million operations of a hundred clients, about six thousand of them
//! with an unknown outcome. Prints the figures, and fails if it takes more than two seconds on a core. An argument sets
//! another number of millions, and the limit grows with it.
//!
//! `cargo bench -p kvd-check --bench million`
#![expect(clippy::print_stdout, reason = "it prints figures")]

#[path = "../tests/check/common/mod.rs"]
#[allow(dead_code, reason = "the benchmark uses only a part")]
mod common;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use common::feed::tell;
use common::{Feed, Shape, generate_into};
use kvd_check::{Checker, Limits};

/// Limit for one operation, in microseconds on a core.
const LIMIT_US: u64 = 2;

const SHAPE: Shape = Shape {
    operations: 1_000_000,
    clients: 100,
    keys: 10,
    watches: 0,
    unknown_ppm: 6_000,
    everything: false,
};

fn main() -> ExitCode {
    let asked =
        std::env::args().filter(|word| word != "--bench").nth(1).and_then(|text| text.parse().ok());
    let shape = Shape { operations: asked.unwrap_or(SHAPE.operations), ..SHAPE };
    let limits = Limits { revisions_kept: 1_000, window_operations: 0, ..Limits::usual() };
    let mut checker = Checker::new(limits);
    let (mut wall, mut cpu) = (Duration::ZERO, Some(Duration::ZERO));
    // Feeds the checker during the generation, while the data is still in the processor's cache.
    let end = generate_into(42, shape, &mut |feeds| {
        // The witness drops the responses.
        let mut sent = Vec::with_capacity(feeds.len());
        let (begun, before) = (Instant::now(), cpu_time());
        for feed in feeds {
            match feed {
                Feed::Witness(member, response) => {
                    checker.witness(member, std::slice::from_ref(&response));
                    sent.push(response);
                }
                feed => tell(&mut checker, feed),
            }
        }
        wall += begun.elapsed();
        cpu = cpu_time().zip(before).and_then(|(after, before)| Some(cpu? + (after - before)));
    });
    let summary = checker.finish(end.ended, &end.finals).expect("a correct history");
    println!("{summary:#?}");
    // Other processes use this machine too, so only the time on a core is meaningful.
    let (took, operations) = (cpu.unwrap_or(wall), summary.operations);
    println!("{took:.2?} on a core, {wall:.2?} in all, for {operations} operations");
    let limit = Duration::from_micros(LIMIT_US * operations);
    if took > limit {
        println!("that is more than {limit:.2?}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// How long this thread has been on a core, if the system tells.
fn cpu_time() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split_whitespace().next()?.parse().ok().map(Duration::from_nanos)
}
