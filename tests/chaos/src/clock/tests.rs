//! Changes the clock of a shell that prints its time on request.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{self, Child};

use super::*;

const HOUR_MS: i64 = 3_600_000;
const TRUE_TIME: Skew = Skew { offset_ms: 0, drift_percent: 0 };

struct Shell(Child);

impl Shell {
    fn start() -> Result<Self> {
        let mut bash = Command::new("bash");
        bash.env("LC_ALL", "C").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = Self(bash.spawn()?);
        shell.ensure_offset(0)?;
        Ok(shell)
    }

    fn set(&self, skew: Skew) -> Result<()> {
        let target = Target::new(self.0.id())?;
        target.signal(Signal::STOP)?;
        set(self.0.id(), skew)?;
        target.signal(Signal::CONT)
    }

    /// Runs a command that prints a number.
    fn number(&mut self, command: &str) -> Result<i64> {
        writeln!(self.0.stdin.as_mut().context("no input")?, "{command}")?;
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        Ok(line.trim().parse()?)
    }

    fn microseconds(&mut self) -> Result<i64> {
        self.number("echo ${EPOCHREALTIME/./}")
    }

    fn ensure_offset(&mut self, offset_ms: i64) -> Result<()> {
        let before = now_ns()? / 1000 + offset_ms * 1000;
        let shown = self.microseconds()?;
        let seconds = self.number("printf '%(%s)T\\n' -1")?;
        let after = now_ns()? / 1000 + offset_ms * 1000;
        ensure!((before..=after).contains(&shown), "{shown} is not in {before}..={after}");
        // The true `time` uses the coarse clock, which lags.
        ensure!((before / 1_000_000 - 1..=after / 1_000_000).contains(&seconds), "{seconds}");
        Ok(())
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_clock_of_one_process_jumps_and_returns() -> Result<()> {
    ensure_supported()?;
    let (mut shell, mut other) = (Shell::start()?, Shell::start()?);
    for offset_ms in [HOUR_MS, -HOUR_MS - 1, 0, 1_500, 0] {
        shell.set(Skew { offset_ms, ..TRUE_TIME })?;
        shell.ensure_offset(offset_ms)?;
        other.ensure_offset(0)?;
    }
    Ok(())
}

#[test]
fn the_clock_drifts_from_the_moment_of_the_call() -> Result<()> {
    let mut shell = Shell::start()?;
    for drift_percent in [900, -100, -300] {
        let before = now_ns()? / 1000;
        shell.set(Skew { drift_percent, ..TRUE_TIME })?;
        let after = now_ns()? / 1000;
        shell.number("sleep 0.1; echo 0")?;
        let (early, shown, late) = (now_ns()? / 1000, shell.microseconds()?, now_ns()? / 1000);
        let gains = [early - after - 1, late - before + 1].map(|us| us * drift_percent / 100);
        let expected = early + gains[0].min(gains[1])..=late + gains[0].max(gains[1]);
        ensure!(expected.contains(&shown), "{shown} is not in {expected:?}");
    }
    Ok(())
}

#[test]
fn exec_restores_the_clock_until_the_next_call() -> Result<()> {
    let mut shell = Shell::start()?;
    let ahead = Skew { offset_ms: HOUR_MS, ..TRUE_TIME };
    shell.set(ahead)?;
    shell.number("exec bash -c 'echo 0; exec bash'")?;
    shell.ensure_offset(0)?;
    shell.set(ahead)?;
    shell.ensure_offset(HOUR_MS)
}

#[test]
fn extreme_skews_and_the_own_process_are_refused() -> Result<()> {
    let shell = Shell::start()?;
    ensure!(shell.set(Skew { offset_ms: i64::MIN, ..TRUE_TIME }).is_err());
    ensure!(shell.set(Skew { drift_percent: i64::MAX, ..TRUE_TIME }).is_err());
    ensure!(Target::new(process::id()).is_err());
    Ok(())
}
