//! `watch`: prints the changes of keys, and can run a command for every event.
//!
//! Ends when the server ends the watch. With `-i`, reads watch commands from stdin, one per line. A progress request
//! applies to all of these watches.

use std::ffi::OsString;
use std::io::{self, BufRead};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStringExt;
use std::thread;

use bytes::Bytes;
use clap::Args;
use kvd_client::WatchAnswer;
use kvd_client::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::mpsc;

use self::execute::execute;
use self::resumed::Resumed;
use self::streams::{News, Streams};
use super::get::range;
use super::replies;
use super::words::words;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::compat::cobra;
use crate::compat::quote::quote;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::note;
use crate::output::{self, Format, MESSAGE_FORMATS, Outcome};

mod execute;
mod resumed;
mod streams;

const ARGUMENTS: &str = "bad number of arguments";
const CONFLICT: &str = "bad number of arguments (found conflicting environment key)";
const NO_COMMAND: &str = "bad number of arguments (found separator --, but no commands)";
const PREFIX_AND_END: &str = "`range_end` and `--prefix` are mutually exclusive";

/// Watch a key or a range of keys
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl watch --prefix /config/
  kvctl watch /config/color -- sh -c 'echo The color is now $ETCD_WATCH_VALUE'")]
pub(crate) struct Watch {
    /// First key, and the end of the range, which is not included
    #[arg(value_name = "KEY [END]")]
    keys: Vec<OsString>,
    /// Command to run for every event
    #[arg(last = true, value_name = "COMMAND [ARGUMENT]...")]
    command: Vec<OsString>,
    /// Read watch commands from stdin
    #[arg(long, short)]
    interactive: bool,
    /// Watch all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Start at this revision; 0 means from now on
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    rev: i64,
    /// Also print the previous value
    #[arg(long)]
    prev_kv: bool,
    /// Print progress notifications
    #[arg(long)]
    progress_notify: bool,
}

/// The range given by environment variables.
struct Environment {
    key: Option<OsString>,
    range_end: Option<OsString>,
}

/// A watch to create, and the command to run for its events.
struct Wanted {
    request: WatchCreateRequest,
    command: Vec<OsString>,
}

impl Run for Watch {
    const NEEDS: Needs = Needs::Endpoints;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let environment = Environment::read()?;
        if self.interactive {
            global.printer.allow(&MESSAGE_FORMATS)?;
            return Session::new(global, environment)?.run().await;
        }
        let separator_last = std::env::args_os().next_back().is_some_and(|last| last == "--");
        let wanted = self.wanted(&environment, separator_last)?;
        global.printer.allow(&MESSAGE_FORMATS)?;
        let wanted = wanted.map_err(Failure::bad_args)?;
        let watch = Resumed::open(global.client()?, wanted.request).await;
        let mut watch = watch.map_err(|error| Failure::from(error).into_bad_connection())?;
        loop {
            let response = match watch.next().await {
                Ok(WatchAnswer::Created(_)) => continue,
                Ok(WatchAnswer::Events(response) | WatchAnswer::Progress(response)) => response,
                Ok(WatchAnswer::Ended { reason, response }) => {
                    end(global, &reason, response)?;
                    break;
                }
                Err(error) => {
                    note(&format!("watch was canceled ({error})"));
                    break;
                }
            };
            if let ControlFlow::Break(outcome) = show(global, response, &wanted.command).await? {
                return Ok(outcome);
            }
        }
        Err(Failure::interrupted("watch is canceled by the server"))
    }
}

impl Watch {
    /// The watch that the arguments describe. After an inner error, the command goes on with the next line on stdin.
    fn wanted(
        self,
        environment: &Environment,
        separator_last: bool,
    ) -> Result<Result<Wanted, &'static str>, Failure> {
        if self.command.is_empty() && separator_last {
            return Err(Failure::bad_args(NO_COMMAND));
        }
        let keys = match &environment.key {
            Some(_) if !self.keys.is_empty() => return Err(Failure::bad_args(CONFLICT)),
            Some(key) => [key].into_iter().chain(&environment.range_end).cloned().collect(),
            None => self.keys,
        };
        let (key, range_end) = match keys.as_slice() {
            [] => return Err(Failure::bad_args(ARGUMENTS)),
            [_, _] if self.prefix => return Ok(Err(PREFIX_AND_END)),
            [key, range_end] => (bytes_of(key), bytes_of(range_end)),
            // Of three or more keys, only the first counts, as in etcdctl.
            [key, ..] if self.prefix => range(std::slice::from_ref(key), true, false, ARGUMENTS)?,
            [key, ..] => (bytes_of(key), Bytes::new()),
        };
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: self.rev,
            progress_notify: self.progress_notify,
            prev_kv: self.prev_kv,
            filters: Vec::new(),
            watch_id: 0,
            fragment: false,
        };
        Ok(Ok(Wanted { request, command: self.command }))
    }
}

impl Environment {
    fn read() -> Result<Self, Failure> {
        let set = |name: &str| {
            let value = |tool: &str| std::env::var_os(format!("{tool}_{name}"));
            value("KVCTL").or_else(|| value("ETCDCTL")).filter(|value| !value.is_empty())
        };
        let (key, range_end) = (set("WATCH_KEY"), set("WATCH_RANGE_END"));
        match (&key, &range_end) {
            (None, Some(end)) => {
                let end = quote(&bytes_of(end));
                let text =
                    format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}");
                Err(Failure::bad_args(text))
            }
            _ => Ok(Self { key, range_end }),
        }
    }
}

