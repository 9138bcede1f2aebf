//! `kvd gateway start`: one address for all members of a cluster, for operators who can give clients only one. It
//! forwards whole connections, or in the mode `path` single requests.

mod certificates;
mod connections;
mod health;
mod members;
mod requests;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use kvd_config::{Scheme, Url, parse_duration};
use kvd_member::net::{Tcp, keep_alive};
use kvd_member::shutdown::Shutdown;
use kvd_telemetry::metrics::TlsMeters;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::runtime;

use self::certificates::Certificates;
use self::members::Members;
use super::{flag, log_to_stderr};
use crate::listen::{self, ConnectionLimits, Guard, Port};
use crate::run::process;

const HELP: &str = "\
Forwards TCP connections to the members of a cluster.

Usage:
  kvd gateway start [flags]

Flags:
  --endpoints=127.0.0.1:2379      addresses of the members, separated by commas; with a.kv.example=10.0.0.1:2379,
                                  encrypted connections to that name go to that member
  --listen-addr=127.0.0.1:23790   address to listen on; without a host, all of this host's
  --retry-delay=1m0s              how long to leave out a member that refused a connection
  --health-port=PORT              also leave out members that say on this port of --listen-metrics-urls, without TLS,
                                  that they cannot serve
  --high-availability-mode=path   end the encryption here, and forward single requests; with a=https://10.0.0.1:2379
                                  in --endpoints, those below /m/a go to that member

Flags of the mode path:
  --cert-file, --key-file         certificate and key that clients see
  --trusted-ca-file               clients need a certificate that this authority signed
  --client-crl-file               list of their revoked certificates
  --cacert                        authority that signed the members' certificates
  --cert, --key                   certificate and key that members see; they need its name in --trusted-proxies
";

/// Requests that one connection of a client may have under way. Further ones wait.
const REQUESTS_MAX: u32 = 65_536;

/// Pause between pings to an idle client, and the time that it has to answer.
const PING: Duration = Duration::from_secs(30);

