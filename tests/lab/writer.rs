//! A client that opens a new connection for each request.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use kvd_client::{Client, Options};
use kvd_tests::fault::load::{Habits, Load, Shape};

use crate::network::Network;

/// How long the client waits for a connection and for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);

fn options(address: Ipv4Addr) -> Options {
    Options::new([format!("http://{address}:2379")])
        .connect_timeout(TIMEOUT)
        .request_timeout(TIMEOUT)
}

/// A client that keeps to one address.
pub(crate) fn client(address: Ipv4Addr) -> Result<Client> {
    Ok(Client::lazy(options(address))?)
}

/// Starts to write through this address.
pub(crate) fn write(network: &Network, address: Ipv4Addr) -> Result<Load> {
    let shape = Shape { prefix: "writer/".to_owned(), writers: 1, value_bytes: 0 };
    let habits = Habits { pause: Duration::from_millis(20), reconnects: true, ..Habits::PUTS };
    network.run(async move || Load::of(options(address), shape, habits))
}
