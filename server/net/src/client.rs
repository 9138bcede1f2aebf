//! The client of a connection. The listener adds it to the extensions of each request.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
    moved: Arc<AtomicU64>,
}

impl Default for Connection {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Self { number, hangup: Shutdown::new(), moved: Arc::default() }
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
