//! A gate in front of a port, which can swallow the calls of some hosts like a proxy that hangs.
//!
//! Their connections are accepted and stay open, but nothing passes in either direction, not even their end. All of it
//! arrives once the gate opens. Connections that the port's own host opens are not affected.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use turmoil::net::TcpStream;

/// A gate, open at first; clones refer to the same.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<Mutex<Closed>>);

#[derive(Debug, Default)]
struct Closed {
    callers: Vec<IpAddr>,
    waiting: Vec<Waker>,
}

impl Gate {
    /// From now on, swallows the calls of these hosts, and of no others.
    pub fn swallow(&self, callers: Vec<IpAddr>) {
        let before = std::mem::replace(&mut *self.lock(), Closed { callers, waiting: Vec::new() });
        before.waiting.into_iter().for_each(Waker::wake);
    }

    /// Leads a connection through this gate.
    pub(super) fn admit(&self, stream: TcpStream, caller: IpAddr) -> Gated {
        Gated { stream: Some(stream), caller, gate: self.clone() }
    }

    fn poll_open(&self, caller: IpAddr, context: &Context<'_>) -> Poll<()> {
        let mut closed = self.lock();
        if !closed.callers.contains(&caller) {
            return Poll::Ready(());
        }
        closed.waiting.push(context.waker().clone());
        Poll::Pending
    }

    fn lock(&self) -> MutexGuard<'_, Closed> {
        self.0.lock()
    }
}

/// An accepted connection behind a gate.
pub(super) struct Gated {
    /// `None` only while this is dropped.
    stream: Option<TcpStream>,
    caller: IpAddr,
    gate: Gate,
}

impl Gated {
    fn poll_stream(&mut self, context: &Context<'_>) -> Poll<Pin<&mut TcpStream>> {
        ready!(self.gate.poll_open(self.caller, context));
        Poll::Ready(Pin::new(self.stream.as_mut().expect("it is not dropped yet")))
    }
}

impl Drop for Gated {
    fn drop(&mut self) {
        let is_swallowed = self.gate.lock().callers.contains(&self.caller);
        if is_swallowed && let Ok(runtime) = Handle::try_current() {
            let (stream, caller, gate) = (self.stream.take(), self.caller, self.gate.clone());
            runtime.spawn(async move {
                std::future::poll_fn(|context| gate.poll_open(caller, context)).await;
                drop(stream);
            });
        }
    }
}

impl AsyncRead for Gated {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context)).poll_read(context, buffer)
    }
}

impl AsyncWrite for Gated {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context)).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context)).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context)).poll_shutdown(context)
    }
}
