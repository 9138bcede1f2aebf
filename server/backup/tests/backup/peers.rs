//! Backups in a real object store, MinIO.

mod scenario;

use std::env;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use kvd_kit::cluster::{loopback_address, memory_folder};
use kvd_kit::running::{self, Running};
use kvd_kit::{programs, wait};

/// An argument that marks the second process. The test harness takes it for a filter that matches no test.
const IS_CHILD: &str = "with-the-variables-of-the-store";

/// Environment variables say how to reach the store, so the test starts itself again with them.
#[tokio::test]
async fn an_object_store_keeps_backups() -> Result<()> {
    let folder = memory_folder()?;
    if env::args().any(|argument| argument == IS_CHILD) {
        scenario::keeps_backups("s3://backups/of/kvd", folder.path()).await;
        return Ok(());
    }
    std::fs::create_dir(folder.path().join("backups"))?;
    let host = loopback_address();
    let (address, console) = (format!("{host}:9000"), format!("{host}:9001"));
    let mut minio = Command::new(programs::find("minio")?);
    minio.args(["server", "--quiet", "--address", &address, "--console-address", &console]);
    minio.arg(folder.path()).env("HOME", folder.path()).env("MINIO_UPDATE", "off");
    minio.envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", "tester-secret")]);
    let _minio = Running::start(minio.stdout(Stdio::null()).stderr(Stdio::null()))?;
    wait::ok("MinIO listens", || Ok(TcpStream::connect(&address)?))?;

    let mut child = Command::new(env::current_exe()?);
    child.args(["--exact", "an_object_store_keeps_backups", IS_CHILD]).env_clear();
    child.env("AWS_ENDPOINT", format!("http://{address}"));
    child.envs([("AWS_ALLOW_HTTP", "true"), ("AWS_REGION", "us-east-1")]);
    child.envs([("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", "tester-secret")]);
    let tested = running::output(&mut child, b"")?;
    let said = String::from_utf8_lossy(&tested.stdout);
    ensure!(tested.status.success() && said.contains("1 passed"), "{said}");
    Ok(())
}
