//! `kvd gateway start`: one address for all members of a cluster, for operators who can give clients only one. It
//! forwards whole connections, or in the mode `path` single requests.

mod certificates;
mod connections;
mod health;
mod members;
mod requests;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use kvd_config::{Scheme, Url};
use kvd_net::listen::{self, ConnectionLimits, Guard, Port};
use kvd_net::shutdown::Shutdown;
use kvd_net::transport::{Tcp, keep_alive};
use kvd_telemetry::metrics::TlsMeters;
use tokio::net::{TcpListener, TcpStream, lookup_host};

use self::certificates::Certificates;
use self::members::Members;
use crate::{become_service, block_on, duration};

/// Requests that one connection of a client may have under way. Further ones wait.
const REQUESTS_MAX: u32 = 65_536;

/// Pause between pings to an idle client, and the time that it has to answer.
const PING: Duration = Duration::from_secs(30);

/// Forwards clients' connections or requests to the members of a cluster.
#[derive(Debug, clap::Parser)]
#[command(name = "kvd gateway", override_usage = "kvd gateway start [OPTIONS]")]
pub(crate) struct Flags {
    // It is no subcommand, because flags may come before it, as in etcd.
    #[arg(value_name = "start", value_parser = ["start"], required = true, hide = true)]
    _command: Vec<String>,
    /// Addresses of the members, separated by commas; with a.kv.example=10.0.0.1:2379, TLS connections for that name
    /// (SNI) go to that member
    #[arg(long, default_value = "127.0.0.1:2379", value_parser = endpoint)]
    #[arg(value_delimiter = ',', action = clap::ArgAction::Set)]
    endpoints: Vec<Endpoint>,
    /// Address to listen on; without a host, all addresses of this host
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// How long to avoid a member that refused a connection
    #[arg(long, value_name = "DURATION", default_value = "1m0s", value_parser = duration)]
    retry_delay: Duration,
    /// Also avoid members that fail a health check on this port of --listen-metrics-urls, without TLS
    #[arg(long, value_name = "PORT")]
    health_port: Option<u16>,
    /// With path, terminate TLS here and forward single requests; with a=https://10.0.0.1:2379 in --endpoints, requests
    /// below /m/a go to that member
    #[arg(long = "high-availability-mode", value_enum, default_value = "off")]
    mode: Mode,
    #[command(flatten)]
    certificates: Certificates,
}

// The members' flag has the same values. Only `path` changes the gateway's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    Off,
    Path,
    Subdomain,
}

