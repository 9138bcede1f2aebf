//! How a client behaves when members die or refuse requests.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use kvd_client::proto::etcdserverpb::{CompactionRequest, RangeRequest};
use kvd_client::{Client, Error, EtcdError, Options, prefix_end};
use kvd_kit::cluster::Program;

use crate::client::support::{
    address, bounded, connect, member_id, patient, put_surely, refusing, serving, start,
    start_afresh,
};

#[tokio::test]
async fn goes_on_when_the_member_it_used_is_killed() -> Result<()> {
    let mut cluster = start(3)?;
    let client = connect(cluster.endpoints()).await?;
    put_surely(&client, "before", "1").await?;
    let used = serving(&client, &cluster).await?;

    cluster.member(used).kill()?;
    assert_eq!(value(&client, "before").await?.as_deref(), Some(&b"1"[..]));
    for number in 0..10 {
        put_surely(&client, "after", &number.to_string()).await?;
    }
    assert_eq!(value(&client, "after").await?.as_deref(), Some(&b"9"[..]));
    Ok(())
}

#[tokio::test]
async fn a_write_that_could_not_be_sent_goes_elsewhere() -> Result<()> {
    let cluster = start(1)?;
    let good = address(&cluster.members()[0]);
    connect(vec![good.clone()]).await?;
    let (refusing, _socket) = refusing()?;
    let refusing = refusing.to_string();
    for round in 0..20 {
        let client = Client::lazy(patient([refusing.clone(), good.clone()]))?;
        client.put("k", round.to_string()).await?;
    }
    let client =
        Client::lazy(Options::new([refusing]).request_timeout(Duration::from_millis(300)))?;
    let error = client.put("k", "x").await.expect_err("nobody listens");
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_call_that_is_shorter_than_the_backoff_makes_an_attempt() -> Result<()> {
    let (refusing, _socket) = refusing()?;
    let refusing = refusing.to_string();
    let options = Options::new([refusing.clone()]).request_timeout(Duration::from_millis(600));
    let client = Client::lazy(options)?;
    for _ in 0..5 {
        let error = client.get("k").await.expect_err("no member listens").to_string();
        assert!(error.contains(&refusing), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_write_that_a_stopping_server_turned_away_goes_elsewhere() -> Result<()> {
    let cluster = start(1)?;
    let good = address(&cluster.members()[0]);
    connect(vec![good.clone()]).await?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let stopping = listener.local_addr()?.to_string();
    let turned_away = Arc::new(AtomicU32::new(0));
    std::thread::spawn({
        let turned_away = Arc::clone(&turned_away);
        move || {
            for stream in listener.incoming() {
                // A connection that closes before it sends a request does not count.
                if stream.and_then(turn_away).is_ok() {
                    turned_away.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    });
    for round in 0..20 {
        let client = Client::lazy(patient([stopping.clone(), good.clone()]))?;
        client.put("k", round.to_string()).await?;
    }
    assert_ne!(turned_away.load(Ordering::Relaxed), 0, "nobody asked the server that stops");
    Ok(())
}

/// An HTTP/2 server that closes the connection at the first request, and says that it processed none (RFC 9113, 6.8).
fn turn_away(mut stream: TcpStream) -> std::io::Result<()> {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GO_AWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    const HEADERS: u8 = 1;
    stream.read_exact(&mut [0; b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len()])?;
    stream.write_all(&SETTINGS)?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        std::io::copy(&mut (&mut stream).take(length.into()), &mut std::io::sink())?;
        if head[3] == HEADERS {
            stream.write_all(&GO_AWAY)?;
            // Reads to the end first, because closing with unread data would reset the connection.
            return std::io::copy(&mut stream, &mut std::io::sink()).map(drop);
        }
    }
}

#[tokio::test]
async fn a_connection_that_broke_while_idle_is_made_again() -> Result<()> {
    let mut cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    client.put("k", "1").await?;

    start_afresh(&mut cluster)?;
    connect(cluster.endpoints()).await?;
    client.put("k", "2").await?;
    Ok(())
}

#[tokio::test]
async fn an_endpoint_that_stays_keeps_its_connection() -> Result<()> {
    let cluster = start(1)?;
    let (relay, connections) = counted(address(&cluster.members()[0])).await?;
    let client = connect(vec![relay.clone()]).await?;
    let before = connections.load(Ordering::Relaxed);

    let (refusing, _socket) = refusing()?;
    // The same address in another form.
    client.set_endpoints([refusing.to_string(), format!("http://{relay}/")])?;
    assert_eq!(client.endpoints().count(), 2);
    client.put("k", "1").await?;
    assert_eq!(connections.load(Ordering::Relaxed), before, "it connected anew");
    Ok(())
}

/// Starts a relay to `endpoint`. Returns its address and a counter of its connections.
async fn counted(endpoint: String) -> Result<(String, Arc<AtomicU32>)> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let connections = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::Relaxed);
            let endpoint = endpoint.clone();
            tokio::spawn(async move {
                let mut server = tokio::net::TcpStream::connect(endpoint).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    Ok((address, connections))
}

#[tokio::test]
async fn refusals_keep_their_names() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    let etcd = |error: Error| error.etcd();

    let error = client.put("", "v").await.expect_err("an empty key is refused");
    assert_eq!(etcd(error), Some(EtcdError::EmptyKey));
    let error = client.lease_revoke(4711).await.expect_err("there is no such lease");
    assert_eq!(etcd(error), Some(EtcdError::LeaseNotFound));
    let compaction = CompactionRequest { revision: 1_000_000, physical: false };
    let error = client.compact(compaction).await.expect_err("the revision is in the future");
    assert_eq!(etcd(error), Some(EtcdError::FutureRev));
    let stream = client.range_stream(RangeRequest { key: "k".into(), ..Default::default() }).await;
    match crate::server()? {
        Program::Kvd(_) => drop(stream?),
        Program::Etcd(_) => {
            let error = stream.expect_err("etcd 3.5 has no streamed ranges");
            assert!(matches!(error, Error::Refused { .. }), "{error}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn every_call_reaches_its_service() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    let endpoint = cluster.members()[0].client_url();

    for key in ["a/1", "a/2", "b"] {
        client.put(key, key).await?;
    }
    let range =
        RangeRequest { key: "a/".into(), range_end: prefix_end(b"a/"), ..Default::default() };
    assert_eq!(client.range(range).await?.count, 2);
    assert!(client.delete("b").await?);
    assert!(!client.delete("b").await?);
    assert_eq!(client.member_list().await?.members.len(), 1);
    assert_eq!(client.member_list_serializable().await?.members.len(), 1);
    assert!(client.status(endpoint).await?.version.starts_with("3."));
    assert_ne!(client.hash_kv(endpoint, 0).await?.hash, 0);
    assert!(client.alarm_list().await?.alarms.is_empty());
    let lease = client.lease_grant(60, 0).await?;
    assert_eq!(lease.ttl, 60);
    client.lease_revoke(lease.id).await?;
    Ok(())
}

async fn value(client: &Client, key: &'static str) -> Result<Option<Vec<u8>>, Error> {
    Ok(client.get(key).await?.map(|kv| kv.value.to_vec()))
}

#[tokio::test]
async fn serializable_reads_go_to_the_nearest_member() -> Result<()> {
    let cluster = start(3)?;
    let near = member_id(&connect(cluster.endpoints()).await?, &cluster.members()[0]).await?;
    let mut endpoints: Vec<String> = cluster.members().iter().map(address).collect();
    for endpoint in &mut endpoints[1..] {
        *endpoint = far_away(endpoint.clone()).await?;
    }
    let options = patient(endpoints).prefer_nearest().discovery_interval(Duration::from_secs(1));
    // Clients that are made one after the other begin at different endpoints.
    for client in [(); 3].map(|()| Client::lazy(options.clone())) {
        let (client, mut in_a_row) = (client?, 0);
        bounded(async {
            while in_a_row < 100 {
                let read =
                    RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
                let answered = client.range(read).await?.header.unwrap_or_default().member_id;
                in_a_row = if answered == near { in_a_row + 1 } else { 0 };
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// An address from which requests need 20 ms to the server.
async fn far_away(server: String) -> Result<String> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut to_client) = client.into_split();
            let (mut answers, mut to_server) =
                tokio::net::TcpStream::connect(&server).await?.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut to_client).await });
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while let length @ 1.. = requests.read(&mut buffer).await? {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    to_server.write_all(&buffer[..length]).await?;
                }
                anyhow::Ok(())
            });
        }
        anyhow::Ok(())
    });
    Ok(address)
}
