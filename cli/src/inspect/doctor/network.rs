//! Looks at the network from this host. It changes nothing.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use std::{fmt, io};

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_ip_add_membership, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RawProtocol, SocketType};
use serde::Deserialize;
use tokio::net::TcpSocket;

/// How long a host may take to answer. A lost first packet is repeated after a second.
const PATIENCE: Duration = Duration::from_secs(2);

/// VRRP's number and multicast group.
const VRRP: u32 = 112;
const VRRP_GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
/// How long to listen for its messages, which come every second by default.
const LISTENING: Duration = Duration::from_millis(1500);

/// The way from this host to an address, as `ip route get` says it.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Route {
    dev: String,
    pub(super) gateway: Option<IpAddr>,
    /// This host's address on that way.
    prefsrc: Option<IpAddr>,
}

impl Route {
    /// `None` if there is no way.
    pub(super) fn to(address: IpAddr) -> io::Result<Option<Self>> {
        let output = run("ip", &["-json", "route", "get", &address.to_string()])?;
        if !output.status.success() {
            return Ok(None);
        }
        Ok(serde_json::from_slice::<Vec<Self>>(&output.stdout)?.pop())
    }

    /// Whether this host has the address.
    pub(super) fn is_local(&self) -> bool {
        self.dev == "lo"
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.gateway {
            Some(gateway) => write!(f, "via {gateway}"),
            None => write!(f, "dev {}", self.dev),
        }
    }
}

/// Opens a connection and closes it again.
pub(super) async fn knock(from: Option<IpAddr>, to: SocketAddr) -> io::Result<()> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(from) = from {
        socket.bind(SocketAddr::new(from, 0))?;
    }
    match tokio::time::timeout(PATIENCE, socket.connect(to)).await? {
        // A running balancer does this to a host that is not among its clients.
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
        connected => connected.map(drop),
    }
}

/// The hardware addresses of the neighbours that say that they have this address.
pub(super) fn owners(link: &Route, address: Ipv4Addr) -> io::Result<Vec<String>> {
    // A holder would otherwise ask from the virtual address, and other holders would ignore that.
    let asked =
        ["-b", "-w", "1", "-s", &own(link).to_string(), "-I", &link.dev, &address.to_string()];
    let output = run("arping", &asked)?;
    // The exit code 1 only means that nothing answered.
    if !matches!(output.status.code(), Some(0 | 1)) {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let owners: BTreeSet<_> =
        text.lines().filter_map(|line| line.split(['[', ']']).nth(1)).collect();
    Ok(owners.into_iter().map(str::to_owned).collect())
}

/// The neighbours that send VRRP's messages with this router id, each with the first address that it announces.
pub(super) fn vrrp_senders(link: &Route, id: u8) -> io::Result<BTreeSet<(Ipv4Addr, Ipv4Addr)>> {
    let protocol = RawProtocol::new(VRRP).map(Protocol::from_raw);
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::RAW, protocol)?;
    set_ip_add_membership(&socket, &VRRP_GROUP, &own(link))?;
    set_socket_timeout(&socket, Timeout::Recv, Some(LISTENING / 10))?;
    let (begun, mut senders, mut packet) = (Instant::now(), BTreeSet::new(), [0; 128]);
    while begun.elapsed() < LISTENING {
        match rustix::io::read(&socket, &mut packet) {
            Ok(length) => senders.extend(announcement(&packet[..length], id)),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(senders)
}

/// The sender and the first address in an IPv4 packet of VRRP 2 or 3, if it has this router id.
fn announcement(packet: &[u8], id: u8) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let address = |at: usize| Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?));
    let message = usize::from(packet.first()? & 0xf) * 4;
    address(12).zip(address(message + 8)).filter(|_| packet.get(message + 1) == Some(&id))
}

/// This host's address on a link.
fn own(link: &Route) -> Ipv4Addr {
    match link.prefsrc {
        Some(IpAddr::V4(address)) => address,
        _ => Ipv4Addr::UNSPECIFIED,
    }
}

fn run(program: &str, arguments: &[&str]) -> io::Result<Output> {
    let output = Command::new(program).args(arguments).output();
    output.map_err(|error| io::Error::other(format!("{program}: {error}")))
}
