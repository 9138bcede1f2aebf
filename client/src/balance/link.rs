//! Makes the connections of one endpoint, and counts them. Whether an unanswered request can have been sent depends on
//! whether there was a connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::{Address, Place};
use crate::error::Error;
use crate::options::Options;
#[cfg(feature = "tls")]
use crate::tls::Tls;

/// How many connections exist and have existed.
#[derive(Debug, Default)]
pub(super) struct Link {
    made: AtomicU64,
    open: AtomicU64,
    /// The number of the connection on which the endpoint last answered.
    answered: AtomicU64,
}

/// The connection counts at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    made: u64,
    open: u64,
}

/// A connection; it is counted as open until it is dropped.
pub(super) struct Stream {
    stream: Box<dyn Io>,
    link: Arc<Link>,
    /// Whether the server has sent anything.
    is_heard: bool,
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Link {
    pub(super) fn look(&self) -> Seen {
        let made = self.made.load(Ordering::SeqCst);
        Seen { made, open: self.open.load(Ordering::SeqCst) }
    }

    /// Records that the endpoint answered.
    pub(super) fn answered(&self) {
        self.answered.store(self.made.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    /// Whether the endpoint answered on the newest connection.
    pub(super) fn has_answered(&self) -> bool {
        let made = self.made.load(Ordering::SeqCst);
        made > 0
            && self.open.load(Ordering::SeqCst) > 0
            && self.answered.load(Ordering::SeqCst) == made
    }

    /// Records that the connection is abandoned.
    pub(super) fn forget(&self) {
        self.answered.store(0, Ordering::SeqCst);
    }

    /// Forgets the newest connection, because the server refused it before it processed anything.
    fn unmake(&self) {
        self.made.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether certainly nothing was processed since `seen`: there was no connection, and none was made.
    pub(super) fn was_down_since(&self, seen: Seen) -> bool {
        seen.open == 0 && self.made.load(Ordering::SeqCst) == seen.made
    }
}

/// Replaces tonic's connector, because a timeout must count as a failed connection: only then is it certain that
/// nothing was sent.
#[derive(Debug)]
pub(super) struct Connector {
    address: Address,
    timeout: Duration,
    link: Arc<Link>,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
}

impl Connector {
    pub(super) fn new(address: Address, options: &Options, link: Arc<Link>) -> Result<Self, Error> {
        #[cfg(feature = "tls")]
        let tls = address.is_encrypted.then(|| options.tls.clone().unwrap_or_default());
        #[cfg(feature = "tls")]
        if let Some(Err(error)) = tls.as_ref().map(Tls::connector) {
            return Err(Error::InvalidTls { reason: error.to_string() });
        }
        Ok(Self {
            address,
            timeout: options.connect_timeout,
            link,
            #[cfg(feature = "tls")]
            tls,
        })
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    pub(super) async fn connect(self: Arc<Self>) -> io::Result<TokioIo<Stream>> {
        let timeout = self.timeout;
        let connected = tokio::time::timeout(timeout, self.open()).await;
        let stream = connected.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {timeout:?}"))
        })??;
        let link = Arc::clone(&self.link);
        link.open.fetch_add(1, Ordering::SeqCst);
        link.made.fetch_add(1, Ordering::SeqCst);
        Ok(TokioIo::new(Stream { stream, link, is_heard: false }))
    }

    async fn open(&self) -> io::Result<Box<dyn Io>> {
        let stream: Box<dyn Io> = match &self.address.place {
            Place::Host(host, port) => {
                let stream = TcpStream::connect((host.as_str(), *port)).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            // As in Go, `@` begins the name of an abstract socket.
            Place::Socket(path) => {
                Box::new(match path.to_str().and_then(|it| it.strip_prefix('@')) {
                    Some(name) => UnixStream::connect(format!("\0{name}")).await?,
                    None => UnixStream::connect(path).await?,
                })
            }
        };
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            tls.refresh().await;
            let connector = tls.connector().map_err(io::Error::other)?;
            return Ok(Box::new(connector.connect(self.address.host(), stream).await?));
        }
        Ok(stream)
    }
}

/// Whether the server refused the client's certificate. With TLS 1.3, it does so after the client's part of the
/// handshake.
fn is_refusal(error: &io::Error) -> bool {
    #[cfg(feature = "tls")]
    return error.get_ref().is_some_and(|inner| inner.is::<kvd_tls::Refusal>());
    #[cfg(not(feature = "tls"))]
    false
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.link.open.fetch_sub(1, Ordering::SeqCst);
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        match &read {
            Poll::Ready(Ok(())) => self.is_heard = true,
            Poll::Ready(Err(error)) if !self.is_heard && is_refusal(error) => self.link.unmake(),
            _ => {}
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
