//! Sockets and connections. A port serves both HTTP/1.1 and HTTP/2, distinguished by the first bytes, with or without
//! TLS, and with limits on the resources of each connection.
//!
//! Connections come from a [`Listen`], so those of the simulator take the same path as TCP.

mod age;
mod authority;
mod begun;
mod farewell;
mod gathered;
mod guard;
mod handshakes;
mod http2;
mod lenient;
pub mod limits;
mod origin;
mod refusals;
mod services;
mod threads;

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use kvd_config::{Scheme, Url};
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

pub use self::age::{Age, Dismissal};
use self::begun::{Begun, HTTP2_PREFACE, Speech};
use self::gathered::gathering;
use self::guard::Admitted;
pub use self::guard::{Endpoint, Guard, Screen};
use self::http2::Http2;
#[doc(hidden)]
pub use self::lenient::Lenient;
use self::services::Introducing;
pub use self::services::{Answer, Services};
pub use self::threads::{ConnectionThreads, HandshakeThread, tick};
use crate::listen::limits::{
    ACCEPT_BACKOFF, CONNECTIONS_MAX, DESCRIPTOR_RESERVE, DRAIN_DEADLINE, HEAD_BYTES_MAX,
    HEADERS_MAX, LAST_REQUEST_DEADLINE, LINGER_DEADLINE, STREAM_WINDOW_BYTES,
};
use crate::shutdown::Shutdown;
use crate::transport::{Accepted, Listen, Net, listen_unix};

/// Why a URL cannot be listened on, in one line.
#[derive(Debug, Error)]
pub enum BindError {
    /// The port is to be encrypted, but has no certificate.
    #[error("cannot listen on {0}: it has no certificate")]
    NoCertificate(Url),
    /// The address is in use, or does not belong to this host.
    #[error("cannot listen on {url}: {error}")]
    Address {
        /// The URL.
        url: Url,
        /// The error of the system.
        error: io::Error,
    },
}

/// Limits of the connections of a port.
#[derive(Clone)]
pub struct ConnectionLimits {
    /// Maximum number of open connections. Further ones are closed at once.
    pub connections_max: usize,
    /// Maximum number of concurrent requests per HTTP/2 connection.
    pub concurrent_streams_max: u32,
    /// Bytes that a new connection buffers for one request, in each direction. Its [`Window`](crate::Window) may grow.
    pub stream_window_bytes: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// Time after which an idle HTTP/2 connection is pinged; `None` for never.
    pub keepalive_interval: Option<Duration>,
    /// Time after which a connection that does not answer a ping is closed.
    pub keepalive_timeout: Duration,
    /// How old connections may become.
    pub age: Age,
    /// When connections end sooner.
    pub dismissal: Option<Dismissal>,
    /// Time that running requests have to finish when the member stops.
    pub drain_deadline: Duration,
    /// Whether clients may use HTTP/2. Otherwise their connections are closed.
    pub serves_http2: bool,
}

impl ConnectionLimits {
    /// Limits of a port for clients. The number of connections depends on the process's limit of open files.
    #[must_use]
    pub fn new(
        concurrent_streams_max: u32,
        keepalive_interval: Option<Duration>,
        keepalive_timeout: Duration,
    ) -> Self {
        Self {
            connections_max: connections_max(),
            concurrent_streams_max,
            stream_window_bytes: Arc::new(|| STREAM_WINDOW_BYTES),
            keepalive_interval,
            keepalive_timeout,
            age: Age::default(),
            dismissal: None,
            drain_deadline: DRAIN_DEADLINE,
            serves_http2: true,
        }
    }

    /// Limits of the port for peers. They are few, and the size of their messages is limited elsewhere.
    #[must_use]
    pub fn of_peers() -> Self {
        let ping = Duration::from_secs(5);
        // Append streams never end by themselves, so waiting for them is useless.
        Self { drain_deadline: Duration::ZERO, ..Self::new(u32::MAX, Some(ping), ping) }
    }
}

/// A socket, and what it demands of connections.
pub struct Port {
    listener: Box<dyn Listen>,
    guard: Guard,
    threads: ConnectionThreads,
}

impl Port {
    /// Opens a socket for a URL. If the URL says so, all its connections are encrypted, otherwise none.
    pub async fn bind(net: &dyn Net, url: &Url, guard: &Guard) -> Result<Self, BindError> {
        let guard = guard.of(url).ok_or_else(|| BindError::NoCertificate(url.clone()))?;
        let listening = match url.scheme {
            Scheme::Http | Scheme::Https => net.listen(url.bound_host().to_owned(), url.port).await,
            Scheme::Unix | Scheme::Unixs => listen_unix(Path::new(&url.host)).await,
        };
        let listener = listening.map_err(|error| BindError::Address { url: url.clone(), error })?;
        Ok(Self { listener, guard, threads: ConnectionThreads::default() })
    }

