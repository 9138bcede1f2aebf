//! Locks and elections while members die.

use anyhow::{Context as _, ensure};
use kvd_client::proto::v3lockpb::lock_client::LockClient;
use kvd_client::proto::v3lockpb::{LockRequest, UnlockRequest};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::many_threads;
use tonic::transport::Channel;

/// Time to live in seconds, longer than the test.
const TTL_SECONDS: i64 = 600;

/// A client that waits for a lock at a live member keeps its place when the leader dies, or the member through which
/// the lock was taken. It gets the lock when it is free, and not before.
#[test]
fn who_waits_keeps_its_place_when_the_leader_dies() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &many_threads())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    let waits_at = (leader + 1) % 3;
    for lease in [1, 2] {
        caller.run(|client| async move { client.lease_grant(TTL_SECONDS, lease).await })?;
    }
    let at_leader = endpoints[leader].clone();
    let held = caller.run(|_| async move { lock(at_leader, 1).await })?;
    ensure!(held == "l/1", "{held}");
    let at_other = endpoints[waits_at].clone();
    let waiting = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(lock(at_other, 2))
    });
    wait::until("a client waits for the lock", || Ok(caller.get("l/2")?.is_some()))?;
    cluster.member(leader).kill()?;
    let rest = Caller::new(&[endpoints[waits_at].clone(), endpoints[(leader + 2) % 3].clone()])?;
    rest.put("after", "the leader")?;
    if waiting.is_finished() {
        let got = waiting.join().map_err(|_| anyhow::anyhow!("the client panicked"))?;
        anyhow::bail!("the lock is held, and yet: {got:?}");
    }
    let key = "l/1";
    let at_other = endpoints[(leader + 2) % 3].clone();
    rest.run(|_| async move {
        let mut client = LockClient::new(Channel::from_shared(at_other)?.connect().await?);
        client.unlock(UnlockRequest { key: key.into() }).await.context("unlock")
    })?;
    let got = waiting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
    ensure!(got == "l/2", "{got}");
    ensure!(rest.get("l/2")?.is_some(), "who has the lock has its key");
    Ok(())
}

/// A client that requests a lock while the leader dies gets it from the next leader.
#[test]
fn who_asks_while_the_leader_dies_gets_the_lock() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    caller.run(|client| async move { client.lease_grant(TTL_SECONDS, 1).await })?;
    // A frozen member accepts requests, but does not answer.
    cluster.member(leader).pause()?;
    let at_other = endpoints[(leader + 1) % 3].clone();
    let got = caller.run(|_| async move { lock(at_other, 1).await })?;
    ensure!(got == "l/1", "{got}");
    cluster.member(leader).kill()
}

/// Waits for the lock `l`; returns its key.
async fn lock(endpoint: String, lease: i64) -> anyhow::Result<String> {
    let mut client = LockClient::new(Channel::from_shared(endpoint)?.connect().await?);
    let request = LockRequest { name: "l".into(), lease };
    let held = tokio::time::timeout(TIMEOUT, client.lock(request)).await??;
    Ok(String::from_utf8(held.into_inner().key.to_vec())?)
}
