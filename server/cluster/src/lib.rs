//! Clusters of local processes: members of kvd, of a real etcd, or of any program that takes etcd's flags.
//!
//! A [`Plan`] says how a member is started, and a running [`Member`] can be paused, killed, stopped and started again.
//! [`start_cluster`] starts all members of a new cluster. Tests make a member sick with a [`disk`] or a
//! [`forwarder`].
//!
//! Promises that a dropped member leaves no process behind, that members of kvd end even if this process is killed, and
//! that the log of a member is always read, so that the member never waits for a reader. Knows the flags of the
//! members, and neither their API nor what they store: callers send requests by a client of their own.

pub mod disk;
pub mod forwarder;
mod log;

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::log::Log;

/// If this variable is set for a kvd process, the process stops when its standard input closes. A member's input is a
/// pipe from the process that started it, so the member does not outlive that process.
pub const EXIT_WITH_STDIN: &str = "KVD_EXIT_WITH_STDIN";

/// How long a member may take until it serves, and until it has stopped.
const PATIENCE: Duration = Duration::from_secs(30);

/// The message that both kvd and etcd log when they begin to serve clients.
const READY: &str = "ready to serve client requests";

/// Lines of a log that an error quotes.
const TAIL_LINES: usize = 20;

/// How a member is started.
#[derive(Debug)]
pub struct Plan {
    /// The program, with the words that come before all flags and the variables of its environment.
    pub program: Command,
    /// The member's flags.
    pub arguments: Vec<String>,
    /// The file to which the log of every start is appended.
    pub log_file: Option<PathBuf>,
    name: String,
    data_dir: PathBuf,
    client_url: String,
    peer_url: String,
}

impl Plan {
    /// A plan with the flags that name the member and say where it keeps its data and where it listens.
    #[must_use]
    pub fn new(
        program: Command,
        name: String,
        data_dir: PathBuf,
        client_url: String,
        peer_url: String,
    ) -> Self {
        let arguments = vec![
            format!("--name={name}"),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
        ];
        let log_file = None;
        Self { program, arguments, log_file, name, data_dir, client_url, peer_url }
    }

    /// Starts the member. It may not serve yet.
    pub fn start(self) -> anyhow::Result<Member> {
        let (process, log) = self.spawn()?;
        Ok(Member { plan: self, process, log })
    }

    fn spawn(&self) -> anyhow::Result<(Child, Arc<Log>)> {
        let doing = || format!("starting member {}, {:?}", self.name, self.program.get_program());
        let (output, input) = io::pipe().with_context(doing)?;
        // Before the process, so that a process that runs is always read.
        let log = Arc::new(Log::default());
        let reader = Arc::clone(&log);
        let append = |path| File::options().create(true).append(true).open(path);
        let file = self.log_file.as_ref().map(append).transpose().with_context(doing)?;
        let read = move || {
            reader.read(output, |line| {
                if let Some(mut file) = file.as_ref() {
                    // The member must not wait for its reader, even if the copy's disk is full.
                    let _copied = file.write_all(format!("{line}\n").as_bytes());
                }
            });
        };
        thread::Builder::new().name("member-log".to_owned()).spawn(read).with_context(doing)?;
        let mut command = Command::new(self.program.get_program());
        command.args(self.program.get_args()).args(&self.arguments);
        for (name, value) in self.program.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let process = command
            .env(EXIT_WITH_STDIN, "1")
            .stdin(Stdio::piped())
            .stdout(input.try_clone().with_context(doing)?)
            .stderr(input)
            .spawn()
            .with_context(doing)?;
        Ok((process, log))
    }
}

/// Starts the members of a new cluster. They may not serve yet.
pub fn start_cluster(mut plans: Vec<Plan>) -> anyhow::Result<Vec<Member>> {
    let peers = plans.iter().map(|plan| format!("{}={}", plan.name, plan.peer_url));
    let all = format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(","));
    // The environment may have a value for the state, which a flag overrides.
    let flags = [all, "--initial-cluster-state=new".to_owned()];
    plans.iter_mut().for_each(|plan| plan.arguments.extend_from_slice(&flags));
    plans.into_iter().map(Plan::start).collect()
}

/// Asks all members to stop, and kills those that still run after `patience`.
pub fn stop(members: Vec<Member>, patience: Duration) {
    let deadline = Instant::now() + patience;
    for member in &members {
        // A member that has ended cannot be asked.
        let _asked = member.signal(Signal::TERM);
    }
    for member in &members {
        member.log.wait_end(deadline.saturating_duration_since(Instant::now()));
    }
}

/// Reserves free loopback addresses. The system gives them to no other process for the next minute.
pub fn free_addresses(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    (0..count).map(|_| reserve()).collect::<io::Result<_>>().context("looking for free ports")
}

/// The side that closes a connection first keeps its port in TIME_WAIT. The system does not choose such a port, but a
/// server can bind it with SO_REUSEADDR, as it does after a restart.
fn reserve() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let client = TcpStream::connect(address)?;
    drop(listener.accept()?);
    drop(client);
    Ok(address)
}

/// A member that was started. Its process may have ended since.
#[derive(Debug)]
pub struct Member {
    plan: Plan,
    process: Child,
    log: Arc<Log>,
}

