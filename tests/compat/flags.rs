//! The effect of flags, each shown by a member started with it and, if useful, one without.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_tests::cluster::process::{Cluster, Program};
use kvd_tests::{http, tools};
use rustix::process::{Pid, Signal, kill_process};

/// How long a process may take for anything.
const PATIENCE: Duration = Duration::from_secs(30);

fn start(flags: &[&str]) -> anyhow::Result<Cluster> {
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    Cluster::start(&Program::kvd()?, 1, &flags)
}

fn put(url: &str) -> anyhow::Result<()> {
    let answer = http::ask(url, "POST", "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#)?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(())
}

pub(super) fn free_port() -> anyhow::Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// A process that is killed at the end of its test.
pub(super) struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

impl Process {
    pub(super) fn spawn(command: &mut Command) -> anyhow::Result<Self> {
        Ok(Self(command.spawn()?))
    }

    pub(super) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Kills its children, because some may ignore that their terminal was closed.
    fn end_children(&self) -> anyhow::Result<()> {
        let id = self.0.id();
        for child in
            fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?.split_whitespace()
        {
            let child = Pid::from_raw(child.parse()?).context("a process has an id")?;
            kill_process(child, Signal::TERM)?;
        }
        Ok(())
    }

    fn tell(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.0.id())?).context("a process has an id")?;
        Ok(kill_process(pid, signal)?)
    }
}

#[test]
fn what_is_slow_is_said() -> anyhow::Result<()> {
    let flags = ["--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns"];
    let cluster = start(&flags)?;
    let member = &cluster.members()[0];
    put(member.client_url())?;
    member.wait_log("slow request")?;
    member.wait_log("apply request took too long")
}

#[test]
fn plain_http_can_be_narrowed() -> anyhow::Result<()> {
    let narrow = start(&["--enable-grpc-gateway=false", "--host-whitelist=example.org"])?;
    let url = narrow.members()[0].client_url();
    ensure!(http::ask(url, "GET", "/version", "")?.status == 421, "called by another name");
    let narrow = start(&["--enable-grpc-gateway=false", "--metrics=basic"])?;
    let url = narrow.members()[0].client_url();
    ensure!(http::ask(url, "POST", "/v3/kv/range", "{}")?.status == 404, "there is no gateway");
    let metrics = http::ask(url, "GET", "/metrics", "")?.body;
    ensure!(!metrics.contains("grpc_server_handling_seconds"), "only --metrics=extensive has it");
    Ok(())
}

