//! Looking up endpoints in DNS, without a server behind them.

use std::time::Duration;

use anyhow::Result;
use hickory_resolver::proto::rr::RData;
use hickory_resolver::proto::rr::rdata::{A, AAAA};
use kvd_client::{Client, Discovery, Error, Options};

use crate::client::discovery::{dns, endpoints_become, srv};
use crate::client::support::refusing;

#[tokio::test]
async fn every_address_of_a_name_is_an_endpoint() -> Result<()> {
    let (held, _socket) = refusing()?;
    let port = held.port();
    let address = |last| RData::A(A::new(127, 0, 0, last));
    let records = vec![
        ("db.example.test.", address(1)),
        ("db.example.test.", address(2)),
        ("db.example.test.", RData::AAAA(AAAA::new(0, 0, 0, 0, 0, 0, 0, 1))),
    ];
    let (server, records) = dns(records).await?;
    let options = Options::new([format!("http://db.example.test.:{port}")])
        .discovery(Discovery::Addresses)
        .discovery_interval(Duration::from_millis(50))
        .name_server(server);
    let client = Client::lazy(options)?;
    let v4 = |last| format!("127.0.0.{last}:{port}");
    endpoints_become(&client, &[v4(1), v4(2), format!("[::1]:{port}")]).await?;
    records.lock().remove(0);
    endpoints_become(&client, &[v4(2), format!("[::1]:{port}")]).await?;
    Ok(())
}

#[tokio::test]
async fn a_name_that_is_not_there_is_told() -> Result<()> {
    let (server, _records) = dns(vec![]).await?;
    let options = Options::new(Vec::<String>::new())
        .discovery(Discovery::Service { domain: "example.test.".into(), name: None })
        .name_server(server);
    let error = Client::connect(options).await.expect_err("there is no such service");
    assert!(matches!(error, Error::InvalidEndpoint { .. }), "{error}");
    assert!(error.to_string().contains("_etcd-client._tcp.example.test."), "{error}");
    Ok(())
}

#[tokio::test]
async fn encrypted_endpoints_have_records_of_their_own() -> Result<()> {
    let records = vec![
        ("_etcd-client._tcp.example.test.", srv("localhost.", 1)?),
        ("_etcd-client-ssl._tcp.example.test.", srv("localhost.", 2)?),
    ];
    let (server, _records) = dns(records).await?;
    let options = Options::new(Vec::<String>::new())
        .discovery(Discovery::Service { domain: "example.test.".into(), name: None })
        .name_server(server);
    let found = options.clone().discovered().await?.endpoints;
    assert_eq!(found, ["http://localhost:1", "https://localhost:2"]);
    let found = options.discover_encrypted_only().discovered().await?.endpoints;
    assert_eq!(found, ["https://localhost:2"]);
    Ok(())
}
