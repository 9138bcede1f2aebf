//! The client's mutex and `etcdctl lock` exclude each other.

use std::process::Stdio;

use anyhow::{Context, Result};
use kvd_client::concurrency::{Mutex, Session};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::running::Running;
use rustix::process::Signal;

use crate::client::support::{bounded, connect, keys};

#[tokio::test]
async fn etcdctl_takes_part_on_kvd() -> Result<()> {
    bounded(takes_part(Program::kvd()?)).await
}

#[tokio::test]
async fn etcdctl_takes_part_on_etcd() -> Result<()> {
    bounded(takes_part(Program::etcd()?)).await
}

async fn takes_part(server: Program) -> Result<()> {
    let cluster = Cluster::start_in_memory(&server, 1, &[])?;
    let client = connect(cluster.endpoints()).await?;
    let mut command = programs::command(Etcd::V3_5.program("etcdctl")?);
    command.args(["--endpoints", &cluster.endpoints()[0], "lock", "lock", "--ttl=600"]);
    let mut etcdctl = Running::start(command.stdout(Stdio::piped()).stderr(Stdio::null()))?;
    let key = etcdctl.lines(1)?;
    assert_eq!(keys(&client, "lock/").await?, [key.trim()]);
    let lease = client.get(key.trim().to_owned()).await?.context("it is there")?.lease;
    assert_eq!(key.trim(), format!("lock/{lease:x}"));

    let session = Session::start(&client).await?;
    let mutex = Mutex::new("lock");
    assert!(mutex.try_lock(&session).await?.is_none());
    etcdctl.signal(Signal::INT)?;
    let held = mutex.lock(&session).await?;
    assert_eq!(keys(&client, "lock/").await?.len(), 1);
    Ok(held.unlock().await?)
}