#[test]
fn where_a_member_runs_shows_in_its_status() -> anyhow::Result<()> {
    let cluster = start(&["--topology=stacked"])?;
    let endpoint = format!("--endpoints={}", cluster.members()[0].client_url());
    for (form, shown) in
        [("json", r#""Topology":"stacked""#), ("fields", r#""Topology" : "stacked""#)]
    {
        let told = Command::new(tools::kvctl()?)
            .args([&endpoint, "endpoint", "status", "-w", form])
            .output()?;
        let told = String::from_utf8_lossy(&told.stdout).into_owned();
        ensure!(told.contains(shown), "{told}");
    }
    Ok(())
}

/// Load balancers constantly check whether the port is open. A connection without data is logged only at debug level.
#[test]
fn a_connection_without_a_word_is_no_news() -> anyhow::Result<()> {
    let cluster = start(&["--log-level=debug"])?;
    let member = &cluster.members()[0];
    let connect =
        || std::net::TcpStream::connect(member.client_url().trim_start_matches("http://"));
    drop(connect()?);
    connect()?.write_all(b"nonsense\r\n\r\n")?;
    member.wait_log("connection ended")?;
    let told: Vec<_> =
        member.log().into_iter().filter(|line| line.contains("listen/mod.rs")).collect();
    ensure!(told.len() == 1 && told[0].contains(r#""level":"debug""#), "{told:?}");
    Ok(())
}

#[test]
fn memory_is_locked_and_ports_are_shared() -> anyhow::Result<()> {
    let cluster = start(&["--memory-mlock", "--socket-reuse-port"])?;
    let member = &cluster.members()[0];
    let status = fs::read_to_string(format!("/proc/{}/status", member.pid()))?;
    let locked = status.lines().find(|line| line.starts_with("VmLck:")).context("VmLck")?;
    ensure!(!locked.contains("\t       0 kB"), "{locked}");
    let address = member.client_url().trim_start_matches("http://").parse()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _guard = runtime.enter();
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    Ok(())
}

#[test]
fn the_log_has_a_folder_of_its_own() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (wal, lines) = (folder.path().join("wal"), folder.path().join("kvd.log"));
    let outputs = format!("--log-outputs=stderr,{}", lines.display());
    let mut cluster = start(&[&format!("--wal-dir={}", wal.display()), &outputs])?;
    let url = cluster.members()[0].client_url().to_owned();
    put(&url)?;
    ensure!(fs::read_dir(&wal)?.count() > 0, "{} is empty", wal.display());
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    let read = http::ask(&url, "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#)?;
    ensure!(read.body.contains("\"value\":\"MQ==\""), "{read:?}");
    for line in fs::read_to_string(lines)?.lines() {
        serde_json::from_str::<serde_json::Value>(line).with_context(|| line.to_owned())?;
    }
    Ok(())
}

/// A command line for a single member in a folder, with free ports.
fn alone(folder: &Path, program: &Path) -> anyhow::Result<Command> {
    let peer = format!("http://127.0.0.1:{}", free_port()?);
    let mut command = Command::new(program);
    command
        .current_dir(folder)
        .arg(format!("--listen-peer-urls={peer}"))
        .arg(format!("--initial-advertise-peer-urls={peer}"))
        .arg(format!("--initial-cluster=default={peer}"))
        .stderr(Stdio::null());
    Ok(command)
}

#[test]
fn systemd_is_told_through_a_socket_and_clients_ask_through_another() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let notified = UnixDatagram::bind(folder.path().join("notify"))?;
    notified.set_read_timeout(Some(PATIENCE))?;
    let told = || -> anyhow::Result<String> {
        let mut buffer = [0; 256];
        let length = notified.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length]).trim().to_owned())
    };
    let mut command = alone(folder.path(), &tools::kvd()?)?;
    command
        .args(["--listen-client-urls=unix://clients", "--advertise-client-urls=unix://clients"])
        .env("NOTIFY_SOCKET", folder.path().join("notify"))
        .env("WATCHDOG_USEC", "400000");
    let member = Process(command.spawn()?);
    // The member already sends keep-alives to the service manager while it starts.
    while told()? != "READY=1" {}
    ensure!(told()? == "WATCHDOG=1", "then, at least each 0.4 s");
    let mut client = UnixStream::connect(folder.path().join("clients"))?;
    client.write_all(b"GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    client.read_to_string(&mut answer)?;
    ensure!(answer.contains("\"health\":\"true\""), "{answer}");
    member.tell(Signal::TERM)?;
    while told()? != "STOPPING=1" {}
    Ok(())
}

#[test]
fn a_file_or_the_environment_starts_a_member() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (client, peer) = (free_port()?, free_port()?);
    let config = format!(
        "name: filed\ndata-dir: here\nlisten-client-urls: http://127.0.0.1:{client}\n\
         advertise-client-urls: http://127.0.0.1:{client}\nlisten-peer-urls: http://127.0.0.1:{peer}\n\
         initial-advertise-peer-urls: http://127.0.0.1:{peer}\n\
         initial-cluster: filed=http://127.0.0.1:{peer}\n"
    );
    fs::write(folder.path().join("kvd.yaml"), config)?;
    let mut command = Command::new(tools::kvd()?);
    command.current_dir(folder.path()).env("KVD_CONFIG_FILE", "kvd.yaml").stderr(Stdio::null());
    let _member = Process(command.spawn()?);
    let url = format!("http://127.0.0.1:{client}");
    wait(|| {
        Ok(http::ask(&url, "POST", "/v3/cluster/member/list", "")?.body.contains("\"filed\""))
    })?;
    ensure!(folder.path().join("here/member").is_dir(), "the data directory that the file names");
    Ok(())
}

