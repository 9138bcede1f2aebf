//! Backups in a real object store, MinIO, behind a proxy that gives it the faults of other stores.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program, loopback_address};
use kvd_kit::running::Running;
use kvd_kit::{programs, wait};
use kvd_tests::backups::Backups;
use kvd_tests::fault::bulk::fill;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use kvd_tests::pki::Pki;

/// Bytes after which each response breaks off: a large download needs more attempts than `object_store` makes.
const RESPONSE_BYTES: u64 = 700_000;

const DENIED: &[u8] = b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The faults of the proxy, beside the broken responses and the lack of bulk deletes.
#[derive(Default)]
struct Faults {
    denies_deletes: AtomicBool,
    /// The next part of a journal is stored, but its response is an error.
    loses_response: AtomicBool,
    /// The second chunk of a snapshot never arrives.
    holds_upload: AtomicBool,
    is_holding: AtomicBool,
    /// The store has got the mark of a snapshot that was read back.
    has_checked: AtomicBool,
}

/// Passes one request on.
fn relay(client: &TcpStream, store: SocketAddr, faults: &Faults) -> Result<()> {
    let (mut reader, mut writer, mut head) = (BufReader::new(client), client, String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the connection was closed");
    }
    let line = head.lines().next().context("a request")?;
    if line.contains("?delete") || line.starts_with("DELETE") && faults.denies_deletes.load(Relaxed)
    {
        return Ok(writer.write_all(DENIED)?);
    }
    if line.contains("snapshot.db?partNumber=2") && faults.holds_upload.load(Relaxed) {
        faults.is_holding.store(true, Relaxed);
        return Ok(reader.read_to_end(&mut Vec::new()).map(drop)?);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut store = TcpStream::connect(store)?;
    write!(store, "{}\r\nconnection: close\r\n\r\n", head.trim_end())?;
    std::io::copy(&mut reader.take(length.unwrap_or("0").parse()?), &mut store)?;
    let mut response = Vec::new();
    store.take(RESPONSE_BYTES).read_to_end(&mut response)?;
    if line.starts_with("PUT") && line.contains("/checked HTTP") {
        faults.has_checked.store(true, Relaxed);
    }
    let is_part = line.starts_with("PUT") && line.contains(".log HTTP");
    let is_lost = is_part && faults.loses_response.swap(false, Relaxed);
    Ok(writer.write_all(if is_lost { DENIED } else { &response })?)
}

/// Starts MinIO, with TLS if its directory `certs` has a certificate.
fn start_minio(backups: &Backups, address: SocketAddr) -> Result<Running> {
    let (data, console) =
        (backups.directory.path().join("minio"), format!("{}:9001", address.ip()));
    fs::create_dir_all(&data)?;
    let mut minio = Command::new(programs::find("minio")?);
    minio.args([
        "server",
        "--quiet",
        "--address",
        &address.to_string(),
        "--console-address",
        &console,
    ]);
    minio.arg("--certs-dir").arg(backups.directory.path().join("certs"));
    minio.arg(&data).env("HOME", &data).env("MINIO_UPDATE", "off");
    minio.envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", "tester-secret")]);
    let minio = Running::start(minio.stdout(Stdio::null()).stderr(Stdio::null()))?;
    wait::ok("MinIO listens", || Ok(TcpStream::connect(address)?))?;
    Ok(minio)
}

/// Starts MinIO and its proxy, and returns kvd with the variables that lead there.
fn start_store(backups: &mut Backups, faults: &Arc<Faults>) -> Result<(Running, Program)> {
    let host = loopback_address();
    fs::create_dir_all(backups.directory.path().join("minio/backups"))?;
    let address = SocketAddr::from((host, 9000));
    let minio = start_minio(backups, address)?;
    let (proxy, faults) = (TcpListener::bind((host, 9002))?, Arc::clone(faults));
    std::thread::spawn(move || {
        for client in proxy.incoming().flatten() {
            let faults = Arc::clone(&faults);
            std::thread::spawn(move || relay(&client, address, &faults));
        }
    });
    let kvd =
        connect(backups, format!("http://{host}:9002"), ("AWS_ALLOW_HTTP", "true".to_owned()))?;
    Ok((minio, kvd))
}

/// Returns kvd with the variables that lead to the bucket at this endpoint.
fn connect(
    backups: &mut Backups,
    endpoint: String,
    trust: (&'static str, String),
) -> Result<Program> {
    backups.url = "s3://backups/of/kvd".to_owned();
    backups.variables = vec![
        ("AWS_ENDPOINT", endpoint),
        ("AWS_ACCESS_KEY_ID", "tester".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "tester-secret".to_owned()),
        trust,
    ];
    let variables = backups.variables.iter().map(|(name, value)| format!("{name}={value} "));
    let (script, kvd) = (backups.directory.path().join("kvd"), programs::kvd()?);
    let variables: String = variables.collect();
    fs::write(&script, format!("#!/bin/sh\nexec env {variables}'{}' \"$@\"\n", kvd.display()))?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    wait::ok("MinIO has the bucket", || backups.list())?;
    Ok(Program::Kvd(script))
}

/// Object Lock includes versioning.
#[test]
fn a_locked_bucket_behind_a_private_ca_keeps_backups() -> Result<()> {
    let (mut backups, host) = (Backups::new()?, loopback_address());
    let (pki, certs) = (Pki::new(&[host])?, backups.directory.path().join("certs"));
    fs::create_dir(&certs)?;
    fs::copy(pki.file("server.crt"), certs.join("public.crt"))?;
    fs::copy(pki.file("server.key"), certs.join("private.key"))?;
    let _minio = start_minio(&backups, SocketAddr::from((host, 9000)))?;
    let (endpoint, ca) = (format!("https://{host}:9000"), pki.file("ca.crt").display().to_string());
    let put = |path: &str, more: [&str; 2]| -> Result<()> {
        let mut curl = Command::new(programs::find("curl")?);
        curl.args([
            "--silent",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--request",
            "PUT",
            "--cacert",
            &ca,
        ]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "tester:tester-secret"]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(more);
        let output = curl.arg(format!("{endpoint}/{path}")).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    wait::ok("the bucket is made", || {
        put("backups", ["--header", "x-amz-bucket-object-lock-enabled: true"])
    })?;
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
        <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    put("backups?object-lock=", ["--data", rule])?;
    let kvd = connect(&mut backups, endpoint, ("AWS_CA_BUNDLE", ca))?;

    let flags = backups.member_flags(&["--backup-keep=1ms"]);
    let mut cluster = Cluster::start_in_memory(&kvd, 1, &flags)?;
    let caller = Caller::new(&cluster.endpoints())?;
    backups.wait_for(1)?;
    // The next snapshot is uploaded in parts.
    fill(&caller, "large/", 9, 1_000_000)?;
    cluster.member(0).terminate()?;
    cluster.member(0).restart()?;
    wait::until("a large snapshot is stored", || {
        Ok(backups.list()?.iter().any(|it| it["revision"] != 1))
    })?;
    caller.put("key", "locked")?;
    wait::ok("the journal has it", || {
        ensure!(backups.restore(&[])?.value("key")?.is_some());
        Ok(())
    })?;
    cluster.member(0).terminate()?;
    cluster.member(0).restart()?;
    wait::until("the first snapshot is hidden", || Ok(backups.list()?[0]["revision"] != 1))?;
    ensure!(backups.restore(&[])?.value("key")?.as_deref() == Some("locked"));

    backups.variables.push(("AWS_CA_BUNDLE", pki.file("ca.key").display().to_string()));
    ensure!(backups.refusal(&[])?.contains("the file has no certificate"));
    Ok(())
}

#[test]
fn a_bad_object_store_keeps_exact_backups() -> Result<()> {
    let (mut backups, faults) = (Backups::new()?, Arc::new(Faults::default()));
    let (_minio, kvd) = start_store(&mut backups, &faults)?;
    faults.denies_deletes.store(true, Relaxed);
    let flags = backups.member_flags(&["--backup-keep=1ms"]);
    let mut cluster = Cluster::start_in_memory(&kvd, 1, &flags)?;
    let (caller, endpoint) = (Caller::new(&cluster.endpoints())?, cluster.endpoints().remove(0));
    backups.wait_for(1)?;
    fill(&caller, "large/", 9, 1_000_000)?;
    let first = format!("--at={}", caller.put("key", "first")?);
    faults.loses_response.store(true, Relaxed);
    cluster.member(0).terminate()?;

    faults.holds_upload.store(true, Relaxed);
    cluster.member(0).restart()?;
    wait::until("a snapshot is half uploaded", || Ok(faults.is_holding.load(Relaxed)))?;
    cluster.member(0).kill()?;
    faults.holds_upload.store(false, Relaxed);
    let uploads = backups.directory.path().join("minio/.minio.sys/multipart");
    let unfinished = || -> Result<usize> {
        let keys = fs::read_dir(&uploads)?.flatten();
        Ok(keys.flat_map(|key| fs::read_dir(key.path())).flatten().count())
    };
    ensure!(unfinished()? > 0);

    // Only a snapshot that was read back replaces the first one, and the list also shows those that were not.
    faults.has_checked.store(false, Relaxed);
    cluster.member(0).restart()?;
    wait::until("the second snapshot is checked", || Ok(faults.has_checked.load(Relaxed)))?;
    let cleanup = "kvd_backup_failing{step=\"cleanup\"}";
    wait::until("the metrics tell", || Ok(metric(&endpoint, cleanup)? == Some(1)))?;
    caller.put("key", "second")?;
    cluster.member(0).terminate()?;
    ensure!(!faults.loses_response.load(Relaxed), "no response was lost");
    ensure!(backups.restore(&[&first])?.value("key")?.as_deref() == Some("first"));
    ensure!(backups.restore(&[])?.value("key")?.as_deref() == Some("second"));

    faults.denies_deletes.store(false, Relaxed);
    cluster.member(0).restart()?;
    wait::until("the upload is aborted", || Ok(unfinished()? == 0))?;
    wait::until("the first snapshot is deleted", || Ok(backups.list()?[0]["revision"] != 1))?;
    let verified = wait::ok("no file is being deleted", || {
        let verified = backups.kvctl("verify", &[])?;
        ensure!(verified.status.success(), "{verified:?}");
        Ok(String::from_utf8(verified.stdout)?)
    })?;
    ensure!(verified.contains("recorded hashes match"), "{verified}");
    Ok(())
}
