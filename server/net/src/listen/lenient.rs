//! An HTTP/2 connection whose requests may have any `:authority`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::Frames;

/// Bytes read at a time while an incomplete frame is held back.
const PIECE_BYTES: usize = 4096;

/// Replaces invalid authorities in the bytes that are read from `io`. Public for its fuzz target only.
pub struct Lenient<T> {
    io: T,
    frames: Frames,
    /// Checked bytes that were not yet read by the connection.
    ready: Bytes,
}

impl<T> Lenient<T> {
    /// A connection on which frames begin after `preface` bytes.
    pub fn new(io: T, preface: usize) -> Self {
        Self { io, frames: Frames::after(preface), ready: Bytes::new() }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Lenient<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            if !this.ready.is_empty() {
                let length = this.ready.len().min(into.remaining());
                into.put_slice(&this.ready[..length]);
                this.ready.advance(length);
                return Poll::Ready(Ok(()));
            }
            if this.frames.is_waiting() {
                let mut piece = [0; PIECE_BYTES];
                let mut piece = ReadBuf::new(&mut piece);
                ready!(Pin::new(&mut this.io).poll_read(context, &mut piece))?;
                this.ready = match piece.filled() {
                    [] => this.frames.rest(),
                    read => this.frames.add(read),
                };
                continue;
            }
            let before = into.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(context, into))?;
            let read = &into.filled()[before..];
            let clean = this.frames.pass(read);
            if clean == read.len() {
                return Poll::Ready(Ok(()));
            }
            this.ready = this.frames.add(&read[clean..]);
            into.set_filled(before + clean);
            if clean > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Lenient<T> {
    kvd_tls::delegate_writes!(io);
}
