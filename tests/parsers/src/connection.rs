//! A connection in memory, which needs no runtime.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::input::chunks;

/// Delivers one chunk for each read, and discards what is written.
pub(crate) struct Connection {
    chunks: VecDeque<Bytes>,
    /// Whether the other end closes the connection after the last chunk. Otherwise, reads wait for ever.
    closes: bool,
}

impl Connection {
    /// The other end sends these bytes, and closes the connection.
    pub(crate) fn closing(bytes: &[u8], chunking: u8) -> Self {
        Self { chunks: chunks(bytes, chunking).map(Bytes::copy_from_slice).collect(), closes: true }
    }

    /// The other end sends these bytes, and waits.
    pub(crate) fn waiting(bytes: &[u8], chunking: u8) -> Self {
        Self { closes: false, ..Self::closing(bytes, chunking) }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(mut chunk) = self.chunks.pop_front() else {
            return if self.closes { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        into.put_slice(&chunk.split_to(chunk.len().min(into.remaining())));
        if !chunk.is_empty() {
            self.chunks.push_front(chunk);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
