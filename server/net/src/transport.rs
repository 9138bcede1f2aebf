//! The interface to the network: TCP in production, turmoil's simulated network in the simulator. So whole clusters run
//! in the simulator with the same code for HTTP/2, gRPC and Raft.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kvd_config::Network;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream, lookup_host};

/// Silence after which the system checks whether the other side of a TCP connection is still there, and time between
/// these checks; as in etcd. Without them, a vanished host would go unnoticed while nothing is written.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// Time after which a connection that the other host has neither accepted nor refused is tried a second time.
const CONNECT_AGAIN: Duration = Duration::from_millis(100);

/// Maximum number of connections that wait to be accepted, as in tokio.
const BACKLOG: u32 = 1024;

/// A byte stream to another process.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A byte stream of any kind.
pub type BoxIo = Box<dyn Io>;

/// A future of any kind.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Opens connections and listens for them.
pub trait Net: Send + Sync + 'static {
    /// The addresses of a host name.
    fn resolve(&self, host: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;

    /// Connects to an address.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxIo>>;

    /// Listens on `host:port`.
    fn listen(&self, host: String, port: u16) -> BoxFuture<'static, io::Result<Box<dyn Listen>>>;

    /// Replaces the host name in a URL by its address, if the name can be resolved. Two URLs with the same result refer
    /// to the same host and port. This may take seconds, so it is only called before a member serves.
    fn place(&self, url: &str) -> String {
        url.to_owned()
    }
}

/// A socket that accepts connections.
pub trait Listen: Send + 'static {
    /// The next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;
}

/// A connection that another process opened.
pub struct Accepted {
    /// Returns the connection. The runtime that calls this then watches its socket.
    pub open: Box<dyn FnOnce() -> io::Result<BoxIo> + Send>,
    /// Where it comes from; `None` for a Unix socket.
    pub from: Option<SocketAddr>,
}

/// Real TCP.
#[derive(Clone, Debug, Default)]
pub struct Tcp {
    /// Whether other processes may listen on the same ports.
    pub reuse_port: bool,
    /// Networks from which connections are accepted, besides this host; empty for any.
    pub allowed: Arc<[Network]>,
    /// The address that connections come from; `None` if the system chooses it.
    pub source: Option<IpAddr>,
}

impl Net for Tcp {
    fn resolve(&self, host: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        Box::pin(async move { Ok(lookup_host((host, 0)).await?.map(|it| it.ip()).collect()) })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxIo>> {
        let source = self.source;
        Box::pin(
            async move { Ok(Box::new(persist(|| connect_to(address, source)).await?) as BoxIo) },
        )
    }

    fn listen(&self, host: String, port: u16) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        let (reuse_port, allowed) = (self.reuse_port, Arc::clone(&self.allowed));
        Box::pin(async move {
            let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "no such address");
            for address in lookup_host((host.as_str(), port)).await? {
                match listen_at(address, reuse_port) {
                    Ok(listener) => {
                        return Ok(Box::new(TcpListen { listener, allowed }) as Box<dyn Listen>);
                    }
                    Err(error) => last = error,
                }
            }
            Err(last)
        })
    }

    fn place(&self, url: &str) -> String {
        kvd_config::with_address(url)
    }
}

/// The first result of any attempt. The system repeats a lost request to connect only after a second, so short attempts
/// run beside the first one. That one goes on, because the host may just be far away.
async fn persist<F: Future>(attempt: impl Fn() -> F) -> F::Output {
    let further = async {
        tokio::time::sleep(CONNECT_AGAIN).await;
        loop {
            if let Ok(result) = tokio::time::timeout(CONNECT_AGAIN, attempt()).await {
                return result;
            }
        }
    };
    tokio::select! {
        biased;
        result = attempt() => result,
        result = further => result,
    }
}

