//! With its default options, the client leaves a silent member in time.

#[expect(dead_code, reason = "the other programs use the rest")]
mod support;

use std::time::Duration;

use anyhow::Result;
use kvd_client::concurrency::Session;
use kvd_client::{Client, Options};
use kvd_kit::cluster::{Cluster, Program};

use crate::client::support::{connect, follower, serving, until_held};

/// Short, so that the session must move to another member quickly.
const TTL: Duration = Duration::from_secs(5);

#[tokio::test]
async fn a_short_session_outlives_a_silent_member() -> Result<()> {
    for program in [Program::kvd()?, Program::etcd()?] {
        let cluster = Cluster::start_in_memory(&program, 3, &[])?;
        let client = Client::lazy(Options::new(cluster.endpoints()))?;
        let session = Session::with_ttl(&client, TTL).await?;
        cluster.members()[serving(&client, &cluster).await?].pause()?;
        // Later than a renewal before the pause could reach.
        until_held(&session, session.held_until() + 2 * TTL).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_read_leaves_a_silent_member_within_the_default_timeout() -> Result<()> {
    for program in [Program::kvd()?, Program::etcd()?] {
        let cluster = Cluster::start_in_memory(&program, 3, &[])?;
        let client = connect(cluster.endpoints()).await?;
        client.put("k", "1").await?;
        follower(&client, &cluster).await?.pause()?;
        // Clients that are made one after the other begin at different endpoints.
        for _ in cluster.members() {
            assert!(Client::lazy(Options::new(cluster.endpoints()))?.get("k").await?.is_some());
        }
    }
    Ok(())
}