    /// Opens the sockets for a list of URLs. An address that is listed with and without encryption serves both.
    pub async fn bind_all(
        net: &dyn Net,
        urls: &[Url],
        guard: &Guard,
    ) -> Result<Vec<Self>, BindError> {
        let has_twin = |url: &Url| {
            let is_twin =
                |other: &Url| (other.bound_host(), other.port) == (url.bound_host(), url.port);
            urls.iter().any(|other| is_twin(other) && other.is_encrypted() != url.is_encrypted())
        };
        let mut ports = Vec::new();
        for url in urls.iter().filter(|url| url.is_encrypted() || !has_twin(url)) {
            let mut port = Self::bind(net, url, guard).await?;
            port.guard.takes_plain = has_twin(url);
            ports.push(port);
        }
        Ok(ports)
    }

    /// Serves only the certificates that pass this screen.
    pub fn only_for(mut self, members: Screen) -> Self {
        self.guard.members = Some(members);
        self
    }

    /// Has these threads serve the port's connections.
    pub fn on(self, threads: &ConnectionThreads) -> Self {
        Self { threads: threads.clone(), ..self }
    }
}

/// Serves connections until the member stops. Then it ends every connection, and waits for running requests as long as
/// the limits allow.
pub async fn serve(
    port: Port,
    services: impl Into<Services>,
    shutdown: Shutdown,
    limits: ConnectionLimits,
) {
    let services = services.into();
    serve_each(port, Box::new(move || services.clone()), shutdown, limits).await;
}

/// Serves HTTP/1.1 at these ports until the future is dropped; they stay open. Connections with HTTP/2 are closed, so
/// that gRPC clients use another member.
pub async fn serve_meanwhile<'a>(
    ports: impl IntoIterator<Item = &'a mut Port>,
    services: impl Into<Services>,
) -> Infallible {
    let services = services.into();
    let serve = async |port: &mut Port| {
        let services = services.clone();
        let limits = ConnectionLimits { serves_http2: false, ..ConnectionLimits::of_peers() };
        let (guard, threads) = (port.guard.clone(), port.threads.clone());
        let mut served = Served::new(Box::new(move || services.clone()), guard, threads, limits);
        loop {
            tokio::select! {
                Some(_ended) = served.connections.join_next() => {}
                accepted = port.listener.accept() => match accepted {
                    Ok(accepted) => served.admit(accepted),
                    Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                },
            }
        }
    };
    join_all(ports.into_iter().map(serve)).await;
    std::future::pending().await
}

/// Makes the services of one connection.
pub type MakeServices = Box<dyn Fn() -> Services + Send>;

/// The same for services that keep a state for each connection.
pub async fn serve_each(
    port: Port,
    make_services: MakeServices,
    shutdown: Shutdown,
    limits: ConnectionLimits,
) {
    let Port { listener: mut incoming, guard, threads } = port;
    let drain_deadline = limits.drain_deadline;
    let mut served = Served::new(make_services, guard, threads, limits);
    loop {
        let accepted = tokio::select! {
            () = shutdown.begun() => break,
            Some(_ended) = served.connections.join_next() => continue,
            accepted = incoming.accept() => accepted,
        };
        match accepted {
            Ok(accepted) => served.admit(accepted),
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::select! {
                    () = shutdown.begun() => break,
                    () = tokio::time::sleep(ACCEPT_BACKOFF) => {}
                }
            }
        }
    }
    // Accepts the connections that are still in the queue. Closing the port would reset them, and their clients could
    // not know whether a request was processed. The runtime polls its sockets when a task yields.
    tokio::task::yield_now().await;
    while let Some(Ok(accepted)) = incoming.accept().now_or_never() {
        served.admit(accepted);
    }
    drop(incoming);
    // Only after the port is closed: clients reconnect at once, and must be refused.
    served.closed.begin();
    let mut connections = served.connections;
    let drained = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(drain_deadline, drained).await.is_err() {
        tracing::info!(connections = connections.len(), "closing connections that did not end");
    }
    connections.shutdown().await;
}

/// The connections of one port.
struct Served {
    make_services: MakeServices,
    guard: Guard,
    threads: ConnectionThreads,
    limits: ConnectionLimits,
    free: Arc<Semaphore>,
    /// Begins when the port is closed and connections must end.
    closed: Shutdown,
    connections: JoinSet<()>,
    /// Whether the last connection was refused because of the limit.
    was_full: bool,
}