/// A source of the other IP version is of no use, so the system then chooses one.
async fn connect_to(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
        // Its own kind of error: a caller takes some others as a sign that the other process is gone.
        let explain = |error| {
            io::Error::other(format!(
                "cannot call from {source}, as SetMemberLocalAddr asks: {error}"
            ))
        };
        socket.bind(SocketAddr::new(source, 0)).map_err(explain)?;
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Listens on an address. As in Go, `0.0.0.0` and `::` both mean all IPv4 and IPv6 addresses, or only those of IPv4 if
/// the system has no IPv6.
fn listen_at(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    if address.ip().is_unspecified() {
        let everywhere = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
        match listen_just_at(everywhere, reuse_port) {
            Err(error) if address.is_ipv4() && knows_no_ipv6(&error) => {}
            other => return other,
        }
    }
    listen_just_at(address, reuse_port)
}

fn knows_no_ipv6(error: &io::Error) -> bool {
    let codes = [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

fn listen_just_at(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // Allows binding a port whose last process has just ended.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    socket.bind(address)?;
    keep_alive(&socket)?;
    socket.listen(BACKLOG)
}

/// Sets TCP keepalive on a listening socket. Accepted connections inherit it, so they end if the other host has
/// vanished.
pub fn keep_alive(socket: &impl AsFd) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, TCP_KEEPALIVE)?;
    Ok(sockopt::set_tcp_keepintvl(socket, TCP_KEEPALIVE)?)
}

struct TcpListen {
    listener: TcpListener,
    allowed: Arc<[Network]>,
}

impl TcpListen {
    fn is_allowed(&self, address: IpAddr) -> bool {
        let named = || self.allowed.iter().any(|network| network.contains(address));
        self.allowed.is_empty() || address.to_canonical().is_loopback() || named()
    }
}

impl Listen for TcpListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            loop {
                let (stream, address) = self.listener.accept().await?;
                if self.is_allowed(address.ip()) {
                    stream.set_nodelay(true)?;
                    let stream = stream.into_std()?;
                    let open = || Ok(Box::new(TcpStream::from_std(stream)?) as BoxIo);
                    return Ok(Accepted { open: Box::new(open), from: Some(address) });
                }
                tracing::debug!(%address, "connection refused: the address is not in --client-networks");
            }
        })
    }
}

/// Connects to a Unix socket.
pub async fn connect_unix(path: &Path) -> io::Result<BoxIo> {
    Ok(Box::new(UnixStream::connect(path).await?))
}

/// Listens on a Unix socket, and removes its file at the end. A file without a listening process is replaced.
pub(crate) async fn listen_unix(path: &Path) -> io::Result<Box<dyn Listen>> {
    match UnixStream::connect(path).await {
        Ok(_in_use) => return Err(io::ErrorKind::AddrInUse.into()),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path)?
        }
        Err(_no_socket) => {}
    }
    let listener = UnixListener::bind(path)?;
    Ok(Box::new(UnixListen { listener, path: path.to_owned() }))
}

struct UnixListen {
    listener: UnixListener,
    path: PathBuf,
}

impl Listen for UnixListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, _address) = self.listener.accept().await?;
            let stream = stream.into_std()?;
            let open = || Ok(Box::new(UnixStream::from_std(stream)?) as BoxIo);
            Ok(Accepted { open: Box::new(open), from: None })
        })
    }
}

impl Drop for UnixListen {
    fn drop(&mut self) {
        // If this fails, the next process that listens there replaces the file.
        let _left_behind = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn neither_lost_packets_nor_distance_delay_a_connection() {
        use tokio::time::{Instant, sleep};

        // Packets are lost at first; afterwards an attempt takes a round trip.
        for (lost_ms, trip_ms, expected_ms) in [(0, 5, 5), (250, 5, 305), (0, 350, 350)] {
            let begun = Instant::now();
            let attempt = || {
                let is_lost = begun.elapsed() < Duration::from_millis(lost_ms);
                sleep(Duration::from_millis(trip_ms + if is_lost { 1000 } else { 0 }))
            };
            persist(attempt).await;
            assert_eq!(begun.elapsed(), Duration::from_millis(expected_ms));
        }
    }

    #[tokio::test]
    async fn calls_come_from_the_given_address() {
        let listener = listen_at("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let address = listener.local_addr().unwrap();
        let from =
            |source: &str| Tcp { source: source.parse().ok(), ..Tcp::default() }.connect(address);
        let _client = from("127.0.0.9").await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip().to_string(), "127.0.0.9");
        let error = from("192.0.2.1").await.err().unwrap().to_string();
        assert!(error.starts_with("cannot call from 192.0.2.1"), "{error}");
    }

    #[tokio::test]
    async fn accepted_connections_are_kept_alive() {
        let listener = listen_at("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(sockopt::socket_keepalive(&accepted).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&accepted).unwrap(), TCP_KEEPALIVE);
        assert_eq!(sockopt::tcp_keepintvl(&accepted).unwrap(), TCP_KEEPALIVE);
    }
}
