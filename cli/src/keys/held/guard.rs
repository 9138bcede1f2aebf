//! The guard: runs the command in its own process group. It ends the group if kvctl tells it to, if kvctl does not
//! extend the deadline in time, or if kvctl is gone.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use clap::Args;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::orders::{Order, now};
use crate::command::{Invocation, RunLocally};
use crate::failure::Failure;
use crate::output::Outcome;
use crate::system::{ending, not_started};

/// The command by which kvctl starts the guard; users never type it.
pub(crate) const NAME: &str = "__guard";
/// How long the remaining processes of a group have to end after SIGTERM.
const LAST_WORDS: Duration = Duration::from_secs(2);
/// Pause between two checks whether a group is gone.
const LOOK: Duration = Duration::from_millis(10);

/// Internal: stops a command of `lock` or `elect` in time
#[derive(Args)]
#[command(hide = true)]
pub(crate) struct Guard {
    /// The pipes for orders and for the report, and the command
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// An event for the guard.
enum Event {
    Order(Order),
    /// kvctl is gone.
    Abandoned,
    Ended(io::Result<ExitStatus>),
}

impl RunLocally for Guard {
    fn run(self, _: Invocation) -> Result<Outcome, Failure> {
        let [orders, report, program, arguments @ ..] = self.arguments.as_slice() else {
            return Err(Failure::bad_args("lock and elect run this"));
        };
        let pipe = |pipe: &OsString| Path::new("/proc/self/fd").join(pipe);
        let orders = File::open(pipe(orders))?;
        let mut report = File::options().write(true).open(pipe(report))?;
        let (sender, events) = sync_channel(16);
        let heard = sender.clone();
        std::thread::spawn(move || listen(orders, &heard));
        // kvctl wrote this order before it started this process. The command may begin only if the order allows it.
        let first = match events.recv() {
            Ok(Event::Order(Order::Until { asked, killed })) if now() < asked => (asked, killed),
            _ => return Err(Failure::error("the lease has ended, or may have")),
        };
        let mut command = Command::new(program);
        if io::stdin().is_terminal() {
            // A background process group that reads from the terminal would be stopped.
            command.stdin(Stdio::null());
        }
        let child = command.args(arguments).process_group(0).spawn();
        let mut child = child.map_err(|error| Failure::error(not_started(program, &error)))?;
        let group = Pid::from_child(&child);
        // If this fails, kvctl is gone; the guard learns that from the other pipe.
        let _heard = writeln!(report, "{}", group.as_raw_nonzero());
        std::thread::spawn(move || sender.send(Event::Ended(child.wait())));
        let status = attend(group, first, &events)?;
        if status.success() {
            return Ok(Outcome::printed(""));
        }
        let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX);
        Err(Failure { code, ..Failure::error(ending(status)) })
    }
}

fn listen(pipe: File, events: &SyncSender<Event>) {
    for line in BufReader::new(pipe).lines().map_while(Result::ok) {
        if let Some(order) = Order::parse(&line)
            && events.send(Event::Order(order)).is_err()
        {
            return;
        }
    }
    // An error means that the guard is about to end itself.
    let _ending = events.send(Event::Abandoned);
}

/// Waits until the command and its whole group have ended.
fn attend(
    group: Pid,
    (mut asked, mut killed): (Duration, Duration),
    events: &Receiver<Event>,
) -> io::Result<ExitStatus> {
    let mut was_asked = false;
    loop {
        let next = if was_asked { killed } else { asked };
        match events.recv_timeout(next.saturating_sub(now())) {
            Ok(Event::Order(Order::Until { asked: at, killed: end })) if !was_asked => {
                (asked, killed) = (at, end);
            }
            // Once the group was asked to end, its deadline can only become earlier.
            Ok(Event::Order(Order::Until { killed: end, .. })) => killed = killed.min(end),
            Ok(Event::Order(Order::Signal(number))) => {
                Signal::from_named_raw(number).into_iter().for_each(|signal| tell(group, signal));
            }
            Ok(Event::Abandoned) => {
                (asked, killed) = (now(), killed.min(now() + LAST_WORDS));
            }
            Ok(Event::Ended(status)) => {
                end_rest(group, killed);
                return status;
            }
            Err(RecvTimeoutError::Timeout) if !was_asked => {
                was_asked = true;
                tell(group, Signal::TERM);
            }
            Err(_) => {
                tell(group, Signal::KILL);
                killed = Duration::MAX;
            }
        }
    }
}

/// Ends the processes that the command left behind in its group.
fn end_rest(group: Pid, killed: Duration) {
    tell(group, Signal::TERM);
    until_gone(group, killed.min(now() + LAST_WORDS));
    kill(group);
}

/// Kills a group and waits until it is gone. Some processes may be stuck in the kernel, and some wait only to be reaped
/// by their parent; the wait for those is short.
pub(super) fn kill(group: Pid) {
    tell(group, Signal::KILL);
    until_gone(group, now() + LAST_WORDS);
}

fn until_gone(group: Pid, end: Duration) {
    while test_kill_process_group(group).is_ok() && now() < end {
        std::thread::park_timeout(LOOK);
    }
}

/// Sends a signal to a group; ignores a group that is gone already.
fn tell(group: Pid, signal: Signal) {
    let _gone = kill_process_group(group, signal);
}
