//! A connection whose first bytes were read to learn what the client speaks.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use crate::Connection;
use crate::transport::BoxIo;

/// The first bytes of every HTTP/2 connection.
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first byte of every TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// The protocol that a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Speech {
    Http1,
    Http2,
    Tls,
}

/// A connection whose first bytes were read.
pub(super) struct Begun {
    /// The first bytes, which are read again.
    first: [u8; HTTP2_PREFACE.len()],
    /// Number of bytes read into `first`.
    filled: usize,
    /// Number of bytes of `first` that were passed on.
    taken: usize,
    rest: BoxIo,
    /// Learns how many bytes move, which tells a slow client from one that stalls.
    pub(super) connection: Connection,
    /// Counts the connection towards the limit, even after it became a WebSocket.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Begun {
    /// Reads until the protocol is known; `None` if the connection ended before it sent anything.
    pub(super) async fn read(rest: BoxIo, permit: Option<OwnedSemaphorePermit>) -> Option<Self> {
        let first = [0; HTTP2_PREFACE.len()];
        let mut begun = Self {
            first,
            filled: 0,
            taken: 0,
            rest,
            connection: Connection::default(),
            _permit: permit,
        };
        while begun.filled < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(begun.seen()) {
            match begun.rest.read(&mut begun.first[begun.filled..]).await {
                Ok(0) => return (begun.filled > 0).then_some(begun),
                Ok(read) => begun.filled += read,
                Err(error) => {
                    tracing::debug!(%error, "connection broke before its first request");
                    return None;
                }
            }
        }
        Some(begun)
    }

    pub(super) fn speech(&self) -> Speech {
        match self.seen() {
            HTTP2_PREFACE => Speech::Http2,
            [TLS_HANDSHAKE, ..] => Speech::Tls,
            _ => Speech::Http1,
        }
    }

    fn seen(&self) -> &[u8] {
        &self.first[..self.filled]
    }
}

impl AsyncRead for Begun {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = &self.first[self.taken..self.filled];
        if left.is_empty() {
            let before = into.filled().len();
            ready!(Pin::new(&mut self.rest).poll_read(context, into))?;
            self.connection.count(into.filled().len() - before);
            return Poll::Ready(Ok(()));
        }
        let moved = left.len().min(into.remaining());
        into.put_slice(&left[..moved]);
        self.taken += moved;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Begun {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.rest).poll_write(context, bytes))?;
        self.connection.count(written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.rest).poll_write_vectored(context, slices))?;
        self.connection.count(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.rest.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_shutdown(context)
    }
}