impl Served {
    fn new(
        make_services: MakeServices,
        guard: Guard,
        threads: ConnectionThreads,
        limits: ConnectionLimits,
    ) -> Self {
        let free = Arc::new(Semaphore::new(limits.connections_max.min(Semaphore::MAX_PERMITS)));
        let (closed, connections) = (Shutdown::new(), JoinSet::new());
        Self { make_services, guard, threads, limits, free, closed, connections, was_full: false }
    }

    fn admit(&mut self, accepted: Accepted) {
        let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() else {
            if !std::mem::replace(&mut self.was_full, true) {
                let connections = self.limits.connections_max;
                tracing::warn!(
                    connections,
                    "too many connections: new ones are refused; if the cause is the limit of open files, raise it (ulimit -n, LimitNOFILE)"
                );
            }
            return;
        };
        self.was_full = false;
        let (services, guard) = ((self.make_services)(), self.guard.clone());
        let (closed, limits) = (self.closed.clone(), self.limits.clone());
        let served = connection(accepted, permit, guard, services, closed, limits);
        self.threads.spawn(&mut self.connections, served);
    }
}

/// Serves one connection to its end. Failures are logged for debugging only.
async fn connection(
    accepted: Accepted,
    permit: OwnedSemaphorePermit,
    guard: Guard,
    services: Services,
    shutdown: Shutdown,
    mut limits: ConnectionLimits,
) {
    let io = match (accepted.open)() {
        Ok(io) => io,
        Err(error) => return tracing::warn!(%error, "accept failed"),
    };
    let too_late = async {
        shutdown.begun().await;
        tokio::time::sleep(LAST_REQUEST_DEADLINE).await;
    };
    let admitted = tokio::select! {
        () = too_late => return,
        admitted = guard.admit(io, accepted.from, permit) => admitted,
    };
    let Some(Admitted { begun, client, refusing }) = admitted else { return };
    if refusing.is_some() {
        limits.age = Age { max: Some(LINGER_DEADLINE), grace: Some(LINGER_DEADLINE) };
    }
    let (hangup, address) = (client.connection.hangup.clone(), client.address);
    let services = Introducing { services: refusing.unwrap_or(services), client: Arc::new(client) };
    let served = async {
        match begun.speech() {
            Speech::Http2 if !limits.serves_http2 => Ok(()),
            Speech::Http2 => Ok(http2(begun, services, &shutdown, &limits).await?),
            // The answer to anything else is that the request is malformed.
            Speech::Http1 | Speech::Tls => {
                anyhow::Ok(http1(begun, services, &shutdown, &limits).await?)
            }
        }
    };
    let ended = tokio::select! {
        biased;
        ended = served => ended,
        () = hangup.begun() => return tracing::warn!(
            ?address,
            "closed the connection of a client that stalls: other requests wait for the memory of its request or response"
        ),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection ended");
    }
}

async fn http1(
    io: Begun,
    services: Introducing,
    shutdown: &Shutdown,
    limits: &ConnectionLimits,
) -> hyper::Result<()> {
    let connection = std::pin::pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            // No timeout: clients keep idle connections for later, and requests fail if the server has closed them. TCP
            // keepalive detects clients whose host has vanished.
            .header_read_timeout(None)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(io), services)
            // A WebSocket begins as a request.
            .with_upgrades()
    );
    limits
        .age
        .limit(connection, |it| it.graceful_shutdown(), shutdown, limits.dismissal.as_ref())
        .await
}

async fn http2(
    io: Begun,
    services: Introducing,
    shutdown: &Shutdown,
    limits: &ConnectionLimits,
) -> Result<(), h2::Error> {
    gathering(Lenient::new(io, HTTP2_PREFACE.len()), async |io| {
        let heard = io.heard();
        let connection = std::pin::pin!(Http2::open(io, services, limits, heard).await?);
        limits.age.limit(connection, Http2::end, shutdown, limits.dismissal.as_ref()).await
    })
    .await
}

/// Raises the limit of open files to the most that the system grants. Services start with a low limit, for the sake of
/// programs that cannot use more.
pub fn raise_descriptors() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, "the number of open files could not be raised");
    }
}

/// The limit of open files of the process, minus a reserve for files and peers.
fn connections_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let spare = limit.map(|limit| limit.saturating_sub(DESCRIPTOR_RESERVE.max(limit / 8)).max(1));
    let spare = spare.and_then(|spare| usize::try_from(spare).ok());
    spare.map_or(CONNECTIONS_MAX, |spare| spare.min(CONNECTIONS_MAX))
}

#[cfg(test)]
mod tests;
