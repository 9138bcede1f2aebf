//! A TCP forwarder in front of a port on this machine. On request it swallows everything, like a proxy that hangs: it
//! accepts and keeps connections, and passes nothing on. It can also hold back only responses, close its connections,
//! and add latency.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use parking_lot::{Condvar, Mutex};

/// Bytes that are copied at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Delayed chunks in one direction of a connection. Beyond this number, the sender waits.
const DELAYED_MAX: usize = 4096;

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
    Mutes,
    Swallows,
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    ToTarget,
    ToCaller,
}

#[derive(Debug)]
struct Gate {
    mode: Mutex<Mode>,
    changed: Condvar,
    /// Both sockets of each connection.
    sockets: Mutex<Vec<Weak<TcpStream>>>,
}

impl Forwarder {
    /// Forwards the connections to `listen`, whose port may be 0, to `target`. Both are loopback addresses.
    pub fn start(listen: SocketAddr, target: SocketAddr) -> anyhow::Result<Self> {
        Self::with_latency(listen, target, Duration::ZERO)
    }

    /// The same, with this latency in each direction.
    pub fn with_latency(
        listen: SocketAddr,
        target: SocketAddr,
        latency: Duration,
    ) -> anyhow::Result<Self> {
        let is_local = listen.ip().is_loopback() && target.ip().is_loopback();
        ensure!(is_local, "{listen} or {target} is not a loopback address");
        let listener = TcpListener::bind(listen).with_context(|| format!("binding {listen}"))?;
        let address = listener.local_addr()?;
        let gate = Arc::new(Gate {
            mode: Mutex::new(Mode::Passes),
            changed: Condvar::new(),
            sockets: Mutex::default(),
        });
        let shared = Arc::clone(&gate);
        let accepting = thread::Builder::new().name("forwarder".to_owned()).spawn(move || {
            // The system completes connections by itself while this thread waits.
            let callers = listener.incoming().take_while(|_| shared.passes(Direction::ToTarget));
            for caller in callers.flatten() {
                // If the target refuses, the caller's connection is closed.
                let _closed = forward(caller, target, latency, &shared);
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

    /// From now on, requests arrive, but responses do not.
    pub fn mute(&self) {
        self.gate.set(Mode::Mutes);
    }

    /// Closes all connections, so that the bytes that it held back are lost. New connections work.
    pub fn cut(&self) {
        let sockets = self.gate.sockets.lock();
        for socket in sockets.iter().filter_map(Weak::upgrade) {
            // This fails only if the connection is closed already.
            let _closed = socket.shutdown(Shutdown::Both);
        }
        self.pass();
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
        *self.mode.lock() = mode;
        self.changed.notify_all();
    }

    /// Waits while the forwarder holds back this direction; false if it has ended.
    fn passes(&self, direction: Direction) -> bool {
        let mut mode = self.mode.lock();
        self.changed.wait_while(&mut mode, |mode| {
            *mode == Mode::Swallows || (*mode == Mode::Mutes && direction == Direction::ToCaller)
        });
        *mode != Mode::Ended
    }
}

/// Starts a reader and a writer for each direction of a connection, so that the latencies of chunks do not add up.
fn forward(
    caller: TcpStream,
    target: SocketAddr,
    latency: Duration,
    gate: &Arc<Gate>,
) -> std::io::Result<()> {
    let (caller, target) = (Arc::new(caller), Arc::new(TcpStream::connect(target)?));
    let mut sockets = gate.sockets.lock();
    sockets.retain(|socket| socket.strong_count() > 0);
    sockets.extend([Arc::downgrade(&caller), Arc::downgrade(&target)]);
    drop(sockets);
    let named = || thread::Builder::new().name("forwarded".to_owned());
    for (from, to, direction) in
        [(&caller, &target, Direction::ToTarget), (&target, &caller, Direction::ToCaller)]
    {
        to.set_nodelay(true)?;
        let (from, to, gate) = (Arc::clone(from), Arc::clone(to), Arc::clone(gate));
        let (sender, chunks) = mpsc::sync_channel(if latency.is_zero() { 0 } else { DELAYED_MAX });
        named().spawn(move || deliver(chunks, &to))?;
        named().spawn(move || {
            let (mut socket, mut chunk) = (&*from, vec![0; CHUNK_BYTES]);
            loop {
                let read = socket.read(&mut chunk).unwrap_or(0);
                let delayed = (Instant::now() + latency, chunk[..read].to_vec());
                if !gate.passes(direction) || read == 0 || sender.send(delayed).is_err() {
                    return;
                }
            }
        })?;
    }
    Ok(())
}

/// Writes each chunk when it is due, and then closes the connection.
#[expect(clippy::disallowed_methods, reason = "the simulator has no forwarder")]
fn deliver(chunks: mpsc::Receiver<(Instant, Vec<u8>)>, mut to: &TcpStream) {
    for (due, chunk) in chunks {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&chunk).is_err() {
            break;
        }
    }
    // This also ends the other direction. It fails only if the connection is closed already.
    let _closed = to.shutdown(Shutdown::Both);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_delayed_twice_and_a_muted_one_is_lost_in_a_cut() -> anyhow::Result<()> {
        let (any, latency) = ("127.0.0.1:0".parse()?, Duration::from_millis(20));
        let target = TcpListener::bind(any)?;
        let forwarder = Forwarder::with_latency(any, target.local_addr()?, latency)?;
        let mut caller = TcpStream::connect(forwarder.address())?;
        let (mut called, _) = target.accept()?;
        let mut call = |mut from: &TcpStream| {
            from.write_all(b"x")?;
            called.read_exact(&mut [0])?;
            called.write_all(b"y")
        };
        let begun = Instant::now();
        call(&caller)?;
        caller.read_exact(&mut [0])?;
        ensure!(begun.elapsed() >= 2 * latency, "the response came early");
        forwarder.mute();
        call(&caller)?;
        forwarder.cut();
        ensure!(caller.read(&mut [0])? == 0, "the response passed");
        Ok(())
    }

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
