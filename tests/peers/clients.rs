//! Common etcd libraries work with kvd, also while its leader dies.
//!
//! For each library there is a small service in `tests/clients`, written as its users would write it. Its arguments are
//! the endpoints, separated by commas, and the time to live of its leases in seconds. Every service does the same:
//!
//! - It watches the prefix `numbers/`, keeps a lease with the key `leased` alive, and takes a lock.
//! - It puts the numbers 1, 2, 3, … one after the other, and repeats a put that failed. It prints
//!   `ready` after the first, and `<n> puts` after every hundred.
//! - When its standard input is closed it stops. It then checks that the watch saw every number in
//!   order, and that the lease and the lock outlive one more time to live, and releases the lock.
//! - It prints its figures and ends with exit code 0, or prints what is wrong and ends with 1.
//!
//! If `CERTIFICATES` names a folder, the connection is encrypted, with the files in it that kubeadm makes for clients.

use std::io::{BufRead as _, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::caller::Caller;
use kvd_tests::pki::Encrypted;

/// Time to live in seconds. Some libraries need several seconds to find another member.
const TTL_THROUGH_A_FAILOVER: u32 = 10;

/// Time to live in seconds; etcd grants no much shorter lease.
const TTL: u32 = 3;

/// A running service, and its output.
struct Service {
    process: Child,
    lines: Receiver<String>,
    /// All lines that were read, for a failed test's message.
    read: Vec<String>,
}

impl Service {
    fn start(program: &Path, endpoints: &str, ttl: u32) -> anyhow::Result<Self> {
        Self::run(Command::new(program).args([endpoints, &ttl.to_string()]))
    }

    fn run(command: &mut Command) -> anyhow::Result<Self> {
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {command:?}"))?;
        let (sender, lines) = mpsc::channel();
        let output = process.stdout.take().context("a pipe was asked for")?;
        let errors = process.stderr.take().context("a pipe was asked for")?;
        forward(output, sender.clone());
        forward(errors, sender);
        Ok(Self { process, lines, read: Vec::new() })
    }

    /// Waits until it prints a line with this end.
    fn wait_for(&mut self, end: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    let is_found = line.ends_with(end);
                    self.read.push(line);
                    if is_found {
                        return Ok(());
                    }
                }
                Err(RecvTimeoutError::Timeout) => bail!("no {end:?} came: {}", self.tail()),
                Err(RecvTimeoutError::Disconnected) => bail!("it ended: {}", self.tail()),
            }
        }
    }

    /// Waits until it has put a hundred more numbers.
    fn wait_for_progress(&mut self) -> anyhow::Result<()> {
        self.read.extend(self.lines.try_iter());
        // The first line may be about puts made before this call.
        self.wait_for(" puts")?;
        self.wait_for(" puts")
    }

    /// Closes its standard input; the service must then report no error.
    fn finish(mut self) -> anyhow::Result<()> {
        drop(self.process.stdin.take());
        self.wait_for(" events")?;
        let status = self.process.wait()?;
        ensure!(status.success(), "{status}: {}", self.tail());
        Ok(())
    }

    fn tail(&self) -> String {
        self.read[self.read.len().saturating_sub(20)..].join("\n")
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _killed = self.process.kill();
        let _reaped = self.process.wait();
    }
}

fn forward(output: impl Read + Send + 'static, lines: Sender<String>) {
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                return;
            }
        }
    });
}

/// Kills and restarts the leader of three members while the service `name` works.
fn survives_its_leader(name: &str) -> anyhow::Result<()> {
    let program = programs::installed(&format!("clients/{name}/run"))?;
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    // Some libraries stay with the first endpoint, so that must be the one that dies.
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(caller.leader()?);
    let mut service = Service::start(&program, &endpoints.join(","), TTL_THROUGH_A_FAILOVER)?;
    service.wait_for("ready")?;
    let leader = caller.leader()?;
    cluster.member(leader).kill()?;
    let next = caller.leader()?;
    ensure!(next != leader, "a dead member leads");
    service.wait_for_progress()?;
    cluster.member(leader).restart()?;
    service.finish()
}