/// kvd has no grpc-proxy; see kvd gateway --help.
#[derive(clap::Parser)]
#[command(name = "kvd grpc-proxy")]
pub(crate) struct GrpcProxy {
    #[arg(allow_hyphen_values = true, hide = true)]
    _ignored: Vec<String>,
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Endpoint {
    /// The name by which clients can ask for it.
    name: Option<String>,
    url: Url,
}

impl Endpoint {
    async fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(self.url.address()).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

pub(crate) fn refuse_grpc_proxy(_: &GrpcProxy) -> anyhow::Result<()> {
    bail!(
        "grpc-proxy is not served: give clients the members' addresses, or start a gateway: \
         kvd gateway start --endpoints=…"
    )
}

/// Reads `host:port` or `name=host:port`. The address may have a scheme.
fn endpoint(text: &str) -> anyhow::Result<Endpoint> {
    let (name, address) = match text.trim().split_once('=') {
        Some((name, address)) => (Some(name.to_ascii_lowercase()), address),
        None => (None, text.trim()),
    };
    let url =
        if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
    Ok(Endpoint { name, url: Url::parse(&url)? })
}

pub(crate) fn run(flags: &Flags) -> anyhow::Result<()> {
    flags.certificates.check(flags.mode)?;
    let shutdown = become_service()?;
    listen::raise_descriptors();
    let members = Arc::new(Members::new(&flags.endpoints, flags.retry_delay));
    block_on(async {
        if let Some(port) = flags.health_port {
            tokio::spawn(health::follow(Arc::clone(&members), port));
        }
        if flags.mode == Mode::Path {
            return forward_requests(flags, members, shutdown).await;
        }
        let listener = listen(flags).await?;
        say_ready(flags, listener.local_addr()?);
        tokio::select! {
            () = connections::serve(listener, members) => {}
            () = shutdown.begun() => {}
        }
        Ok(())
    })
}

/// Serves clients as a member's port does, with the same limits and the same explanations of refusals.
async fn forward_requests(
    flags: &Flags,
    members: Arc<Members>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let members_encrypt = flags.endpoints.iter().any(|it| it.url.is_encrypted());
    let encryption = flags.certificates.open(members_encrypt)?;
    let host = if flags.listen_addr.starts_with(':') { "0.0.0.0" } else { "" };
    let unusable = || format!("cannot listen on {}", flags.listen_addr);
    let own = lookup_host(format!("{host}{}", flags.listen_addr)).await;
    let own = own.with_context(unusable)?.next().with_context(unusable)?;
    refuse_circle(flags, own).await?;
    let scheme = if encryption.clients.is_some() { Scheme::Https } else { Scheme::Http };
    let url = Url { scheme, host: own.ip().to_string(), port: own.port() };
    let (kind, meters) = (listen::Endpoint::Client, TlsMeters::default());
    let guard = Guard::new(kind, encryption.clients.clone(), false, meters.clone());
    let port = Port::bind(&Tcp::default(), &url, &guard).await?;
    tokio::spawn(encryption.clone().keep_fresh(meters, shutdown.clone()));
    say_ready(flags, own);
    let limits = ConnectionLimits::new(REQUESTS_MAX, Some(PING), PING);
    let routers = Box::new(move || requests::router(Arc::clone(&members), &encryption).into());
    listen::serve_each(port, routers, shutdown, limits).await;
    Ok(())
}

fn say_ready(flags: &Flags, address: SocketAddr) {
    let endpoints: Vec<String> = flags.endpoints.iter().map(|it| it.url.address()).collect();
    tracing::info!(%address, endpoints = endpoints.join(","), "ready to proxy client requests");
}

async fn listen(flags: &Flags) -> anyhow::Result<TcpListener> {
    let everywhere = flags.listen_addr.strip_prefix(':').and_then(|port| port.parse().ok());
    let bound = match everywhere {
        // With IPv6, the first address accepts IPv4 connections, too.
        Some(port) => {
            let addresses: [SocketAddr; 2] =
                [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
            TcpListener::bind(&addresses[..]).await
        }
        None => TcpListener::bind(&flags.listen_addr).await,
    };
    let listener = bound.with_context(|| format!("cannot listen on {}", flags.listen_addr))?;
    keep_alive(&listener)?;
    refuse_circle(flags, listener.local_addr()?).await?;
    Ok(listener)
}

/// Fails if one of the endpoints is the gateway's own address.
async fn refuse_circle(flags: &Flags, own: SocketAddr) -> anyhow::Result<()> {
    for endpoint in flags.endpoints.iter().map(|endpoint| endpoint.url.address()) {
        // A name that cannot be resolved yet may be resolved later.
        let mut addresses = lookup_host(&endpoint).await.into_iter().flatten();
        if addresses.any(|address| leads_to(address, own)) {
            bail!(
                "--endpoints: {endpoint} is this gateway, which would forward to itself for ever"
            );
        }
    }
    Ok(())
}

/// Whether a connection to `address` reaches a socket that listens on `own`.
fn leads_to(address: SocketAddr, own: SocketAddr) -> bool {
    // Binding succeeds only for an address of this host.
    let is_here = || UdpSocket::bind((address.ip(), 0)).is_ok();
    let is_same = address.ip() == own.ip() || own.ip().is_unspecified() && is_here();
    address.port() == own.port() && is_same
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_line;

    #[test]
    fn flags_are_read() {
        let line = "start --endpoints=http://a:1,B.kv=b:2 --listen-addr :9 --retry-delay=2s";
        let flags: Flags = parse_line(line).unwrap();
        let endpoint = |name: Option<&str>, address: &str| Endpoint {
            name: name.map(str::to_owned),
            url: Url::parse(&format!("http://{address}")).unwrap(),
        };
        assert_eq!(flags.endpoints, [endpoint(None, "a:1"), endpoint(Some("b.kv"), "b:2")]);
        assert_eq!((flags.listen_addr.as_str(), flags.retry_delay), (":9", Duration::from_secs(2)));
        let before: Flags = parse_line("--endpoints=a:1 start").unwrap();
        assert_eq!(before.endpoints, [endpoint(None, "a:1")], "as in etcd, flags may come first");
        let as_in_go: Flags = parse_line("start -endpoints=b:2,c:3 -endpoints a:1").unwrap();
        assert_eq!(as_in_go.endpoints, before.endpoints);
        for bad in ["", "start --x=1", "start --endpoints=a"] {
            assert!(parse_line::<Flags>(bad).is_err(), "{bad}");
        }
        assert_eq!(crate::run(&["grpc-proxy", "start"].map(str::to_owned)), Some(1.into()));
    }

    #[tokio::test]
    async fn a_gateway_to_itself_does_not_start() {
        // No port is bound twice, because a process that another test forks keeps the socket open until its exec. Linux
        // gives only higher ports to outgoing connections.
        let is_free = |port: &u16| std::net::TcpStream::connect(("127.0.0.1", *port)).is_err();
        let mut ports = (30_000..32_768).filter(is_free);
        let tried = async |listen: &str, port: u16, endpoint: &str| {
            let line = format!("start --listen-addr={listen}:{port} --endpoints={endpoint}");
            let flags = parse_line(&line).unwrap();
            super::listen(&flags).await.map(drop).map_err(|error| error.to_string())
        };
        for (listen, port) in ["127.0.0.1", "0.0.0.0", ""].into_iter().zip(&mut ports) {
            let own = format!("localhost:{port}");
            let error = tried(listen, port, &own).await.unwrap_err();
            assert!(error.contains(&own), "{error}");
        }
        assert_eq!(tried("127.0.0.1", 0, "127.0.0.1:1").await, Ok(()));
        // An address that no host has.
        let port = ports.next().unwrap();
        assert_eq!(tried("0.0.0.0", port, &format!("192.0.2.1:{port}")).await, Ok(()));
    }

    #[test]
    fn certificates_are_never_ignored_or_lent_to_strangers() {
        let check = |line: &str| {
            let flags: Flags = parse_line(line)?;
            flags.certificates.check(flags.mode)
        };
        let error = |given: &str| check(&format!("start {given}")).unwrap_err().to_string();
        assert!(error("--cert-file=a --key-file=b").contains("mode=path"));
        let path = |flags| error(&format!("--high-availability-mode=path {flags}"));
        assert!(path("--cert-file=a").contains("--key-file"));
        assert!(path("--trusted-ca-file=a").contains("needs --cert-file"));
        assert!(path("--cert=a --key=b").contains("needs --trusted-ca-file"));
    }
}
