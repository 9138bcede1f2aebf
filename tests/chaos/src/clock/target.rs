//! The process whose clock changes: its ancestry, its threads and its memory.

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{process, thread};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_micros(200);
const STOP_ATTEMPTS: usize = 100;

/// A descendant of this process.
pub(super) struct Target {
    pid: u32,
}

impl Target {
    /// Refuses other processes, so that a wrong or reused id does no harm.
    pub(super) fn new(pid: u32) -> Result<Self> {
        let mut ancestor = pid;
        while ancestor != 0 {
            ancestor = status(Path::new(&format!("/proc/{ancestor}")), "PPid:")?.parse()?;
            if ancestor == process::id() {
                return Ok(Self { pid });
            }
        }
        bail!("it is not a descendant of this process")
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(self.pid.try_into()?).context("invalid process id")?;
        Ok(kill_process(pid, signal)?)
    }

    pub(super) fn memory(&self) -> Result<File> {
        let path = format!("/proc/{}/mem", self.pid);
        File::options().read(true).write(true).open(&path).context(format!("opening {path}"))
    }

    /// Waits until `SIGSTOP` has reached all threads. Returns the addresses at which they will resume.
    pub(super) fn wait_until_stopped(&self) -> Result<Vec<u64>> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            match self.resume_addresses() {
                Ok(Some(addresses)) => return Ok(addresses),
                Ok(None) => {}
                // A thread ended after it was listed.
                Err(error) if is_gone(&error) && Self::new(self.pid).is_ok() => {}
                Err(error) => return Err(error),
            }
            ensure!(Instant::now() < deadline, "it did not stop within {STOP_TIMEOUT:?}");
            thread::park_timeout(POLL_INTERVAL);
        }
    }

    /// Resumes and stops the process until no thread is at one of these addresses.
    pub(super) fn stop_outside(&self, ranges: &[Range<u64>]) -> Result<()> {
        let is_inside = |address| ranges.iter().any(|range| range.contains(&address));
        for _ in 0..STOP_ATTEMPTS {
            if !self.wait_until_stopped()?.into_iter().any(is_inside) {
                return Ok(());
            }
            self.signal(Signal::CONT)?;
            thread::park_timeout(POLL_INTERVAL);
            self.signal(Signal::STOP)?;
        }
        bail!("a thread keeps stopping at the start of a time function")
    }

    /// Returns `None` while a thread can still run the program's code.
    fn resume_addresses(&self) -> Result<Option<Vec<u64>>> {
        let mut addresses = Vec::new();
        let mut is_stopping = false;
        for task in fs::read_dir(format!("/proc/{}/task", self.pid))? {
            let task = task?.path();
            match status(&task, "State:")?.as_str() {
                "T" | "t" => is_stopping = true,
                // The thread waits for a disk. If another thread has stopped, this one stops before it leaves the kernel.
                "D" => {}
                "Z" | "X" => continue,
                _ => return Ok(None),
            }
            let registers =
                fs::read_to_string(task.join("syscall")).context("reading registers")?;
            // The last word is the instruction pointer, or "running".
            let Some((_, address)) = registers.trim().rsplit_once("0x") else { return Ok(None) };
            addresses.push(u64::from_str_radix(address, 16)?);
        }
        ensure!(!addresses.is_empty(), "it has ended");
        Ok(is_stopping.then_some(addresses))
    }
}

/// The first word of a field in the `status` file of a process or thread.
fn status(directory: &Path, field: &str) -> Result<String> {
    let path = directory.join("status");
    let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    let word = text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Ok(word.with_context(|| format!("{} lacks {field}", path.display()))?.to_owned())
}

fn is_gone(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref().and_then(Errno::from_io_error), Some(Errno::NOENT | Errno::SRCH))
}
