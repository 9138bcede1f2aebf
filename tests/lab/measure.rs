//! Times that were measured several times.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::memory_folder;
use kvd_kit::settings;
use tempfile::TempDir;

/// A folder for the members' data. Repeated runs give the documented figures, so they use a real disk.
pub(crate) fn data_folder() -> Result<TempDir> {
    Ok(if settings::chosen_runs().is_some() { TempDir::new()? } else { memory_folder()? })
}

/// The times of one kind of fault.
pub(crate) struct Measured {
    fault: String,
    limit: Duration,
    times: Vec<Duration>,
}

impl Measured {
    pub(crate) fn new((fault, limit): (impl Into<String>, Duration)) -> Self {
        Self { fault: fault.into(), limit, times: Vec::new() }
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
        let (fault, runs) = (&self.fault, times.len());
        let limit = if runs == 1 { 2 * self.limit } else { self.limit };
        eprintln!("{fault}, {runs} runs: median {median:.2?}, longest {longest:.2?}");
        ensure!(*longest <= limit, "{fault}: {longest:.2?} is more than {limit:?}");
        Ok(())
    }
}
