//! `check perf`: whether the cluster keeps up with a steady load.

use std::time::Duration;

use super::load::{Figures, Load, Size};
use super::{Options, expect_none};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;

const DURATION: Duration = Duration::from_secs(60);
const SLOWEST_SECONDS_MAX: f64 = 0.5;
const DEVIATION_SECONDS_MAX: f64 = 0.1;
/// The part of the load that the cluster must carry.
const RATE_MIN: f64 = 0.9;

pub(super) async fn run(
    global: &Global,
    options: &Options,
    prefix: &str,
) -> Result<Outcome, Failure> {
    let size = options.size()?;
    let client = global.client()?;
    expect_none(&client, prefix).await?;
    let load = Load {
        prefix: prefix.to_owned(),
        key_bytes: 256,
        value_bytes: 1024,
        writes: None,
        pace: Some((rate(size), DURATION)),
    };
    let figures = options.run(load, global, &client).await?;
    let cleaned = options.clean_up(&client, prefix).await;
    let (mut lines, passed) = judge(&figures, rate(size));
    if let Err(failure) = cleaned {
        let text = failure.text;
        lines = format!("FAIL: Cleanup failed during key deletion: ERROR({text})\n{lines}");
    }
    Ok(Outcome { code: u8::from(!passed), ..Outcome::printed(lines) })
}

/// Writes per second.
fn rate(size: Size) -> u64 {
    match size {
        Size::Small => 150,
        Size::Medium => 1000,
        Size::Large => 8000,
        Size::Huge => 15_000,
    }
}

/// The lines of the result, and whether the cluster has passed.
fn judge(figures: &Figures, wanted: u64) -> (String, bool) {
    let mut lines = errors(figures);
    let mut passed = lines.is_empty();
    let mut check = |is_good: bool, good: String, bad: String| {
        passed &= is_good;
        lines.push_str(&if is_good { good } else { bad });
        lines.push('\n');
    };
    let rate = figures.rate();
    #[expect(clippy::cast_precision_loss, reason = "it is at most 15,000")]
    let is_fast = rate > wanted as f64 * RATE_MIN;
    let shown = rate.floor() + 1.0;
    check(
        is_fast,
        format!("PASS: Throughput is {shown} writes/s"),
        format!("FAIL: Throughput too low: {shown} writes/s"),
    );
    let slowest = figures.slowest_seconds;
    check(
        slowest <= SLOWEST_SECONDS_MAX,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let deviation = figures.deviation_seconds();
    check(
        deviation <= DEVIATION_SECONDS_MAX,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    lines.push_str(if passed { "PASS\n" } else { "FAIL\n" });
    (lines, passed)
}

/// Lines about writes that failed; empty if there are none.
pub(super) fn errors(figures: &Figures) -> String {
    if figures.errors.is_empty() {
        return String::new();
    }
    let lines = figures.errors.iter();
    let lines = lines.map(|(text, count)| format!("FAIL: ERROR({text}) -> {count}\n"));
    format!("FAIL: too many errors\n{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(seconds: &[f64], took_seconds: u64) -> Figures {
        let took = Duration::from_secs(took_seconds);
        let mut figures = Figures::default();
        figures.took = took;
        seconds.iter().for_each(|seconds| figures.note(*seconds));
        figures
    }

    #[test]
    fn a_cluster_passes_or_fails() {
        let (lines, passed) = judge(&figures(&[0.002; 150], 1), 150);
        let expected = "PASS: Throughput is 151 writes/s\nPASS: Slowest request took 0.002000s\n\
                        PASS: Stddev is 0.000000s\nPASS\n";
        assert_eq!((lines.as_str(), passed), (expected, true));
        let (lines, passed) = judge(&figures(&[0.1, 0.9], 1), 150);
        let expected = "FAIL: Throughput too low: 3 writes/s\nSlowest request took too long: \
                        0.900000s\nStddev too high: 0.400000s\nFAIL\n";
        assert_eq!((lines.as_str(), passed), (expected, false));
    }

    #[test]
    fn one_error_is_too_many() {
        let mut figures = figures(&[0.002; 150], 1);
        figures.errors.insert("etcdserver: mvcc: database space exceeded".to_owned(), 2);
        let (lines, passed) = judge(&figures, 150);
        let first = "FAIL: too many errors\nFAIL: ERROR(etcdserver: mvcc: database space exceeded) \
                     -> 2\nPASS: Throughput";
        assert!(lines.starts_with(first) && lines.ends_with("FAIL\n") && !passed, "{lines}");
    }
}
