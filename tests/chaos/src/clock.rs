//! Makes the wall clock of one child process jump and drift.
//!
//! glibc and Go both read the time through the vDSO, a small library that the kernel maps into each process. This
//! module redirects the vDSO's time functions to code that adds the skew. A write through `/proc/PID/mem` goes to a
//! private copy of the page, so other processes keep the true time. Monotonic clocks stay true, because the kernel
//! compares timeouts with its own clock. So do file times, and times that a program reads with a direct system call.

mod code;
mod target;
mod vdso;

use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use self::target::Target;
use self::vdso::Vdso;

/// 100 years. The skewed time must fit into 63 bits of nanoseconds.
const MAX_OFFSET_MS: u64 = 100 * 365 * 24 * 3600 * 1000;
const MAX_DRIFT_PERCENT: u64 = 100_000;

/// How a wall clock differs from the true one. The default is the true clock.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Skew {
    /// The clock is ahead by this, or behind if it is negative. It never shows a time before 1970.
    pub offset_ms: i64,
    /// The clock gains this share of the time since [`set`]. At -100 it stands still; below that it runs backwards.
    pub drift_percent: i64,
}

/// Replaces the skew of a descendant of this process. The skew lasts until the process ends or calls exec.
///
/// The caller sends `SIGSTOP` before and `SIGCONT` afterwards. If a thread has stopped inside the bytes that must
/// change, the process runs for another moment and is stopped again.
pub fn set(pid: u32, skew: Skew) -> Result<()> {
    ensure!(cfg!(target_arch = "x86_64"), "clock faults are only supported on x86-64");
    ensure!(skew.offset_ms.unsigned_abs() <= MAX_OFFSET_MS, "the offset exceeds 100 years");
    ensure!(
        skew.drift_percent.unsigned_abs() <= MAX_DRIFT_PERCENT,
        "the drift exceeds {MAX_DRIFT_PERCENT}%"
    );
    patch(pid, skew).with_context(|| format!("setting the clock of process {pid}"))
}

/// Fails if this processor or kernel does not allow [`set`]. Tries it on a temporary child.
pub fn ensure_supported() -> Result<()> {
    let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().context("running cat")?;
    let result = Target::new(child.id())
        .and_then(|target| target.signal(Signal::STOP))
        .and_then(|()| set(child.id(), Skew { offset_ms: 1, drift_percent: 0 }));
    child.kill()?;
    child.wait()?;
    result.context("clock faults are not available on this system")
}

fn patch(pid: u32, skew: Skew) -> Result<()> {
    // All 64-bit processes have the same vDSO, so this process's copy provides the original bytes.
    let vdso = Vdso::own()?;
    let target = Target::new(pid)?;
    target.wait_until_stopped()?;
    let start = vdso::locate(&pid.to_string())?.start;
    let code_at = vdso.free_space(code::BYTES)?;
    let hooks = code::hooks(&vdso, code_at)?;
    // A thread at the start of a jump is safe. A thread inside it would resume in the middle of an instruction.
    let inside = |hook: &code::Hook| start + hook.at + 1..start + hook.at + code::JUMP_BYTES;
    target.stop_outside(&hooks.iter().map(inside).collect::<Vec<_>>())?;

    let memory = target.memory()?;
    vdso.ensure_same(&memory, start)?;
    let write = |at: u64, bytes: &[u8]| {
        memory.write_all_at(bytes, start + at).context("the kernel refused the write to the vDSO")
    };
    // The code stays after the true clock is restored, because a thread may have stopped in it.
    write(code_at, &code::with_skew(skew, now_ns()?))?;
    for hook in &hooks {
        let original = vdso.bytes(hook.at, code::JUMP_BYTES)?;
        write(hook.at, if skew == Skew::default() { original } else { &hook.jump })?;
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the drift is relative to the true wall clock")]
fn now_ns() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos().try_into()?)
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests;
