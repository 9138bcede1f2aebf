//! The other programs in this binary: a cluster to try out, a demonstration, a proxy, and a virtual address.

mod certificates;
pub mod demo;
pub mod dev;
mod local_cluster;
pub mod proxy;
pub mod vip;

use kvd_config::{LogConfig, LogFormat, LogLevel, LogOutput};

/// Splits a flag into its name and its value, which may be the next word.
fn flag<'a>(word: &'a str, rest: &mut impl Iterator<Item = &'a String>) -> (&'a str, String) {
    let flag = word.trim_start_matches('-');
    match flag.split_once('=') {
        Some((name, value)) => (name, value.to_owned()),
        None => (flag, rest.next().cloned().unwrap_or_default()),
    }
}

/// Writes this program's log to standard error, in the form of a member's log.
fn log_to_stderr() -> anyhow::Result<()> {
    let log = LogConfig {
        level: LogLevel::Info,
        format: LogFormat::Json,
        outputs: vec![LogOutput::Stderr],
        audit: None,
    };
    Ok(kvd_telemetry::logs::install(&log)?)
}