/// The service `name` talks to one member through a Unix socket.
fn uses_a_socket(name: &str) -> anyhow::Result<()> {
    let program = programs::installed(&format!("clients/{name}/run"))?;
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let folder = tempfile::tempdir()?;
    let socket = format!("unix://{}/clients", folder.path().display());
    let member = cluster.member(0);
    for argument in member.arguments_mut() {
        if argument.starts_with("--listen-client-urls=") {
            *argument = format!("{argument},{socket}");
        }
    }
    member.restart()?;
    let mut service = Service::start(&program, &socket, TTL)?;
    service.wait_for("ready")?;
    service.wait_for_progress()?;
    service.finish()
}

/// The service `name` talks to three members over TLS, with a client certificate.
fn uses_certificates(name: &str) -> anyhow::Result<()> {
    let program = programs::installed(&format!("clients/{name}/run"))?;
    let encrypted = Encrypted::start(&Program::kvd()?, 3, &[])?;
    let endpoints = encrypted.cluster.endpoints().join(",");
    let mut command = Command::new(program);
    command.args([endpoints, TTL.to_string()]).env("CERTIFICATES", encrypted.pki.folder());
    let mut service = Service::run(&mut command)?;
    service.wait_for("ready")?;
    service.wait_for_progress()?;
    service.finish()
}

#[test]
fn go_3_4_with_certificates() -> anyhow::Result<()> {
    uses_certificates("go-3.4")
}

#[test]
fn go_3_7_with_certificates() -> anyhow::Result<()> {
    uses_certificates("go-3.7")
}

#[test]
fn python_etcd3_with_certificates() -> anyhow::Result<()> {
    uses_certificates("python-etcd3")
}

#[test]
fn java_jetcd_with_certificates() -> anyhow::Result<()> {
    uses_certificates("java-jetcd")
}

#[test]
fn go_3_4() -> anyhow::Result<()> {
    survives_its_leader("go-3.4")
}

#[test]
fn go_3_4_through_a_socket() -> anyhow::Result<()> {
    uses_a_socket("go-3.4")
}

#[test]
fn go_3_5() -> anyhow::Result<()> {
    survives_its_leader("go-3.5")
}

#[test]
fn go_3_5_through_a_socket() -> anyhow::Result<()> {
    uses_a_socket("go-3.5")
}

#[test]
fn go_3_6() -> anyhow::Result<()> {
    survives_its_leader("go-3.6")
}

#[test]
fn go_3_6_through_a_socket() -> anyhow::Result<()> {
    uses_a_socket("go-3.6")
}

#[test]
fn go_3_7() -> anyhow::Result<()> {
    survives_its_leader("go-3.7")
}

#[test]
fn go_3_7_through_a_socket() -> anyhow::Result<()> {
    uses_a_socket("go-3.7")
}

#[test]
fn python_etcd3() -> anyhow::Result<()> {
    survives_its_leader("python-etcd3")
}

#[test]
fn python_etcd3_through_a_socket() -> anyhow::Result<()> {
    uses_a_socket("python-etcd3")
}

/// This library speaks HTTP/1.1 to hosts, so it does not support sockets.
#[test]
fn python_etcd3_py() -> anyhow::Result<()> {
    survives_its_leader("python-etcd3-py")
}

/// This library accepts only `http://` endpoints, so it does not support sockets.
#[test]
fn java_jetcd() -> anyhow::Result<()> {
    survives_its_leader("java-jetcd")
}

#[test]
fn node_etcd3() -> anyhow::Result<()> {
    survives_its_leader("node-etcd3")
}

#[test]
fn node_etcd3_through_a_socket() -> anyhow::Result<()> {
    uses_a_socket("node-etcd3")
}

#[test]
fn rust_etcd_client() -> anyhow::Result<()> {
    kvd_tests::etcd_client::exercise(&Program::kvd()?)
}