impl Member {
    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// Where the member keeps its data.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.plan.data_dir
    }

    /// Where the member serves clients.
    #[must_use]
    pub fn client_url(&self) -> &str {
        &self.plan.client_url
    }

    /// Where the other members reach this one.
    #[must_use]
    pub fn peer_url(&self) -> &str {
        &self.plan.peer_url
    }

    /// The flags that the member is started with.
    #[must_use]
    pub fn arguments(&self) -> &[String] {
        &self.plan.arguments
    }

    /// The flags of the member's next start.
    pub fn arguments_mut(&mut self) -> &mut Vec<String> {
        &mut self.plan.arguments
    }

    /// Replaces the program from the member's next start on.
    pub fn set_program(&mut self, program: Command) {
        self.plan.program = program;
    }

    /// The id of the member's process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The lines that the member has logged since its last start. If there are very many, only the newest.
    #[must_use]
    pub fn log(&self) -> Vec<String> {
        self.log.lines()
    }

    /// The end of the log, for messages.
    #[must_use]
    pub fn tail(&self) -> String {
        let lines = self.log.lines();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Waits until a line of the log contains `text`.
    pub fn wait_log(&self, text: &str) -> anyhow::Result<()> {
        self.wait_log_for(text, PATIENCE)
    }

    /// The same for a line that may take longer, or must not take so long.
    pub fn wait_log_for(&self, text: &str, patience: Duration) -> anyhow::Result<()> {
        let is_there = self.log.wait_for(text, patience);
        ensure!(is_there, "member {} never logged {text:?}:\n{}", self.name(), self.tail());
        Ok(())
    }

    /// Waits until the member logs that it serves clients.
    pub fn wait_ready(&self) -> anyhow::Result<()> {
        self.wait_log(READY)
    }

    /// Whether the process is gone.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.log.wait_end(Duration::ZERO)
    }

    /// Waits until the process has ended by itself, and says how.
    pub fn wait_end(&mut self) -> anyhow::Result<ExitStatus> {
        let has_ended = self.log.wait_end(PATIENCE);
        ensure!(has_ended, "member {} did not end:\n{}", self.name(), self.tail());
        Ok(self.process.wait()?)
    }

    /// SIGSTOP: the process keeps its connections and answers nothing.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        // The other threads go on until the one that got the signal has had a CPU.
        let until = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let process = Pid::from_child(&self.process);
        rustix::io::retry_on_intr(|| waitid(WaitId::Pid(process), until))?;
        Ok(())
    }

    /// SIGCONT, after [`Self::pause`].
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// SIGTERM, and waits until the member has stopped by itself.
    pub fn terminate(&mut self) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_end()
    }

    /// SIGKILL, and waits until the process is gone.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        let killed = self.process.kill().and_then(|()| self.process.wait());
        killed.with_context(|| format!("killing member {}", self.name()))?;
        self.log.end();
        Ok(())
    }

    /// Starts the member again on its data without waiting until it serves. Kills it first if it runs.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        (self.process, self.log) = self.plan.spawn()?;
        Ok(())
    }

    /// The same, and waits until the member serves.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // Another process may have the id of one that has ended.
        ensure!(!self.has_ended(), "member {} has ended:\n{}", self.name(), self.tail());
        kill_process(Pid::from_child(&self.process), signal)
            .with_context(|| format!("sending {signal:?} to member {}", self.name()))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // This fails only for a process that has ended.
        let _killed = self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member that is a shell: etcd's flags are its `$1` and so on.
    fn shell(script: &str) -> Member {
        let mut program = Command::new("sh");
        program.args(["-c", script, "sh"]).env("WORD", "spoken");
        let url = || "http://127.0.0.1:1".to_owned();
        Plan::new(program, "a".to_owned(), "/x".into(), url(), url()).start().unwrap()
    }

    #[test]
    fn a_member_is_started_again_with_other_flags() {
        let mut member = shell("echo $WORD $1; exec sleep 100");
        member.wait_log("spoken --name=a").unwrap();
        let first = member.pid();
        member.arguments_mut().insert(0, "--other".to_owned());
        member.spawn().unwrap();
        member.wait_log("spoken --other").unwrap();
        assert!(member.pid() != first && member.log().len() == 1);
        assert!(!member.has_ended());
        assert!(!member.terminate().unwrap().success());
        assert!(member.pause().is_err(), "it is gone");
    }

    #[test]
    fn a_member_that_ends_is_quoted() {
        let mut member = shell("echo no room >&2; exit 3");
        let error = member.wait_ready().unwrap_err().to_string();
        assert!(
            error.starts_with("member a never logged") && error.ends_with("no room"),
            "{error}"
        );
        assert_eq!(member.wait_end().unwrap().code(), Some(3));
    }

    #[test]
    fn members_that_do_not_stop_are_killed() {
        let members = vec![shell("trap '' TERM; echo up; exec sleep 100"), shell("exec sleep 100")];
        members[0].wait_log("up").unwrap();
        let begin = Instant::now();
        stop(members, Duration::from_millis(100));
        assert!(begin.elapsed() < Duration::from_secs(50));
    }

    #[test]
    fn free_addresses_are_not_given_out_twice_and_can_be_bound() {
        let mut addresses: Vec<_> = (0..500).flat_map(|_| free_addresses(1).unwrap()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 500);
        TcpListener::bind(addresses[0]).unwrap();
    }
}
