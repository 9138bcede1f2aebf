//! Clusters of the program's server, and clients whose timeouts a busy machine does not reach.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use kvd_client::concurrency::Session;
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_client::{Client, Options, prefix_end};
use kvd_kit::cluster::{Cluster, Member};
use kvd_kit::wait::{self, TIMEOUT};
use tokio::net::TcpSocket;
use tokio::time::{Instant, timeout};

/// Starts a cluster of the program's server.
pub(crate) fn start(count: usize) -> Result<Cluster> {
    // By default, a server reports a watch's progress only every ten minutes.
    let mut flags = vec!["--experimental-watch-progress-notify-interval=200ms".to_owned()];
    if count > 1 {
        // A busy machine must not cause an election.
        flags.push("--election-timeout=2500".to_owned());
    }
    Cluster::start_in_memory(&crate::server()?, count, &flags)
}

/// Replaces the only member by an empty one with the same addresses and ids.
pub(crate) fn start_afresh(cluster: &mut Cluster) -> Result<()> {
    let member = cluster.member(0);
    member.kill()?;
    std::fs::remove_dir_all(member.data_dir())?;
    member.restart()
}

/// A member's `host:port` for clients.
pub(crate) fn address(member: &Member) -> String {
    member.client_url().trim_start_matches("http://").to_owned()
}

/// An address that refuses connections while the socket lives.
pub(crate) fn refusing() -> Result<(SocketAddr, TcpSocket)> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    Ok((socket.local_addr()?, socket))
}

/// Options of a client that never takes a slow member for a dead one.
pub(crate) fn patient<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Options {
    let options = wary(endpoints).connect_timeout(TIMEOUT);
    options.silence_timeout(TIMEOUT).keep_alive_timeout(TIMEOUT)
}

/// Options of a client that leaves a silent member. On a busy machine, any write can have an unknown outcome.
pub(crate) fn wary<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Options {
    Options::new(endpoints).request_timeout(TIMEOUT)
}

/// Connects a [`patient`] client and waits until the cluster serves.
pub(crate) async fn connect(endpoints: Vec<String>) -> Result<Client> {
    let client = Client::connect(patient(endpoints)).await?;
    client.get("started").await?;
    Ok(client)
}

/// Ends a part of a test that would otherwise hang.
pub(crate) async fn bounded<T>(part: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, part).await.context("the test hangs")?
}

/// Repeats a put until its outcome is known. It may be executed more than once.
pub(crate) async fn put_surely(client: &Client, key: &'static str, value: &str) -> Result<()> {
    wait::until_async("a put is acknowledged", async || {
        match client.put(key, value.to_owned()).await {
            Ok(_) => Ok(true),
            Err(error) if error.outcome_is_unknown() => Ok(false),
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// The keys under a prefix.
pub(crate) async fn keys(client: &Client, prefix: &str) -> Result<Vec<String>> {
    let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix.as_bytes()));
    let found = client.range(RangeRequest { key, range_end, ..Default::default() }).await?;
    let keys = found.kvs.into_iter().map(|kv| String::from_utf8(kv.key.to_vec()));
    Ok(keys.collect::<Result<_, _>>()?)
}

/// Waits until the session is renewed beyond this time. Fails if the session is lost.
pub(crate) async fn until_held(session: &Session, beyond: Instant) -> Result<()> {
    wait::until_async("the session is renewed", async || {
        ensure!(session.is_held(), "the session is lost");
        Ok(session.held_until() > beyond)
    })
    .await
}

pub(crate) async fn member_id(client: &Client, member: &Member) -> Result<u64> {
    let status = client.status(member.client_url()).await?;
    Ok(status.header.context("every response has a header")?.member_id)
}

/// The index of the member that serves this client.
pub(crate) async fn serving(client: &Client, cluster: &Cluster) -> Result<usize> {
    let read = client.range(RangeRequest { key: "k".into(), ..Default::default() }).await?;
    index_of(client, cluster, read.header.context("every response has a header")?.member_id).await
}

/// The index of the leader.
pub(crate) async fn leader(client: &Client, cluster: &Cluster) -> Result<usize> {
    let mut id = 0;
    wait::until_async("there is a leader", async || {
        id = client.status(cluster.members()[0].client_url()).await?.leader;
        Ok(id != 0)
    })
    .await?;
    index_of(client, cluster, id).await
}

pub(crate) async fn follower<'a>(client: &Client, cluster: &'a Cluster) -> Result<&'a Member> {
    let members = cluster.members();
    Ok(&members[(leader(client, cluster).await? + 1) % members.len()])
}

async fn index_of(client: &Client, cluster: &Cluster, id: u64) -> Result<usize> {
    for (at, member) in cluster.members().iter().enumerate() {
        if member_id(client, member).await? == id {
            return Ok(at);
        }
    }
    anyhow::bail!("no member has the id {id:x}")
}
