//! Runs kvbench and reads its report.

use std::fs;
use std::path::Path;
use std::process::Output;

use anyhow::{Context, Result};
use kvd_kit::cluster::{Program, memory_folder};
use kvd_kit::{programs, running, wait};
use serde_json::Value;

/// Errors of kvbench that only mean that the machine is busy.
const TOO_BUSY: [&str; 3] = [
    // If granting takes too long, the last leases are shorter than a server allows, or the quiet window is over.
    "seconds, granted",
    "give --ttl",
    // A member did not run for an election timeout.
    "no member leads",
];

/// Runs a test with the argument that names kvd, and then with the one that names etcd.
pub(crate) fn on_both_stores(test: impl Fn(String) -> Result<()>) -> Result<()> {
    for store in [Program::kvd()?, Program::etcd()?] {
        test(format!("--target=store={}", store.path().display())).context(format!("{store:?}"))?;
    }
    Ok(())
}

/// Runs kvbench with arguments that are separated by blanks, and then `more`.
pub(crate) fn kvbench(folder: &Path, line: &str, more: &[String]) -> Result<Output> {
    let mut command = programs::command(programs::kvbench()?);
    command.args(line.split(' ')).args(more).args(["--allow-tmpfs", "--folder"]).arg(folder);
    running::output(command.arg("--results").arg(folder.join("results")), b"")
}

/// The report of a run, which must succeed and leave only its results. Returns an error only if the windows were too
/// short for this machine.
pub(crate) fn report(line: &str, more: &[String]) -> Result<Value> {
    let folder = memory_folder()?;
    let output = kvbench(folder.path(), line, more)?;
    let told = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(!TOO_BUSY.iter().any(|sign| told.contains(sign)), "{told}");
    assert!(output.status.success(), "{line}: {told}");
    assert_eq!(fs::read_dir(folder.path())?.count(), 1, "{line} leaves files");
    let mut files = fs::read_dir(folder.path().join("results"))?.flatten().map(|file| file.path());
    let json = files.find(|path| path.extension().is_some_and(|extension| extension == "json"));
    Ok(serde_json::from_slice(&fs::read(json.context("a report")?)?)?)
}

/// Repeats a measurement with windows that are 1, 2, 4, … times as long, because a short window on a busy machine can
/// have too few samples. The measurement returns an error in that case, and panics on any other failure.
pub(crate) fn with_enough_samples(measure: impl Fn(u32) -> Result<()>) -> Result<()> {
    let mut times = 0;
    wait::ok("the windows have enough samples", || {
        times = (2 * times).clamp(1, 16);
        measure(times)
    })
}

/// The argument for a window of `times` times so many seconds.
pub(crate) fn seconds(seconds: f64, times: u32) -> String {
    format!("--seconds={}", seconds * f64::from(times))
}

/// The rows of a report, which must be so many.
pub(crate) fn rows(report: &Value, count: usize) -> &[Value] {
    let rows = report["rows"].as_array().expect("a report has rows");
    assert_eq!(rows.len(), count, "{report}");
    rows
}