/// The flags of the gateway.
#[derive(Debug)]
struct Options {
    endpoints: Vec<Endpoint>,
    listen: String,
    retry_delay: Duration,
    health_port: Option<u16>,
    /// Whether the mode is `path`.
    reads_requests: bool,
    certificates: Certificates,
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

/// Runs the command line after `kvd`, which begins with `gateway` or `grpc-proxy`.
#[must_use]
#[expect(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "a program's last word, and its help"
)]
pub fn run(words: &[String]) -> ExitCode {
    if words.iter().any(|word| word == "-h" || word == "--help") {
        print!("{HELP}");
        return ExitCode::SUCCESS;
    }
    match options(words).and_then(|options| forward(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvd: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn options(words: &[String]) -> anyhow::Result<Options> {
    match words {
        [kind, ..] if kind == "grpc-proxy" => bail!(
            "grpc-proxy is not served: give clients the members' addresses, or start a gateway: \
             kvd gateway start --endpoints=…"
        ),
        _ if words.iter().any(|word| word == "start") => {}
        _ => bail!("the only gateway command is start"),
    }
    let mut options = Options {
        endpoints: vec![endpoint("127.0.0.1:2379")?],
        listen: "127.0.0.1:23790".to_owned(),
        retry_delay: Duration::from_secs(60),
        health_port: None,
        reads_requests: false,
        certificates: Certificates::default(),
    };
    // As in etcd, flags may come before the command.
    let mut words = words[1..].iter().filter(|word| *word != "start");
    while let Some(word) = words.next() {
        let (name, value) = flag(word, &mut words);
        match name {
            "endpoints" => {
                options.endpoints = value.split(',').map(endpoint).collect::<Result<_, _>>()?;
            }
            "listen-addr" => options.listen = value,
            "retry-delay" => {
                let delay = parse_duration(&value);
                options.retry_delay =
                    delay.with_context(|| format!("--retry-delay: {value:?} is not a duration"))?;
            }
            "health-port" => {
                let port = value.parse().with_context(|| format!("--{name}={value}"))?;
                options.health_port = Some(port);
            }
            "high-availability-mode" => match value.as_str() {
                "off" | "path" | "subdomain" => options.reads_requests = value == "path",
                _ => bail!("--{name}={value}: it is off, path or subdomain"),
            },
            _ if certificates::FLAGS.contains(&name) => {
                options.certificates.0.insert(name.to_owned(), value);
            }
            other => bail!("gateway start: unknown flag --{other}"),
        }
    }
    // etcd's gateway has that flag, too, for discovery services, which kvd does not use.
    let file = options.certificates.0.keys().find(|flag| *flag != "trusted-ca-file");
    if let Some(flag) = file.filter(|_| !options.reads_requests) {
        bail!("--{flag} needs --high-availability-mode=path");
    }
    Ok(options)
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

fn forward(options: &Options) -> anyhow::Result<()> {
    log_to_stderr()?;
    process::raise_descriptors();
    let shutdown = Shutdown::new();
    // The first process of a container ignores signals for which it has no handler.
    process::stop_on_signals(shutdown.clone())?;
    let members = Arc::new(Members::new(&options.endpoints, options.retry_delay));
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        if let Some(port) = options.health_port {
            tokio::spawn(health::follow(Arc::clone(&members), port));
        }
        if options.reads_requests {
            return forward_requests(options, members, shutdown).await;
        }
        let listener = listen(options).await?;
        say_ready(options, listener.local_addr()?);
        tokio::select! {
            () = connections::serve(listener, members) => {}
            () = shutdown.begun() => {}
        }
        Ok(())
    })
}

/// Serves clients as a member's port does, with the same limits and the same explanations of refusals.
async fn forward_requests(
    options: &Options,
    members: Arc<Members>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let members_encrypt = options.endpoints.iter().any(|it| it.url.is_encrypted());
    let encryption = options.certificates.open(members_encrypt)?;
    let host = if options.listen.starts_with(':') { "0.0.0.0" } else { "" };
    let unusable = || format!("cannot listen on {}", options.listen);
    let own = lookup_host(format!("{host}{}", options.listen)).await;
    let own = own.with_context(unusable)?.next().with_context(unusable)?;
    refuse_circle(options, own).await?;
    let scheme = if encryption.clients.is_some() { Scheme::Https } else { Scheme::Http };
    let url = Url { scheme, host: own.ip().to_string(), port: own.port() };
    let (kind, meters) = (listen::Endpoint::Client, TlsMeters::default());
    let guard = Guard::new(kind, encryption.clients.clone(), false, meters.clone());
    let port = Port::bind(&Tcp::default(), &url, &guard).await?;
    tokio::spawn(encryption.clone().keep_fresh(meters, shutdown.clone()));
    say_ready(options, own);
    let limits = ConnectionLimits::new(REQUESTS_MAX, Some(PING), PING);
    let routers = Box::new(move || requests::router(Arc::clone(&members), &encryption).into());
    listen::serve_each(port, routers, shutdown, limits).await;
    Ok(())
}

fn say_ready(options: &Options, address: SocketAddr) {
    let endpoints: Vec<String> = options.endpoints.iter().map(|it| it.url.address()).collect();
    tracing::info!(%address, endpoints = endpoints.join(","), "ready to proxy client requests");
}

async fn listen(options: &Options) -> anyhow::Result<TcpListener> {
    let everywhere = options.listen.strip_prefix(':').and_then(|port| port.parse().ok());
    let bound = match everywhere {
        // With IPv6, the first address accepts IPv4 connections, too.
        Some(port) => {
            let addresses: [SocketAddr; 2] =
                [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
            TcpListener::bind(&addresses[..]).await
        }
        None => TcpListener::bind(&options.listen).await,
    };
    let listener = bound.with_context(|| format!("cannot listen on {}", options.listen))?;
    keep_alive(&listener)?;
    refuse_circle(options, listener.local_addr()?).await?;
    Ok(listener)
}

/// Fails if one of the endpoints is the gateway's own address.
async fn refuse_circle(options: &Options, own: SocketAddr) -> anyhow::Result<()> {
    for endpoint in options.endpoints.iter().map(|endpoint| endpoint.url.address()) {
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

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn flags_are_read() {
        let line =
            "gateway start --endpoints=http://a:1,B.kv=b:2 --listen-addr :9 --retry-delay=2s";
        let options = options(&words(line)).unwrap();
        let endpoint = |name: Option<&str>, address: &str| Endpoint {
            name: name.map(str::to_owned),
            url: Url::parse(&format!("http://{address}")).unwrap(),
        };
        assert_eq!(options.endpoints, [endpoint(None, "a:1"), endpoint(Some("b.kv"), "b:2")]);
        assert_eq!((options.listen.as_str(), options.retry_delay), (":9", Duration::from_secs(2)));
        let before = super::options(&words("gateway --endpoints=a:1 start")).unwrap();
        assert_eq!(before.endpoints, [endpoint(None, "a:1")], "as in etcd, flags may come first");
        for bad in
            ["gateway", "gateway start --x=1", "gateway start --endpoints=a", "grpc-proxy start"]
        {
            assert!(super::options(&words(bad)).is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn a_gateway_to_itself_does_not_start() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let tried = async |listen: &str, endpoint: &str| {
            let line =
                format!("gateway start --listen-addr={listen}:{free} --endpoints={endpoint}");
            let options = options(&words(&line)).unwrap();
            super::listen(&options).await.map(drop).map_err(|error| error.to_string())
        };
        let own = format!("localhost:{free}");
        for listen in ["127.0.0.1", "0.0.0.0", ""] {
            let error = tried(listen, &own).await.unwrap_err();
            assert!(error.contains(&own), "{error}");
        }
        assert_eq!(tried("127.0.0.1", "127.0.0.1:1").await, Ok(()));
        // An address that no host has.
        assert_eq!(tried("0.0.0.0", &format!("192.0.2.1:{free}")).await, Ok(()));
    }

    #[test]
    fn certificates_are_never_ignored_or_lent_to_strangers() {
        let error = |flags: &str| {
            let options = options(&words(&format!("gateway start {flags}")));
            options.and_then(|it| it.certificates.open(true)).unwrap_err().to_string()
        };
        assert!(error("--cert-file=a --key-file=b").contains("mode=path"));
        let path = |flags| error(&format!("--high-availability-mode=path {flags}"));
        assert!(path("--cert-file=a").contains("--key-file"));
        assert!(path("--trusted-ca-file=a").contains("needs --cert-file"));
        assert!(path("--cert=a --key=b").contains("needs --trusted-ca-file"));
    }
}
