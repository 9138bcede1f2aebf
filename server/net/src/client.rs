//! The client of a connection. The listener adds it to the extensions of each request.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::Context;

use futures_util::task::AtomicWaker;

use crate::shutdown::Shutdown;

/// The other end of a client's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// Where it connects from; `None` for a Unix socket.
    pub address: Option<IpAddr>,
    /// The common name of its certificate, which was checked.
    pub common_name: Option<String>,
    /// Its connection.
    pub connection: Connection,
}

/// The state that the requests of one connection share. It does not distinguish clients, so all are equal.
#[derive(Clone, Debug)]
pub struct Connection {
    /// No other connection of this process has the same number.
    pub number: u64,
    /// Ends the connection.
    pub hangup: Shutdown,
    /// Its window of HTTP/2.
    pub window: Arc<Window>,
    /// Each call in progress holds a clone of the inner value, which counts them.
    pub calls: Arc<Arc<()>>,
    moved: Arc<AtomicU64>,
}

/// The bytes that a client may send for each call ahead of what is read; zero for HTTP/1.1. It only grows.
#[derive(Debug, Default)]
pub struct Window {
    bytes: AtomicU32,
    connection: AtomicWaker,
}

impl Window {
    /// Its size, of which the client may not know yet.
    #[must_use]
    pub fn bytes(&self) -> u32 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Has it grow to this size.
    pub fn widen(&self, bytes: u32) {
        if self.bytes.fetch_max(bytes, Ordering::Relaxed) < bytes {
            self.connection.wake();
        }
    }

    /// Its size. The task is woken when that grows.
    pub(crate) fn poll(&self, context: &Context<'_>) -> u32 {
        self.connection.register(context.waker());
        self.bytes()
    }
}

impl Default for Connection {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Self {
            number,
            hangup: Shutdown::new(),
            window: Arc::default(),
            calls: Arc::default(),
            moved: Arc::default(),
        }
    }
}

impl Connection {
    /// Counts bytes that were sent or received.
    pub fn count(&self, bytes: usize) {
        self.moved.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The bytes that were counted.
    #[must_use]
    pub fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }
}

impl PartialEq for Connection {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for Connection {}
