//! Times that were measured several times.

use std::env;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::fs::statvfs;
use tempfile::TempDir;

/// Names how often each fault is repeated.
const RUNS: &str = "KVD_LAB_RUNS";

/// How often each fault is repeated: once, unless `KVD_LAB_RUNS` is set.
pub(crate) fn runs() -> Result<usize> {
    let Ok(runs) = env::var(RUNS) else { return Ok(1) };
    runs.parse().with_context(|| format!("{RUNS}={runs} is not a number"))
}

/// A folder for the members' data: in memory, if 4 GiB are free there. On a shared disk, one sync can take longer than
/// a whole failover may.
pub(crate) fn data_folder() -> std::io::Result<TempDir> {
    let has_room = statvfs("/dev/shm").is_ok_and(|it| it.f_bavail * it.f_frsize >= (4 << 30));
    if has_room { TempDir::new_in("/dev/shm") } else { TempDir::new() }
}

/// The times of one kind of fault.
pub(crate) struct Measured {
    fault: &'static str,
    limit: Duration,
    times: Vec<Duration>,
}

impl Measured {
    pub(crate) fn new((fault, limit): (&'static str, Duration)) -> Self {
        Self { fault, limit, times: Vec::new() }
    }

    pub(crate) fn add(&mut self, time: Duration) {
        eprintln!("{}: {time:.2?}", self.fault);
        self.times.push(time);
    }

    /// Prints the median and the longest time, which must be within the limit. A single time may be twice as long, because
    /// a busy machine can delay it.
    pub(crate) fn judge(&self) -> Result<()> {
        let mut times = self.times.clone();
        times.sort();
        let longest = times.last().context("it was measured")?;
        let median = times[times.len() / 2];
        let (fault, runs) = (self.fault, times.len());
        let limit = if runs == 1 { 2 * self.limit } else { self.limit };
        eprintln!("{fault}, {runs} runs: median {median:.2?}, longest {longest:.2?}");
        ensure!(*longest <= limit, "{fault}: {longest:.2?} is more than {limit:?}");
        Ok(())
    }
}
