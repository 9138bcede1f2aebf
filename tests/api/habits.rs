//! Common habits of services and client libraries that etcd allows.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::PutRequest;
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_tests::http;
use kvd_tests::process::{Process, free_port};
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;

#[test]
fn calls_may_be_compressed() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &["--max-request-bytes=10000".to_owned()])?;
    let endpoint = cluster.endpoints()[0].clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let channel = Channel::from_shared(endpoint)?.connect().await?;
        let mut client = KvClient::new(channel).send_compressed(CompressionEncoding::Gzip);
        let put = |bytes| PutRequest {
            key: "a".into(),
            value: vec![0; bytes].into(),
            ..Default::default()
        };
        let revision =
            client.put(put(9_000)).await?.into_inner().header.context("a header")?.revision;
        ensure!(revision == 2, "{revision}");
        // It is compressed in transit, and must not fill the memory here.
        let error = client.put(put(100 << 20)).await.err().context("it is too large")?;
        ensure!(error.code() == tonic::Code::ResourceExhausted, "{error}");
        ensure!(error.message().contains("after decompression larger than max"), "{error}");
        anyhow::Ok(())
    })
}

#[test]
fn metrics_may_be_compressed() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let address = cluster.members()[0].client_url().trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(
        b"GET /metrics HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n",
    )?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("no body")?;
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
    ensure!(head.contains("content-encoding: gzip"), "{head}");
    ensure!(answer[end + 4..].starts_with(&[0x1f, 0x8b]), "it is not compressed");
    Ok(())
}

/// A service starts with a low limit of file descriptors and any umask. A member that listens on all addresses is also
/// reachable over IPv6.
#[test]
fn a_member_sees_to_itself() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (client, peer) = (free_port()?, free_port()?);
    let mut command = programs::command("sh");
    command.args(["-c", "umask 022; ulimit -S -n 256; exec \"$0\" \"$@\""]);
    command.arg(programs::kvd()?).current_dir(folder.path()).stderr(Stdio::null()).args([
        format!("--data-dir={}", folder.path().join("data").display()),
        format!("--listen-client-urls=HTTP://0.0.0.0:{client},http://0.0.0.0:{client}"),
        format!("--advertise-client-urls=http://127.0.0.1:{client}"),
        format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
        format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"),
        format!("--initial-cluster=default=http://localhost:{peer},"),
    ]);
    let member = Process::spawn(&mut command)?;
    http::wait_healthy(&format!("http://127.0.0.1:{client}"))?;
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        http::wait_healthy(&format!("http://[::1]:{client}"))?;
    }
    let mode = folder.path().join("data").metadata()?.permissions().mode() & 0o777;
    ensure!(mode == 0o700, "the data directory has mode {mode:o}");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", member.id()))?;
    let files =
        limits.lines().find(|line| line.starts_with("Max open files")).context("no limit")?;
    let numbers: Vec<&str> = files.split_whitespace().collect();
    ensure!(numbers[3] == numbers[4], "it took no more than it was given: {files}");
    Ok(())
}
