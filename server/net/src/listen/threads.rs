//! The threads that serve connections, on machines where one thread would be the limit.
//!
//! A connection stays on one thread with all its requests. If threads took work from each other, they would compete for
//! the connection's lock, and its answers would no longer leave in one packet.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

/// Interval of [`tick`]; shorter than any timeout of a request.
const TICK: Duration = Duration::from_millis(900);

/// Threads that run until the process ends; clones share them. Without any, the thread that accepts a connection serves
/// it.
#[derive(Clone, Default)]
pub struct ConnectionThreads {
    /// Each connection holds a reference to its runtime, so the references count the connections.
    runtimes: Arc<[Arc<Handle>]>,
}

impl ConnectionThreads {
    /// Starts threads, each of which first calls `on_start`.
    pub fn start(count: usize, on_start: impl Fn() + Copy + Send + 'static) -> io::Result<Self> {
        let start = |number| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = Arc::new(runtime.handle().clone());
            std::thread::Builder::new().name(format!("clients-{number}")).spawn(move || {
                on_start();
                runtime.block_on(tick());
            })?;
            Ok(handle)
        };
        Ok(Self { runtimes: (0..count).map(start).collect::<io::Result<_>>()? })
    }

    /// Runs a connection on the thread that has the fewest.
    pub(super) fn spawn(
        &self,
        connections: &mut JoinSet<()>,
        connection: impl Future<Output = ()> + Send + 'static,
    ) {
        let counted = self.runtimes.iter().min_by_key(|it| Arc::strong_count(it)).cloned();
        let runtime = counted.as_deref().cloned().unwrap_or_else(Handle::current);
        connections.spawn_on(connection.map(move |()| drop(counted)), &runtime);
    }
}

/// The thread that computes handshakes of TLS for a thread that must not wait, such as that of consensus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HandshakeThread {
    /// The thread of the connection.
    #[default]
    Same,
    /// One for the whole process, which starts with the first handshake.
    Apart,
}

impl HandshakeThread {
    /// Runs a handshake, which ends if this future is dropped. Fails if the thread cannot be started.
    pub async fn run<T: Send + 'static>(
        self,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        static THREAD: OnceLock<Handle> = OnceLock::new();
        if self == Self::Same {
            return Ok(handshake.await);
        }
        let runtime = match THREAD.get() {
            Some(runtime) => runtime,
            None => {
                let runtime = Builder::new_current_thread().enable_time().build()?;
                let handle = runtime.handle().clone();
                let run = move || runtime.block_on(std::future::pending::<()>());
                std::thread::Builder::new().name("handshakes".to_owned()).spawn(run)?;
                THREAD.get_or_init(|| handle)
            }
        };
        let mut task = JoinSet::new();
        task.spawn_on(handshake, runtime);
        let ended = task.join_next().await.ok_or(io::ErrorKind::Interrupted)?;
        ended.map_err(io::Error::other)
    }
}

/// Keeps a timer that expires before those of requests. A new timer that is the next to expire wakes the runtime with a
/// system call, even if the runtime is awake. Without this task, every read would cost one.
pub async fn tick() {
    loop {
        tokio::time::sleep(TICK).await;
    }
}
