//! Threads for blocking reads, so that the async threads never wait for the disk.
//!
//! Reads wait in a fair order, and each flow pays for the time that its reads took. A read waits only as long as its caller
//! does, so the limits on calls also limit the queue. Threads start with the first reads, and end when none comes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::{ASIDE, Threads, give_way};
use crate::fair::{Flow, Queue, Ticket};

/// Threads of a pool. More would only queue at the disk.
const READERS: usize = 2;

/// The microseconds that a flow pays for a read in advance, so that it does not get all threads while the time is unknown.
const ADVANCE_MICROS: u64 = 20;

/// How long a thread waits for another read before it ends, and the pool before it tries again to start one.
pub(super) const LINGER: Duration = Duration::from_millis(500);

/// Runs blocking reads off the async threads; clones share them.
#[derive(Clone)]
pub struct ReaderPool {
    /// `None` in the simulator.
    jobs: Option<Arc<Jobs>>,
}

struct Jobs {
    name: &'static str,
    threads_max: usize,
    nice: i32,
    /// Starts the threads, which would otherwise inherit the low priority of some callers.
    runtime: Handle,
    waiting: Mutex<Waiting>,
    arrived: Condvar,
}

#[derive(Default)]
struct Waiting {
    queue: Queue<Job>,
    threads: usize,
    /// The threads that wait for a job.
    idle: usize,
}

type Job = Box<dyn FnOnce() + Send>;

/// Takes a job out of the queue if its caller leaves before it has begun.
struct Queued<'a>(&'a Jobs, Ticket);

impl ReaderPool {
    /// A pool of readers. In the simulator, a read runs in its caller's task, after other tasks had a turn.
    pub(crate) fn new(threads: Threads) -> Self {
        Self::of(threads, "reader", READERS, 0)
    }

    /// One reader for work that nothing waits for: it gives way to every other thread.
    pub(crate) fn aside(threads: Threads) -> Self {
        Self::of(threads, "aside", 1, ASIDE)
    }

    /// A pool with this name, number of threads and nice value.
    pub(crate) fn of(threads: Threads, name: &'static str, threads_max: usize, nice: i32) -> Self {
        let (runtime, (waiting, arrived)) = (Handle::current(), Default::default());
        let jobs = Jobs { name, threads_max, nice, runtime, waiting, arrived };
        Self { jobs: (threads == Threads::Os).then(|| Arc::new(jobs)) }
    }

    /// Runs a blocking read of the member itself, unless its caller has gone by the time it is its turn. Returns `None` only
    /// while the process ends.
    pub async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.run_for(Flow::OWN, read).await
    }

    /// The same for a client.
    pub(crate) async fn run_for<T: Send + 'static>(
        &self,
        flow: Flow,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let Some(jobs) = &self.jobs else {
            // Other tasks go on meanwhile, as they would during a real read.
            tokio::task::yield_now().await;
            return Some(read());
        };
        let _step = tally::during(Step::Reading);
        let (sender, receiver) = oneshot::channel();
        // The caller may have gone meanwhile, so the answer may be unwanted.
        let job: Job = Box::new(move || drop(sender.send(read())));
        let _queued = Queued(jobs, jobs.push(flow, job));
        receiver.await.ok()
    }

    /// Queues work that no caller waits for. The simulator has no such work.
    pub(super) fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        if let Some(jobs) = &self.jobs {
            jobs.push(Flow::OWN, Box::new(work));
        }
    }

    /// Like [`Self::run`], but a write that the next start needs happens even if its caller is cancelled.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let pool = self.clone();
        tokio::spawn(async move { pool.run(write).await }).await.ok()?
    }
}

impl Jobs {
    fn push(self: &Arc<Self>, flow: Flow, job: Job) -> Ticket {
        let mut waiting = self.lock();
        let is_second = !waiting.queue.is_empty();
        let ticket = waiting.queue.push(flow, ADVANCE_MICROS, job);
        if (is_second || waiting.idle == 0) && waiting.threads < self.threads_max {
            self.runtime.spawn(Arc::clone(self).start_thread(waiting.threads));
            waiting.threads += 1;
        }
        drop(waiting);
        self.arrived.notify_one();
        ticket
    }

    async fn start_thread(self: Arc<Self>, number: usize) {
        loop {
            let thread = std::thread::Builder::new().name(format!("{}-{number}", self.name));
            let jobs = Arc::clone(&self);
            let Err(error) = thread.spawn(move || jobs.work_off()) else { return };
            tracing::warn!(%error, "cannot start a thread, so reads wait; raise the limit of processes");
            tokio::time::sleep(LINGER).await;
        }
    }

    fn work_off(&self) {
        give_way(self.nice);
        let mut waiting = self.lock();
        loop {
            waiting.idle += 1;
            self.arrived.wait_while_for(&mut waiting, |it| it.queue.is_empty(), LINGER);
            waiting.idle -= 1;
            let Some((ticket, job)) = waiting.queue.pop() else { return waiting.threads -= 1 };
            drop(waiting);
            let begun = Instant::now();
            job();
            let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
            waiting = self.lock();
            waiting.queue.charge(ticket.flow, micros);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // A panic aborts the process, so the content is always whole.
        self.waiting.lock()
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let job = self.0.lock().queue.remove(self.1);
        // It may hold the last View of a state, which takes long to free, so the lock is released before.
        drop(job);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_write_outlives_its_caller() {
        let readers = ReaderPool::of(Threads::Os, "test", 1, 0);
        let (end, until_end) = std::sync::mpsc::channel::<()>();
        let mut long = Box::pin(readers.run(move || until_end.recv()));
        assert!((&mut long).now_or_never().is_none());
        let (written, is_written) = oneshot::channel();
        assert!(readers.write(move || written.send(())).now_or_never().is_none());
        drop(end);
        is_written.await.unwrap();
    }

    #[tokio::test]
    async fn what_nobody_waits_for_any_more_is_not_begun() {
        let readers = ReaderPool::of(Threads::Os, "test", 1, 0);
        let (end, until_end) = std::sync::mpsc::channel::<()>();
        let mut long = Box::pin(readers.run(move || until_end.recv()));
        assert!((&mut long).now_or_never().is_none());
        let begun = Arc::new(AtomicBool::new(false));
        let begins = Arc::clone(&begun);
        let mut unwanted = Box::pin(readers.run(move || begins.store(true, Ordering::Relaxed)));
        assert!((&mut unwanted).now_or_never().is_none());
        drop(unwanted);
        drop(end);
        long.await.unwrap().unwrap_err();
        readers.run(|| ()).await.unwrap();
        assert!(!begun.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn a_client_does_not_wait_for_the_backlog_of_another() {
        let readers = ReaderPool::of(Threads::Os, "test", 1, 0);
        let (end, until_end) = std::sync::mpsc::channel::<()>();
        let mut long = Box::pin(readers.run(move || until_end.recv()));
        assert!((&mut long).now_or_never().is_none());
        let order = Arc::new(Mutex::new(String::new()));
        let read = |user: &'static str| {
            let order = Arc::clone(&order);
            readers.run_for(Flow::of(Some(user), None), move || order.lock().push_str(user))
        };
        let mut reads = Box::pin(join_all(["a", "a", "a", "a", "b"].map(read)));
        assert!((&mut reads).now_or_never().is_none());
        drop(end);
        reads.await;
        assert!(order.lock().find('b') <= Some(2), "{order:?}");
    }
}
