//! Processes that a test starts beside its cluster.

use std::fs;
use std::net::TcpListener;
use std::ops::Range;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};

/// A port that is free now, on all addresses.
pub fn free_port() -> anyhow::Result<u16> {
    // Linux gives higher ports to outgoing connections, which would take one between this check and its use.
    const PORTS: Range<u32> = 10_000..30_000;
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let next = || {
        let number = std::process::id() % 200 * 100 + TAKEN.fetch_add(1, Ordering::Relaxed);
        u16::try_from(PORTS.start + number % (PORTS.end - PORTS.start)).ok()
    };
    let mut ports = std::iter::from_fn(next).take(PORTS.len());
    ports.find(|port| TcpListener::bind(("0.0.0.0", *port)).is_ok()).context("no port is free")
}

/// A process that is killed at the end of its test.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

impl Process {
    /// Starts the command.
    pub fn spawn(command: &mut Command) -> anyhow::Result<Self> {
        Ok(Self(command.spawn()?))
    }

    /// The id of the process.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Kills its children, because some may ignore that their terminal was closed.
    pub fn end_children(&self) -> anyhow::Result<()> {
        let id = self.0.id();
        for child in
            fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?.split_whitespace()
        {
            let child = Pid::from_raw(child.parse()?).context("a process has an id")?;
            kill_process(child, Signal::TERM)?;
        }
        Ok(())
    }

    /// Sends a signal.
    pub fn tell(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.0.id())?).context("a process has an id")?;
        Ok(kill_process(pid, signal)?)
    }
}

/// The maximum resident memory of a process so far, in bytes.
pub fn peak_resident_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = line.and_then(|line| line.trim().strip_suffix(" kB"));
    let kibibytes: u64 = kibibytes.context("the kernel tells the peak")?.trim().parse()?;
    Ok(kibibytes * 1024)
}
