//! Locks, elections and the like.

mod cut_off;
mod locks;
mod others;
mod shared;

#[allow(dead_code, reason = "a test runs what its main runs")]
#[path = "../../../client/examples/leader.rs"]
mod leader_example;
#[allow(dead_code, reason = "a test runs what its main runs")]
#[path = "../../../client/examples/lock.rs"]
mod lock_example;

use anyhow::{Context, Result};
use kvd_client::Client;
use kvd_client::concurrency::Session;
use kvd_kit::wait;

use crate::client::support::{address, bounded, connect, keys, patient, start};

/// Runs a test with a client of a new member.
async fn with_client(test: impl AsyncFnOnce(&Client) -> Result<()>) -> Result<()> {
    let cluster = start(1)?;
    let client = connect(vec![address(&cluster.members()[0])]).await?;
    bounded(test(&client)).await
}

/// Another client of the same server, as if in another process.
fn another(client: &Client) -> Result<Client> {
    Ok(Client::lazy(patient(client.endpoints()))?)
}

async fn session(client: &Client) -> Result<Session> {
    Ok(Session::start(&another(client)?).await?)
}

/// Waits until there are `count` keys under a prefix.
async fn until_keys(client: &Client, prefix: &str, count: usize) -> Result<()> {
    let what = format!("{prefix} has {count} keys");
    wait::until_async(&what, async || Ok(keys(client, prefix).await?.len() == count)).await
}

#[tokio::test]
async fn the_examples_run() -> Result<()> {
    with_client(async |client| {
        let endpoint = client.endpoints().next().context("there is one")?;
        lock_example::run(&endpoint).await?;
        leader_example::run(&endpoint).await?;
        assert_eq!(keys(client, "examples/l").await?, Vec::<String>::new());
        Ok(())
    })
    .await
}