/// The watches that are created through stdin.
struct Session<'a> {
    global: &'a Global,
    environment: Environment,
    streams: Streams,
}

impl<'a> Session<'a> {
    fn new(global: &'a Global, environment: Environment) -> Result<Self, Failure> {
        Ok(Self { global, environment, streams: Streams::new(global.client()?) })
    }

    async fn run(mut self) -> Result<Outcome, Failure> {
        let mut lines = stdin_lines();
        loop {
            tokio::select! {
                line = lines.recv() => match line {
                    Some(Ok(line)) => self.obey(&line).await?,
                    Some(Err(error)) => {
                        let text = format!("error reading watch request line: {error}");
                        return Err(Failure::invalid_input(text));
                    }
                    None => return Err(Failure::invalid_input("stdin could not be read")),
                },
                news = self.streams.next() => {
                    if let ControlFlow::Break(outcome) = self.tell(news).await? {
                        return Ok(outcome);
                    }
                }
            }
        }
    }

    async fn obey(&mut self, line: &[u8]) -> Result<(), Failure> {
        let shown = String::from_utf8_lossy(line);
        let words = words(line).unwrap_or_default();
        match words.first().map(Vec::as_slice) {
            None => note(&format!("Invalid command: {shown} (watch and progress supported)")),
            Some(b"watch") if words.len() == 1 && self.environment.key.is_none() => {
                note(&format!("Invalid command {shown} (command type or key is not provided)"));
            }
            Some(b"watch") => {
                let arguments: Vec<_> =
                    words[1..].iter().cloned().map(OsString::from_vec).collect();
                let watch = cobra::parse::<Watch>(self.global.called, &arguments);
                let watch = watch.map_err(|mistake| Failure::bad_args(mistake.to_string()))?;
                let separator_last = words.last().is_some_and(|word| word == b"--");
                match watch.wanted(&self.environment, separator_last)? {
                    Ok(wanted) => {
                        let asked = self.streams.ask(wanted).await;
                        asked.map_err(|error| Failure::from(error).into_bad_connection())?;
                    }
                    Err(reason) => note(&format!("Invalid command {shown} ({reason})")),
                }
            }
            Some(b"progress") => self.streams.request_progress().await?,
            Some(_) => note(&format!("Invalid command {shown} (only support watch)")),
        }
        Ok(())
    }

    async fn tell(&mut self, news: News) -> Result<ControlFlow<Outcome>, Failure> {
        match news {
            News::Events(response, command) => return show(self.global, response, &command).await,
            News::Ended(reason, response) => end(self.global, &reason, response)?,
            News::Progress(response, watches) => {
                for _ in 0..watches {
                    print(self.global, &response)?;
                }
            }
            News::Lost(reason, watches) => {
                (0..watches).for_each(|_| note(&format!("watch was canceled ({reason})")));
            }
            News::Again(wanted) => {
                if let Err(error) = self.streams.ask(wanted).await {
                    note(&format!("watch was canceled ({error})"));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Prints the events, then runs the command for each of them, one after the other. Breaks if the command fails.
async fn show(
    global: &Global,
    response: WatchResponse,
    command: &[OsString],
) -> Result<ControlFlow<Outcome>, Failure> {
    print(global, &response)?;
    if let Some((program, arguments)) = command.split_first() {
        let revision = response.header.unwrap_or_default().revision;
        for event in &response.events {
            if let Some(line) = execute(program, arguments, revision, event).await {
                let stderr = vec![line];
                return Ok(ControlFlow::Break(Outcome { stdout: Vec::new(), stderr, code: 1 }));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn print(global: &Global, response: &WatchResponse) -> Result<(), Failure> {
    let mut printed = Vec::new();
    // kvctl's own JSON has a line for it.
    if response.events.is_empty() && global.printer.format != Format::Own {
        let revision = response.header.unwrap_or_default().revision;
        printed.extend_from_slice(format!("progress notify: {revision}\n").as_bytes());
    }
    printed.extend_from_slice(&replies::watch(global.printer, response));
    output::now(global.called, &printed)
}

/// Reports why a watch ended. If the watch was never created, the reason in the response is left out, as in etcdctl.
fn end(
    global: &Global,
    reason: &kvd_client::WatchEnd,
    response: WatchResponse,
) -> Result<(), Failure> {
    note(&format!("watch was canceled ({reason})"));
    let never_was = WatchResponse { canceled: true, ..Default::default() };
    let response = if response.created { never_was } else { response };
    output::now(global.called, &replies::watch(global.printer, &response))
}

/// Reads stdin on its own thread, because reading blocks. The thread ends with the process. At most one line is queued.
fn stdin_lines() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (lines, queue) = mpsc::channel(1);
    thread::spawn(move || {
        let mut input = io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let read = input.read_until(b'\n', &mut line);
            // If the input ends within a line, the rest of the line may be missing.
            let line = match read {
                Ok(_) if line.pop() == Some(b'\n') => Ok(line),
                Ok(_) => Err(io::Error::other("EOF")),
                Err(error) => Err(error),
            };
            let last = line.is_err();
            if lines.blocking_send(line).is_err() || last {
                return;
            }
        }
    });
    queue
}
