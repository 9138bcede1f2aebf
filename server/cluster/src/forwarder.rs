//! A TCP forwarder in front of a port on this machine. On request it swallows everything, like a proxy that hangs: it
//! accepts and keeps connections, and passes nothing on.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use anyhow::{Context as _, ensure};

/// Bytes that are copied at once.
const CHUNK_BYTES: usize = 64 << 10;

/// A running forwarder. Dropping it frees its port.
#[derive(Debug)]
pub struct Forwarder {
    address: SocketAddr,
    gate: Arc<Gate>,
    accepting: Option<JoinHandle<()>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Passes,
    Swallows,
    Ended,
}

#[derive(Debug)]
struct Gate {
    mode: Mutex<Mode>,
    changed: Condvar,
}

impl Forwarder {
    /// Forwards the connections to `listen`, whose port may be 0, to `target`. Both are loopback addresses.
    pub fn start(listen: SocketAddr, target: SocketAddr) -> anyhow::Result<Self> {
        let is_local = listen.ip().is_loopback() && target.ip().is_loopback();
        ensure!(is_local, "{listen} or {target} is not a loopback address");
        let listener = TcpListener::bind(listen).with_context(|| format!("binding {listen}"))?;
        let address = listener.local_addr()?;
        let gate = Arc::new(Gate { mode: Mutex::new(Mode::Passes), changed: Condvar::new() });
        let shared = Arc::clone(&gate);
        let accepting = thread::Builder::new().name("forwarder".to_owned()).spawn(move || {
            // The system completes connections by itself while this thread waits.
            for caller in listener.incoming().take_while(|_| shared.passes()).flatten() {
                // If the target refuses, the caller's connection is closed.
                let _closed = forward(caller, target, &shared);
            }
        })?;
        Ok(Self { address, gate, accepting: Some(accepting) })
    }

    /// The address at which it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// From now on, nothing passes in either direction.
    pub fn swallow(&self) {
        self.gate.set(Mode::Swallows);
    }

    /// Passes everything on again, beginning with the bytes that it held back.
    pub fn pass(&self) {
        self.gate.set(Mode::Passes);
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.gate.set(Mode::Ended);
        // A connection wakes the thread. If that is refused, the thread has ended.
        let _woken = TcpStream::connect(self.address);
        let _ended = self.accepting.take().map(JoinHandle::join);
    }
}

impl Gate {
    fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap_or_else(PoisonError::into_inner) = mode;
        self.changed.notify_all();
    }

    /// Waits while the forwarder swallows; false if it has ended.
    fn passes(&self) -> bool {
        let mode = self.mode.lock().unwrap_or_else(PoisonError::into_inner);
        let mode = self.changed.wait_while(mode, |mode| *mode == Mode::Swallows);
        *mode.unwrap_or_else(PoisonError::into_inner) == Mode::Passes
    }
}

/// Starts a thread for each direction of a connection.
fn forward(caller: TcpStream, target: SocketAddr, gate: &Arc<Gate>) -> std::io::Result<()> {
    let target = TcpStream::connect(target)?;
    for (from, to) in [(caller.try_clone()?, target.try_clone()?), (target, caller)] {
        to.set_nodelay(true)?;
        let gate = Arc::clone(gate);
        thread::Builder::new().name("forwarded".to_owned()).spawn(move || copy(from, to, &gate))?;
    }
    Ok(())
}

fn copy(mut from: TcpStream, mut to: TcpStream, gate: &Gate) {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = from.read(&mut chunk).unwrap_or(0);
        if !gate.passes() || read == 0 || to.write_all(&chunk[..read]).is_err() {
            // This also ends the other direction. It fails only if the connection is closed already.
            let _closed = to.shutdown(Shutdown::Both);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn swallowed_bytes_arrive_late() -> anyhow::Result<()> {
        let any = "127.0.0.1:0".parse()?;
        let target = TcpListener::bind(any)?;
        let forwarder = Forwarder::start(any, target.local_addr()?)?;
        let mut caller = TcpStream::connect(forwarder.address())?;
        let (mut called, _) = target.accept()?;
        forwarder.swallow();
        caller.write_all(b"x")?;
        called.set_read_timeout(Some(Duration::from_millis(50)))?;
        ensure!(called.read(&mut [0]).is_err(), "a byte passed");
        forwarder.pass();
        called.set_read_timeout(None)?;
        called.read_exact(&mut [0])?;
        drop(called);
        ensure!(caller.read(&mut [0])? == 0, "the caller's connection stays open");
        Ok(())
    }
}
