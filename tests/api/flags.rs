//! The effect of flags, each shown by a member started with it and, if useful, one without.

use std::fs;
use std::io::{Read, Write};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use kvd_tests::process::{Process, free_port};
use rustix::process::Signal;

fn start(flags: &[&str]) -> anyhow::Result<Cluster> {
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    Cluster::start(&Program::kvd()?, 1, &flags)
}

fn put(url: &str) -> anyhow::Result<()> {
    let answer = http::ask(url, "POST", "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#)?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(())
}

#[test]
fn what_is_slow_is_said() -> anyhow::Result<()> {
    let flags = ["--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns"];
    let cluster = start(&flags)?;
    let member = &cluster.members()[0];
    put(member.client_url())?;
    member.wait_log("slow request")?;
    member.wait_log(r#""code":"Ok","client":"127."#)?;
    member.wait_log("--warning-apply-duration=1ns")?;
    http::ask(member.client_url(), "POST", "/v3/kv/compaction", r#"{"revision":"2"}"#)?;
    member.wait_log(r#""history was compacted","revision":2"#)?;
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
        let told = programs::command(programs::kvctl()?)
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
fn ports_are_shared() -> anyhow::Result<()> {
    let cluster = start(&["--socket-reuse-port"])?;
    let member = &cluster.members()[0];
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
    let mut command = programs::command(program);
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
    notified.set_read_timeout(Some(TIMEOUT))?;
    let told = || -> anyhow::Result<String> {
        let mut buffer = [0; 256];
        let length = notified.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length]).trim().to_owned())
    };
    let mut command = alone(folder.path(), &programs::kvd()?)?;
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
fn readiness_reaches_an_abstract_socket() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let name = folder.path().display().to_string();
    let notified = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    notified.set_read_timeout(Some(TIMEOUT))?;
    let mut command = alone(folder.path(), &programs::kvd()?)?;
    command
        .args(["--listen-client-urls=unix://clients", "--advertise-client-urls=unix://clients"])
        .env("NOTIFY_SOCKET", format!("@{name}"));
    let _member = Process(command.spawn()?);
    let mut buffer = [0; 256];
    let length = notified.recv(&mut buffer)?;
    ensure!(&buffer[..length] == b"READY=1\n", "{:?}", String::from_utf8_lossy(&buffer[..length]));
    Ok(())
}

#[test]
fn the_data_of_one_member_can_refuse_the_flags_of_three() -> anyhow::Result<()> {
    let (folder, url) = (tempfile::tempdir()?, format!("http://127.0.0.1:{}", free_port()?));
    let mut command = alone(folder.path(), &programs::kvd()?)?;
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    let serves = |command: &mut Command| {
        let _member = Process::spawn(command)?;
        http::wait_healthy(&url)
    };
    serves(command.arg("--strict-initial-cluster"))?;
    let own = command.get_args().filter_map(|it| it.to_str()).find(|it| it.contains("=default="));
    let three = format!("{},b=http://127.0.0.1:1,c=http://127.0.0.1:2", own.context("no flag")?);
    let refused = kvd_kit::running::output(command.arg(three), b"")?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && said.contains("data of a cluster of one"), "{said}");
    // As etcd does.
    serves(command.arg("--strict-initial-cluster=false").stderr(Stdio::null()))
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
    let mut command = programs::command(programs::kvd()?);
    command.current_dir(folder.path()).env("KVD_CONFIG_FILE", "kvd.yaml").stderr(Stdio::null());
    let _member = Process(command.spawn()?);
    let url = format!("http://127.0.0.1:{client}");
    wait::ok("the member has its name", || {
        let listed = http::ask(&url, "POST", "/v3/cluster/member/list", "")?.body;
        ensure!(listed.contains("\"filed\""), "{listed}");
        Ok(())
    })?;
    ensure!(folder.path().join("here/member").is_dir(), "the data directory that the file names");
    Ok(())
}

#[test]
fn a_gateway_forwards_to_who_lives() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let (port, endpoints) = (free_port()?, cluster.endpoints().join(","));
    let mut command = programs::command(programs::kvd()?);
    command.args(["gateway", "start"]).arg(format!("--endpoints={endpoints}"));
    command.arg(format!("--listen-addr=127.0.0.1:{port}")).stderr(Stdio::null());
    let _gateway = Process(command.spawn()?);
    let url = format!("http://127.0.0.1:{port}");
    http::wait_healthy(&url)?;
    cluster.member(1).kill()?;
    // It may have been the leader.
    for at in [0, 2] {
        wait::ok("a member takes writes", || put(&cluster.endpoints()[at]))?;
    }
    for _ in 0..6 {
        put(&url)?;
    }
    Ok(())
}

/// The leader compacts history periodically if its flags say so.
#[test]
fn history_is_compacted_by_itself() -> anyhow::Result<()> {
    let cluster = start(&["--auto-compaction-retention=1s"])?;
    let url = cluster.members()[0].client_url();
    put(url)?;
    put(url)?;
    wait::until("history is compacted", || {
        let past = http::ask(url, "POST", "/v3/kv/range", r#"{"key":"YQ==","revision":"2"}"#)?;
        Ok(past.status != 200 && past.body.contains("required revision has been compacted"))
    })
}

/// gRPC and plain HTTP may have separate ports.
#[test]
fn clients_find_each_port() -> anyhow::Result<()> {
    let url = format!("http://127.0.0.1:{}", free_port()?);
    let flags = [format!("--listen-client-http-urls={url}"), "--cors=http://page".to_owned()];
    let cluster = Cluster::start(&Program::kvd()?, 1, &flags)?;
    let calls = cluster.members()[0].client_url();
    assert_eq!(http::ask(&url, "GET", "/health", "")?.status, 200);
    assert_eq!(http::ask(calls, "GET", "/health", "")?.status, 404, "for gRPC alone");
    let range = http::ask(&url, "POST", "/v3/kv/range", r#"{"key":"Zm9v"}"#)?;
    assert_eq!((range.status, range.header("access-control-allow-origin")), (200, None));
    range.header("content-type").context("a type")?;
    Ok(())
}

/// kube-apiserver asks for a watch's progress only if the server has at least version 3.5.13.
#[test]
fn the_version_lets_kubernetes_use_progress_requests() -> anyhow::Result<()> {
    let cluster = start(&[])?;
    let status = Caller::new(&cluster.endpoints())?.status(&cluster.endpoints()[0])?;
    let release = status.version.split(['-', '+']).next().unwrap_or_default();
    let numbers = release.split('.').map(str::parse).collect::<Result<Vec<u32>, _>>()?;
    ensure!(numbers.len() == 3 && numbers >= vec![3, 5, 13] && status.db_size > 0, "{status:?}");
    Ok(())
}
