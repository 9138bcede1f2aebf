//! Where blocking work runs: on named OS threads in production, on the only thread of the simulator there.
//!
//! Only this module knows the difference, so that the simulator runs the same code.

pub mod checkpoint_lane;
pub mod log_lane;
pub(crate) mod probe;
mod readers;

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::readers::LINGER;
pub use self::readers::ReaderPool;

/// The lowest priority, for work that nothing waits for. With a tenth of the normal share of a processor, such work
/// made puts nine times slower while room was given back (p99); with this priority, twice at most.
pub const ASIDE: i32 = 19;

/// A third of the normal share of a processor, for work that must go on, but not before other work.
pub const BEHIND: i32 = 5;

/// How long a worker rests after a step of background work, in multiples of that step's length, unless an item comes.
/// All members compact at the same time, and without rests they took every processor for seconds.
const IDLE_REST: u32 = 5;

/// The kind of process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// A server: blocking work has threads of its own.
    Os,
    /// A simulated server: everything shares one deterministic thread.
    Simulated,
}

/// Works off a queue, one item after another.
pub trait Worker<T>: Send + 'static {
    /// Handles one item.
    fn handle(&mut self, item: T);

    /// Does one bounded step of background work, if there is any; returns whether there is more.
    fn idle(&mut self) -> bool {
        false
    }
}

/// A worker that other threads may use between its items.
impl<T, W: Worker<T>> Worker<T> for Arc<Mutex<W>> {
    fn handle(&mut self, item: T) {
        self.lock().handle(item);
    }

    fn idle(&mut self) -> bool {
        self.lock().idle()
    }
}

/// Lowers this thread's priority, to [`ASIDE`] or [`BEHIND`].
pub fn give_way(nice: i32) {
    // On Linux this applies to the thread, not to its process. If it is not permitted, nothing changes.
    let _as_before = rustix::process::nice(nice);
}

/// Drops something large without holding up the caller.
pub fn drop_aside<T: Send + 'static>(threads: Threads, value: T) {
    match threads {
        Threads::Os => {
            // If no thread starts, the value is dropped here: slow, but not lost.
            let dropped = std::thread::Builder::new().name("drop".to_owned());
            let drop_it = move || {
                give_way(ASIDE);
                drop(value);
            };
            if let Err(error) = dropped.spawn(drop_it) {
                tracing::debug!(%error, "no thread to drop a state on");
            }
        }
        Threads::Simulated => drop(value),
    }
}

/// Runs a worker until its queue closes and all queued items are done. It has a thread only while items keep coming.
pub(crate) fn serve_queue<T: Send + 'static>(
    threads: Threads,
    name: &'static str,
    mut queue: mpsc::Receiver<T>,
    mut worker: impl Worker<T>,
) {
    match threads {
        Threads::Os => {
            let (pool, mut first) = (ReaderPool::of(threads, name, 1, 0), None);
            tokio::spawn(async move {
                loop {
                    let work = move || {
                        let mut rest = Rest::begin();
                        while let Some(item) =
                            first.take().or_else(|| next_item(&mut queue, &mut worker, &mut rest))
                        {
                            worker.handle(item);
                        }
                        (queue, worker)
                    };
                    let Some(back) = pool.run(work).await else { return };
                    (queue, worker) = back;
                    let Some(item) = queue.recv().await else { return };
                    first = Some(item);
                }
            });
        }
        Threads::Simulated => {
            tokio::spawn(async move {
                while let Some(item) = queue.recv().await {
                    worker.handle(item);
                    while queue.is_empty() && worker.idle() {
                        tokio::task::yield_now().await;
                    }
                }
            });
        }
    }
}

/// The next item, unless none comes for a while. While there is none, does background work, with rests.
fn next_item<T>(
    queue: &mut mpsc::Receiver<T>,
    worker: &mut impl Worker<T>,
    rest: &mut Rest,
) -> Option<T> {
    loop {
        if let Poll::Ready(item) = rest.item(queue) {
            return item;
        }
        let begun = Instant::now();
        if !worker.idle() {
            let patient = Rest { until: Instant::now() + LINGER, waker: rest.waker.clone() };
            return if let Poll::Ready(item) = patient.item(queue) { item } else { None };
        }
        rest.until = Instant::now() + begun.elapsed() * IDLE_REST;
    }
}

/// A thread's rest between two steps of background work; an item ends it.
struct Rest {
    /// When the next step may begin.
    until: Instant,
    waker: Waker,
}

impl Rest {
    /// A rest for this thread that is over already.
    fn begin() -> Self {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        Self { until: Instant::now(), waker }
    }

    /// Waits for an item until the rest is over; an item that is already there is taken in any case.
    fn item<T>(&self, queue: &mut mpsc::Receiver<T>) -> Poll<Option<T>> {
        loop {
            let item = queue.poll_recv(&mut Context::from_waker(&self.waker));
            let left = self.until.saturating_duration_since(Instant::now());
            if item.is_ready() || left.is_zero() {
                return item;
            }
            std::thread::park_timeout(left);
        }
    }
}

/// Wakes a thread that is parked.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_item_ends_a_rest() {
        let (sender, mut queue) = mpsc::channel(1);
        let mut rest = Rest::begin();
        assert_eq!(rest.item(&mut queue), Poll::Pending, "no rest is due yet");
        rest.until += Duration::from_secs(600);
        let sending = std::thread::spawn(move || sender.blocking_send(7));
        assert_eq!(rest.item(&mut queue), Poll::Ready(Some(7)));
        sending.join().unwrap().unwrap();
        assert_eq!(rest.item(&mut queue), Poll::Ready(None), "nobody sends any more");
        assert!(Instant::now() < rest.until, "it rested to the end");
    }
}
