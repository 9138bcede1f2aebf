//! A child process that cannot hang a test: it is killed after [`TIMEOUT`], and when it is dropped.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::TIMEOUT;

/// A process that a test has started.
#[derive(Debug)]
pub struct Running {
    child: Child,
    stdout: Option<BufReader<ChildStdout>>,
    /// Dropping it cancels the kill after the timeout.
    watchdog: Option<SyncSender<()>>,
}

impl Running {
    /// Starts the command. The caller chooses which streams are piped.
    pub fn start(command: &mut Command) -> anyhow::Result<Self> {
        let mut child = command.spawn().with_context(|| format!("starting {command:?}"))?;
        let (pid, name) = (Pid::from_child(&child), command.get_program().to_owned());
        let (watchdog, cancelled) = sync_channel(0);
        thread::spawn(move || {
            if cancelled.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                eprintln!("{} hangs, and is killed", name.display());
                let _ended_already = kill_process(pid, Signal::KILL);
            }
        });
        let stdout = child.stdout.take().map(BufReader::new);
        Ok(Self { child, stdout, watchdog: Some(watchdog) })
    }

    /// The ID of the process.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        ensure!(self.watchdog.is_some(), "the process has ended");
        Ok(kill_process(self.pid(), signal)?)
    }

    /// Takes the piped standard input. Dropping it closes the pipe.
    pub fn stdin(&mut self) -> anyhow::Result<ChildStdin> {
        self.child.stdin.take().context("stdin is not piped")
    }

    /// Waits for the next `count` lines of the piped standard output. Fails if the output ends before.
    pub fn lines(&mut self, count: usize) -> anyhow::Result<String> {
        let stdout = self.stdout.as_mut().context("stdout is not piped")?;
        let mut lines = String::new();
        for _ in 0..count {
            ensure!(stdout.read_line(&mut lines)? > 0, "expected {count} lines: {lines:?}");
        }
        Ok(lines)
    }

    /// Whether the process has not ended yet.
    pub fn is_running(&mut self) -> anyhow::Result<bool> {
        let is_running = self.child.try_wait()?.is_none();
        self.watchdog.take_if(|_| !is_running);
        Ok(is_running)
    }

    /// Waits until the process has ended.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        let status = self.child.wait()?;
        self.watchdog = None;
        Ok(status)
    }

    /// Waits until the process has ended, and returns the unread rest of its piped output.
    pub fn finish(mut self) -> anyhow::Result<Output> {
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let errors = self.child.stderr.take();
        thread::scope(|scope| {
            // Both pipes are read at once, because the process stops while either is full.
            let errors = scope.spawn(|| errors.map(|mut pipe| pipe.read_to_end(&mut stderr)));
            self.stdout.as_mut().map(|pipe| pipe.read_to_end(&mut stdout)).transpose()?;
            errors.join().expect("reading does not panic").transpose()
        })?;
        Ok(Output { status: self.wait()?, stdout, stderr })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _status = self.child.wait();
    }
}

/// Runs a command to its end with this standard input, which must fit into a pipe unless the command reads all of it
/// before it prints.
pub fn output(command: &mut Command, input: &[u8]) -> anyhow::Result<Output> {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = Running::start(piped)?;
    // A command that reads no input may have ended already.
    let _written = running.stdin()?.write_all(input);
    running.finish()
}
