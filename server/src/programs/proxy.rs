//! `kvd gateway start`: forwards TCP connections to the members of a cluster in turn, without reading them. It serves
//! operators who can give clients only a single address.
//!
//! A member that refuses a connection is tried last for a while. An encrypted connection says which server it is for; if
//! that is a member's name, it goes to that member.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::runtime;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use kvd_config::{Url, parse_duration};
use kvd_member::limits::PEER_CONNECT_TIMEOUT;
use kvd_member::net::keep_alive;
use kvd_tls::Greeting;

use super::{flag, log_to_stderr};
use crate::listen::limits::{ACCEPT_BACKOFF, CONNECTIONS_MAX};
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
";

/// How long a client may take to say which server it wants.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest such message. A longer one is passed on unread.
const GREETING_BYTES_MAX: usize = 16 << 10;

/// The flags of the gateway.
#[derive(Debug)]
struct Options {
    endpoints: Vec<Endpoint>,
    listen: String,
    retry_delay: Duration,
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Endpoint {
    /// The name by which clients can ask for it.
    name: Option<String>,
    address: String,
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
        endpoints: vec![Endpoint { name: None, address: "127.0.0.1:2379".to_owned() }],
        listen: "127.0.0.1:23790".to_owned(),
        retry_delay: Duration::from_secs(60),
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
            // In etcd it is for discovery services, which kvd does not use.
            "trusted-ca-file" => {}
            other => bail!("gateway start: unknown flag --{other}"),
        }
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
    Ok(Endpoint { name, address: Url::parse(&url)?.address() })
}

fn forward(options: &Options) -> anyhow::Result<()> {
    log_to_stderr()?;
    process::raise_descriptors();
    let members = Arc::new(Members::new(&options.endpoints, options.retry_delay));
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = listen(options).await?;
        let address = listener.local_addr()?;
        let endpoints: Vec<&str> = options.endpoints.iter().map(|it| &*it.address).collect();
        tracing::info!(%address, endpoints = endpoints.join(","), "ready to proxy client requests");
        serve(listener, members).await;
        Ok(())
    })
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
    let own = listener.local_addr()?;
    for Endpoint { address: endpoint, .. } in &options.endpoints {
        // A name that cannot be resolved yet may be resolved later.
        let mut addresses = lookup_host(endpoint).await.into_iter().flatten();
        if addresses.any(|address| leads_to(address, own)) {
            bail!(
                "--endpoints: {endpoint} is this gateway, which would forward to itself for ever"
            );
        }
    }
    Ok(listener)
}

/// Whether a connection to `address` reaches a socket that listens on `own`.
fn leads_to(address: SocketAddr, own: SocketAddr) -> bool {
    // Binding succeeds only for an address of this host.
    let is_here = || UdpSocket::bind((address.ip(), 0)).is_ok();
    let is_same = address.ip() == own.ip() || own.ip().is_unspecified() && is_here();
    address.port() == own.port() && is_same
}

async fn serve(listener: TcpListener, members: Arc<Members>) {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = Arc::clone(&free).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((client, from)) => {
                let members = Arc::clone(&members);
                tokio::spawn(async move {
                    if let Err(error) = members.serve(client, from).await {
                        tracing::debug!(%error, %from, "connection ended");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// The members to which connections are forwarded.
struct Members {
    endpoints: Vec<Endpoint>,
    /// For each member, when it refused a connection, unless it has accepted one since.
    refused: Mutex<Vec<Option<Instant>>>,
    turn: AtomicUsize,
    retry_delay: Duration,
}

impl Members {
    fn new(endpoints: &[Endpoint], retry_delay: Duration) -> Self {
        let refused = Mutex::new(vec![None; endpoints.len()]);
        Self { endpoints: endpoints.to_vec(), refused, turn: AtomicUsize::new(0), retry_delay }
    }

    async fn serve(&self, mut client: TcpStream, from: SocketAddr) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut last = io::Error::from(io::ErrorKind::NotConnected);
        let mut read = Vec::new();
        let places = match self.asked_for(&mut client, &mut read).await? {
            Some(place) => vec![place],
            None => self.order(),
        };
        for place in places {
            let address = &self.endpoints[place].address;
            let connected = tokio::time::timeout(PEER_CONNECT_TIMEOUT, TcpStream::connect(address));
            match connected.await.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into())) {
                Ok(mut member) => {
                    self.note(place, None);
                    member.set_nodelay(true)?;
                    member.write_all(&read).await?;
                    // The connection may last for months.
                    drop(read);
                    return copy_bidirectional(&mut client, &mut member).await.map(drop);
                }
                Err(error) => {
                    if self.note(place, Some(Instant::now())).is_none() {
                        tracing::warn!(%error, member = address, "a member refused a connection and is tried last for a while");
                    }
                    last = error;
                }
            }
        }
        tracing::warn!(%from, "no member accepts connections");
        Err(last)
    }

    /// Finds the member whose name the client asks for. The caller must pass on the bytes that this reads.
    async fn asked_for(
        &self,
        client: &mut TcpStream,
        read: &mut Vec<u8>,
    ) -> io::Result<Option<usize>> {
        if self.endpoints.iter().all(|endpoint| endpoint.name.is_none()) {
            return Ok(None);
        }
        let until = Instant::now() + GREETING_TIMEOUT;
        // Otherwise, it grows by a few bytes for each read.
        read.reserve(GREETING_BYTES_MAX);
        loop {
            match Greeting::read(read) {
                Greeting::For(name) => {
                    let name = Some(name.to_ascii_lowercase());
                    return Ok(self.endpoints.iter().position(|endpoint| endpoint.name == name));
                }
                Greeting::Incomplete if read.len() < GREETING_BYTES_MAX => {}
                _ => return Ok(None),
            }
            let more = tokio::time::timeout_at(until, client.read_buf(read)).await;
            // A client that says nothing gets any member.
            if more.unwrap_or(Ok(0))? == 0 {
                return Ok(None);
            }
        }
    }

    /// The order in which to try the members: in turn, with those last that refused recently.
    fn order(&self) -> Vec<usize> {
        let first = self.turn.fetch_add(1, Ordering::Relaxed);
        let count = self.endpoints.len();
        let mut order: Vec<usize> =
            (0..count).map(|next| first.wrapping_add(next) % count).collect();
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        order
            .sort_by_key(|place| refused[*place].is_some_and(|at| at.elapsed() < self.retry_delay));
        order
    }

    /// Records whether a member refused a connection, and returns the previous record.
    fn note(&self, place: usize, refused: Option<Instant>) -> Option<Instant> {
        let mut all = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut all[place], refused)
    }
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
            address: address.to_owned(),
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

    #[tokio::test]
    async fn who_refused_comes_last() {
        let endpoints = ["a:1", "b:1", "c:1"].map(|text| endpoint(text).unwrap());
        let members = Members::new(&endpoints, Duration::from_secs(60));
        members.note(1, Some(Instant::now()));
        let orders: Vec<_> = (0..3).map(|_| members.order()).collect();
        assert_eq!(orders, [[0, 2, 1], [2, 0, 1], [2, 0, 1]]);
    }
}
