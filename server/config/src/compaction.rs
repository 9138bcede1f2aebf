//! How much history automatic compaction keeps. As in etcd, a period that is a bare number means hours.

use std::time::Duration;

use super::args::Given;
use super::{ConfigError, Warning, duration};

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// At least the history of this period.
    Periodic(Duration),
    /// This number of revisions.
    Revisions(i64),
}

/// Reads `--auto-compaction-mode` and `--auto-compaction-retention`; `None` if all history is kept.
///
/// etcd starts with some settings that ask for a compaction and never get one. They get a warning.
pub(super) fn read(
    given: &Given,
    warnings: &mut Vec<Warning>,
) -> Result<Option<AutoCompaction>, ConfigError> {
    let invalid = |message: String| ConfigError::Invalid(message);
    let (mode, retention) =
        (given.text("auto-compaction-mode"), given.text("auto-compaction-retention"));
    if !["periodic", "revision", ""].contains(&mode) {
        return Err(invalid(format!("unknown auto-compaction-mode {mode:?}")));
    }
    let number = retention.parse::<i64>().ok().filter(|number| *number >= 0);
    let period = duration::parse(retention);
    if retention.is_empty() || number == Some(0) || period == Some(Duration::ZERO) {
        return Ok(None);
    }
    let is_negative = retention.strip_prefix('-').and_then(duration::parse).is_some();
    let kept = match (mode, number, period) {
        (_, None, None) if !is_negative => {
            let complaint = complaint(retention);
            return Err(invalid(format!("error parsing CompactionRetention: time: {complaint}")));
        }
        ("revision", Some(revisions), _) => Some(AutoCompaction::Revisions(revisions)),
        ("periodic", Some(hours), _) => {
            let seconds = hours.unsigned_abs().checked_mul(3600);
            seconds.map(|seconds| AutoCompaction::Periodic(Duration::from_secs(seconds)))
        }
        ("periodic", None, period) => period.map(AutoCompaction::Periodic),
        // In the mode `revision`, etcd takes a duration's nanoseconds for a number of revisions.
        _ => None,
    };
    warnings.extend(kept.is_none().then(|| Warning {
        message: "no history is compacted: the mode `periodic` needs a time, and `revision` a number of revisions",
        subject: format!("--auto-compaction-mode={mode} --auto-compaction-retention={retention}"),
    }));
    Ok(kept)
}

/// Go's error text for an invalid duration.
fn complaint(text: &str) -> String {
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.trim_start_matches(['+', '-']);
    while rest.starts_with(is_number) {
        let unit = rest.trim_start_matches(is_number);
        let end = unit.find(is_number).unwrap_or(unit.len());
        match &unit[..end] {
            "" => return format!("missing unit in duration {text:?}"),
            "ns" | "us" | "µs" | "μs" | "ms" | "s" | "m" | "h" => rest = &unit[end..],
            unknown => return format!("unknown unit {unknown:?} in duration {text:?}"),
        }
    }
    format!("invalid duration {text:?}")
}