/// Waits until the condition holds.
pub(super) fn wait(good: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !good().unwrap_or(false) {
        ensure!(Instant::now() < deadline, "{:?} were not enough", PATIENCE);
    }
    Ok(())
}

#[test]
fn a_gateway_forwards_to_who_lives() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let (port, endpoints) = (free_port()?, cluster.endpoints().join(","));
    let mut command = Command::new(tools::kvd()?);
    command.args(["gateway", "start"]).arg(format!("--endpoints={endpoints}"));
    command.arg(format!("--listen-addr=127.0.0.1:{port}")).stderr(Stdio::null());
    let _gateway = Process(command.spawn()?);
    let url = format!("http://127.0.0.1:{port}");
    wait(|| Ok(http::ask(&url, "GET", "/health", "")?.status == 200))?;
    cluster.member(1).kill()?;
    // It may have been the leader.
    for at in [0, 2] {
        wait(|| Ok(put(&cluster.endpoints()[at]).is_ok()))?;
    }
    for _ in 0..6 {
        put(&url)?;
    }
    Ok(())
}

/// Starts kvd like test harnesses of etcd: named `etcd`, on a terminal, with all their flags. Each line must be JSON
/// with etcd's keys, and one must say that the server is ready.
#[test]
fn a_harness_for_etcd_starts_kvd() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    std::os::unix::fs::symlink(tools::kvd()?, folder.path().join("etcd"))?;
    let (client, peer, metrics) = (free_port()?, free_port()?, free_port()?);
    let line = format!(
        "./etcd --name=test-0 --listen-client-urls=http://localhost:{client} \
         --advertise-client-urls=http://localhost:{client} --listen-peer-urls=http://localhost:{peer} \
         --initial-advertise-peer-urls=http://localhost:{peer} --initial-cluster-token=new \
         --initial-cluster=test-0=http://localhost:{peer} --initial-cluster-state=new \
         --listen-metrics-urls=http://localhost:{metrics} --snapshot-count=10000 --log-level=info \
         --snapshot-catchup-entries=100 --quota-backend-bytes=2147483648 --metrics=extensive \
         --max-concurrent-streams=9 --election-timeout=1000 --heartbeat-interval=100 --pre-vote=true \
         --strict-reconfig-check=false --watch-progress-notify-interval=100ms --corrupt-check-time=1s \
         --compact-hash-check-time=1s --compaction-batch-limit=10 --compaction-sleep-interval=1ms \
         --bootstrap-defrag-threshold-megabytes=0 --warning-unary-request-duration=300ms \
         --feature-gates=CompactHashCheck=true,InitialCorruptCheck=true --enable-pprof=false"
    );
    let mut command = Command::new("script");
    command.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    command.current_dir(folder.path()).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut harness = Process(command.spawn()?);
    let output = harness.0.stdout.take().context("a pipe was asked for")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        let event: serde_json::Value =
            serde_json::from_str(line.trim()).with_context(|| line.clone())?;
        for key in ["level", "ts", "caller", "msg"] {
            ensure!(event[key].is_string(), "{line} has no {key}");
        }
        ensure!(event["level"] != "error", "{line}");
        if event["msg"] == "ready to serve client requests" {
            ensure!(
                folder.path().join("test-0.etcd/member").is_dir(),
                "etcd's default of --data-dir"
            );
            return harness.end_children();
        }
    }
    anyhow::bail!("it ended before it was ready")
}

/// The leader compacts history periodically if its flags say so.
#[test]
fn history_is_compacted_by_itself() -> anyhow::Result<()> {
    let cluster = start(&["--auto-compaction-retention=1s"])?;
    let url = cluster.members()[0].client_url();
    put(url)?;
    put(url)?;
    wait(|| {
        let past = http::ask(url, "POST", "/v3/kv/range", r#"{"key":"YQ==","revision":"2"}"#)?;
        Ok(past.status != 200 && past.body.contains("required revision has been compacted"))
    })
}
