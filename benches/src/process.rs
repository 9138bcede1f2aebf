//! Figures from the kernel about a process: CPU time, memory, bytes written.
//!
//! They cover the whole process, threads included. If the process is gone, that is an error, not
//! zero.

use std::fs;

use anyhow::{Context, Result};

/// Consumption of one or more processes at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// User and system time, seconds.
    pub(crate) cpu_seconds: f64,
    /// Resident memory, bytes.
    pub(crate) resident_bytes: u64,
    /// The most resident memory since the process started, bytes.
    pub(crate) peak_bytes: u64,
    /// Bytes written to block devices (`write_bytes` of /proc/PID/io). On ext4 it counts whole
    /// folios, so it is an upper bound; the device's own counter is more exact.
    pub(crate) written_bytes: u64,
}

impl Usage {
    /// Sum over these processes.
    pub(crate) fn of_all(pids: &[u32]) -> Result<Self> {
        let mut sum = Self::default();
        for &pid in pids {
            let one = Self::of(pid).with_context(|| format!("process {pid}"))?;
            sum.cpu_seconds += one.cpu_seconds;
            sum.resident_bytes += one.resident_bytes;
            sum.peak_bytes += one.peak_bytes;
            sum.written_bytes += one.written_bytes;
        }
        Ok(sum)
    }

    /// Of one process.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        // Only the owner may read it; without it, one column of the report is zero.
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        Ok(Self {
            cpu_seconds: cpu_seconds(&stat).context("/proc/PID/stat in an unknown form")?,
            resident_bytes: field(&status, "VmRSS:").unwrap_or(0) * 1024,
            peak_bytes: field(&status, "VmHWM:").unwrap_or(0) * 1024,
            written_bytes: field(&io, "write_bytes:").unwrap_or(0),
        })
    }
}

/// The memory of a process, in which a page that it shares with others counts in part.
pub(crate) fn proportional_bytes(pid: u32) -> Result<u64> {
    let sums = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    Ok(field(&sums, "Pss:").context("/proc/PID/smaps_rollup in an unknown form")? * 1024)
}

/// Processor time of one thread.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ThreadUsage {
    /// Its number, which no other thread has meanwhile.
    pub(crate) id: u32,
    /// Its name, up to 15 bytes.
    pub(crate) name: String,
    /// User and system time, seconds.
    pub(crate) cpu_seconds: f64,
}

/// The threads of a process.
pub(crate) fn threads_of(pid: u32) -> Result<Vec<ThreadUsage>> {
    let mut threads = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
        let folder = entry?.path();
        let id = folder.file_name().and_then(|name| name.to_str()?.parse().ok());
        // A thread may end while the folder is read.
        let (Ok(name), Ok(times)) =
            (fs::read_to_string(folder.join("comm")), fs::read_to_string(folder.join("schedstat")))
        else {
            continue;
        };
        let nanos = times.split_ascii_whitespace().next().and_then(|time| time.parse::<u64>().ok());
        threads.push(ThreadUsage {
            id: id.context("a thread has a number")?,
            name: name.trim_end().to_owned(),
            cpu_seconds: nanos.context("/proc/PID/task/TID/schedstat in an unknown form")? as f64
                / 1e9,
        });
    }
    Ok(threads)
}

/// Fields 14 and 15 of /proc/PID/stat (proc_pid_stat(5)), counted after the command's name, which
/// may contain spaces and brackets.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    let ticks_per_second = u32::try_from(rustix::param::clock_ticks_per_second()).ok()?;
    Some((f64::from(user) + f64::from(system)) / f64::from(ticks_per_second))
}

/// The first number after `name` in a file of `name value` lines.
fn field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_behind_a_name_with_brackets() {
        let stat = "42 (a) b (c)) S 1 1 1 0 -1 4194304 100 0 0 0 150 50 0 0 20 0 3 0 100 0 0";
        assert_eq!(cpu_seconds(stat), Some(2.0));
        assert_eq!(cpu_seconds("42 (cut"), None);
    }

    #[test]
    fn this_process_has_memory() {
        let usage = Usage::of(std::process::id()).unwrap();
        assert!(usage.resident_bytes > 100_000, "{usage:?}");
    }

    #[test]
    fn a_thread_is_known_by_its_name() {
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let busy = std::thread::Builder::new().name("busy".to_owned());
        let busy = busy.spawn(move || stopped.recv()).unwrap();
        let is_there = || {
            let threads = threads_of(std::process::id()).unwrap();
            threads.iter().any(|thread| thread.name == "busy")
        };
        // The thread names itself after it has started.
        while !is_there() {
            std::thread::yield_now();
        }
        drop(stop);
        busy.join().unwrap().unwrap_err();
    }

    #[test]
    fn a_field_is_found_at_the_start_of_its_line() {
        let text = "read_bytes: 1\nwrite_bytes: 4096\ncancelled_write_bytes: 7\n";
        assert_eq!(field(text, "write_bytes:"), Some(4096));
        assert_eq!(field(text, "bytes:"), None);
    }
}
