//! A member falls silent while the others work. `lab.rs` has the limits on time.

use std::time::Duration;

use anyhow::Result;
use kvd_client::concurrency::Session;
use kvd_client::{Client, Error};
use tokio::time::Instant;

use crate::client::support::{connect, follower, put_surely, serving, start, until_held, wary};

/// Leaves time for an election on a busy machine. The first renewal is due after a third of it.
const TTL: Duration = Duration::from_secs(24);

#[tokio::test]
async fn a_session_outlives_a_silent_member() -> Result<()> {
    let cluster = start(3)?;
    let client = Client::lazy(wary(cluster.endpoints()))?;
    let session = Session::with_ttl(&client, TTL).await?;
    let silent = &cluster.members()[serving(&client, &cluster).await?];
    silent.pause()?;
    // Only a renewal that is sent after the pause reaches so far.
    until_held(&session, Instant::now() + TTL).await?;
    silent.resume()?;
    Ok(session.end().await?)
}

#[tokio::test]
async fn a_read_leaves_a_silent_member_and_a_write_does_not_repeat() -> Result<()> {
    let cluster = start(3)?;
    // The other members keep their leader.
    let follower = follower(&connect(cluster.endpoints()).await?, &cluster).await?;
    let client = Client::connect(wary([follower.client_url()])).await?;
    put_surely(&client, "k", "1").await?;

    follower.pause()?;
    let client = client.with_timeout(Duration::from_secs(1));
    let error = client.put("k", "2").await.expect_err("the only endpoint is silent");
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
    let error = client.get("k").await.expect_err("the only endpoint is silent");
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    // Clients that are made one after the other begin at different endpoints.
    for client in [(); 3].map(|()| Client::lazy(wary(cluster.endpoints()))) {
        assert!(client?.get("k").await?.is_some());
    }
    Ok(())
}
