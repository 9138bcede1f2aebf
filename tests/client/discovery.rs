//! Finding endpoints: through a DNS server of the test, and by asking a member for the others.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use hickory_resolver::proto::op::Message;
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RData, Record};
use kvd_client::{Client, Discovery};
use kvd_kit::wait;
use parking_lot::Mutex;
use tokio::net::UdpSocket;

use crate::client::support::{address, patient, put_surely, start};

pub(crate) type Records = Arc<Mutex<Vec<(Name, RData)>>>;

/// A DNS server with these records.
pub(crate) async fn dns(records: Vec<(&str, RData)>) -> Result<(SocketAddr, Records)> {
    let named = records.into_iter().map(|(name, data)| Ok((Name::from_utf8(name)?, data)));
    let records = Arc::new(Mutex::new(named.collect::<Result<Vec<_>>>()?));
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    let address = socket.local_addr()?;
    tokio::spawn(serve(socket, Arc::clone(&records)));
    Ok((address, records))
}

async fn serve(socket: UdpSocket, records: Records) -> Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let asked = Message::from_vec(&buffer[..length])?;
        let query = asked.queries.first().context("a question")?.clone();
        let mut answer = Message::response(asked.metadata.id, asked.metadata.op_code);
        answer.add_query(query.clone());
        for (name, data) in records.lock().iter() {
            if name == query.name() && data.record_type() == query.query_type() {
                // TTL 0, so that the answer is not cached.
                answer.add_answer(Record::from_rdata(name.clone(), 0, data.clone()));
            }
        }
        socket.send_to(&answer.to_vec()?, from).await?;
    }
}

pub(crate) fn srv(target: &str, port: u16) -> Result<RData> {
    Ok(RData::SRV(SRV::new(1, 1, port, Name::from_utf8(target)?)))
}

/// The address without its scheme and path.
fn bare(endpoint: String) -> String {
    endpoint.trim_start_matches("http://").to_owned()
}

pub(crate) async fn endpoints_become(client: &Client, expected: &[String]) -> Result<()> {
    wait::until_async(&format!("the endpoints are {expected:?}"), async || {
        let mut known: Vec<String> = client.endpoints().map(bare).collect();
        known.sort();
        Ok(known == expected)
    })
    .await
}

#[tokio::test]
async fn srv_records_name_the_endpoints_and_are_followed() -> Result<()> {
    let clusters = [start(1)?, start(1)?];
    let [first, second] = clusters.each_ref().map(|cluster| address(&cluster.members()[0]));
    // The system resolves the target of a record, so the target is the member's address.
    let record = |address: &str| {
        let (host, port) = address.split_once(':').context("a port")?;
        srv(&format!("{host}."), port.parse()?)
    };
    let service = "_etcd-client-blue._tcp.example.test.";
    let (server, records) = dns(vec![(service, record(&first)?)]).await?;
    let options = patient(Vec::<String>::new())
        .discovery(Discovery::Service { domain: "example.test.".into(), name: Some("blue".into()) })
        .discovery_interval(Duration::from_millis(50))
        .name_server(server);
    let client = Client::connect(options).await?;
    client.put("where", "first").await?;
    records.lock()[0].1 = record(&second)?;
    endpoints_become(&client, &[second]).await?;
    assert!(client.get("where").await?.is_none(), "the other cluster");
    // If the name disappears, the endpoints stay as they were.
    records.lock().clear();
    client.put("where", "second").await?;
    Ok(())
}

#[tokio::test]
async fn members_are_found_by_one_of_them() -> Result<()> {
    let mut cluster = start(3)?;
    let options = patient([address(&cluster.members()[0])])
        .discovery(Discovery::Members)
        .discovery_interval(Duration::from_millis(50));
    let client = Client::connect(options).await?;
    put_surely(&client, "k", "1").await?;
    let mut all: Vec<String> = cluster.members().iter().map(address).collect();
    all.sort();
    endpoints_become(&client, &all).await?;
    cluster.member(0).kill()?;
    assert!(client.get("k").await?.is_some(), "the one that was named is gone");
    Ok(())
}
