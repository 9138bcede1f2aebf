//! The memory that clients' requests and answers may take on this member. A request takes its share before the memory is
//! allocated, waits if there is none, and is refused at its deadline. Waiting clients take turns. [`Memory`] has the sizes.
//!
//! Budgets are taken in the order of the fields of [`Budgets`], and no request waits twice for the same one while it
//! holds a share of it. So those who wait cannot block each other for ever.
//!
//! ```text
//!   1 grpc/request_message   `received` by the message's length; then `decoded` by its size and its operations
//!   2 core/mvcc/range        selects keys by the index, which knows the size of each record; a Meter stops the read
//!   3 request/read           `answers`: a small answer takes its share afterwards, a large one before it reads a value
//! ```
//!
//! - The bytes of an answer carry their share until they are sent.
//! - A waiting request holds at most one window of HTTP/2. The connection's window exceeds all of these together;
//!   otherwise waiting requests would keep admitted ones from arriving. A slow message widens the windows of its
//!   connection (`listen/http2.rs` in `kvd-net`).
//! - A request that lacks a share ends the connections that keep shares and move almost no bytes. Without such a
//!   request, a stalled client is left alone.
//! - A range in key order keeps only its position in the index and about four chunks of 256 KiB, whatever its size.
//!
//! `request/write.rs` says where a budget can act on a write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::limits::ANSWER_BYTES_AHEAD;
use kvd_net::{Client, Connection};
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

use crate::error::Unavailable;
use crate::fair::{Capacity, Demand, Flow, Permit, Semaphore, Throttle};
use crate::limits::{
    CALL_BYTES, SMALL_SHARE_BYTES, STALL_BYTES_PER_SECOND, STALL_GRACE, UNCOUNTED_BYTES,
    WATCH_STREAM_BYTES_MIN, WINDOW_MIN,
};
use crate::memory::{Memory, Use};

/// How often a waiting request looks for stalled clients.
const LOOK: Duration = Duration::from_millis(250);

/// Time of long steps after which a pause follows, of a quarter of that time.
const STEPS_WITHOUT_PAUSE: Duration = Duration::from_millis(4);

/// So many calls with the widest window can wait.
const WIDE_CALLS: u64 = 64;

/// The largest share of each pool, and the pool's eighths of its budget.
type Classes = &'static [(u64, u64)];

const SINGLE: Classes = &[(u64::MAX, 8)];
const BY_SIZE: Classes =
    &[(SMALL_SHARE_BYTES / 4, 1), (SMALL_SHARE_BYTES, 1), (ANSWER_BYTES_AHEAD, 2), (u64::MAX, 4)];

/// All budgets of a member. [`Use`] says what each is for.
#[derive(Debug)]
pub struct Budgets {
    /// The limit from which their sizes follow.
    pub memory: Memory,
    /// Nothing waits for it.
    waiting: Budget,
    received: Budget,
    /// For requests.
    pub decoded: Budget,
    /// For responses.
    pub answers: Budget,
    /// Nothing waits for it.
    pub(crate) committed: Budget,
    pub(crate) events: Budget,
    /// The one limit on the writes of this member's clients that are on their way to the log.
    pub(crate) writes: Throttle,
    /// How long a request waits for a share.
    pub patience: Duration,
    answer_bytes_max: Option<u64>,
    /// The time that long steps have taken since the last pause.
    stepped: tokio::sync::Mutex<Duration>,
}

impl Budgets {
    /// Without `answer_bytes_max`, the memory limit decides.
    pub fn new(memory: Memory, answer_bytes_max: Option<u64>, patience: Duration) -> Self {
        let budget =
            |of, uncounted, classes| Budget::new(&memory, of, patience, uncounted, classes);
        Self {
            waiting: budget(Use::Waiting, 0, SINGLE),
            received: budget(Use::Received, UNCOUNTED_BYTES, BY_SIZE),
            decoded: budget(Use::Decoded, UNCOUNTED_BYTES, BY_SIZE),
            answers: budget(Use::Answers, UNCOUNTED_BYTES, BY_SIZE),
            committed: budget(Use::Committed, UNCOUNTED_BYTES, SINGLE),
            events: budget(Use::Events, WATCH_STREAM_BYTES_MIN as u64, SINGLE),
            writes: Throttle::new(WINDOW_MIN),
            memory,
            patience,
            answer_bytes_max,
            stepped: tokio::sync::Mutex::default(),
        }
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> Arc<Self> {
        Arc::new(Self::new(Memory::ample(), None, Duration::ZERO))
    }

    /// The most memory for one answer that cannot be sent in pieces.
    pub fn answer_bytes_max(&self) -> u64 {
        self.answer_bytes_max.unwrap_or_else(|| self.memory.whole_answer_bytes())
    }

    /// The bytes that a new connection may send for each call ahead of their share, so that a thousand calls can wait.
    pub fn window_bytes(&self) -> u64 {
        self.memory.bytes(Use::Waiting) / 1024
    }

    /// The same for a connection on a long line, which keeps it; `None` while any request waits for memory.
    pub fn wide_window_bytes(&self) -> Option<u64> {
        let is_idle = self.waiting.pools.iter().all(|pool| pool.free.used() == 0);
        is_idle.then(|| self.memory.bytes(Use::Waiting) / WIDE_CALLS)
    }

    /// Takes the share for receiving a message.
    pub async fn receive(&self, arrival: Arrival, bytes: u64) -> Result<Share, Unavailable> {
        self.admit(&self.received, arrival, bytes).await
    }

    /// The same for decoding and serving a request.
    pub async fn decode(&self, arrival: Arrival, bytes: u64) -> Result<Share, Unavailable> {
        self.admit(&self.decoded, arrival, bytes).await
    }

    async fn admit(
        &self,
        budget: &Budget,
        arrival: Arrival,
        bytes: u64,
    ) -> Result<Share, Unavailable> {
        let Arrival { flow, buffered, deadline } = arrival;
        if let Some(share) = budget.try_take_in(Some(flow), bytes) {
            return Ok(share);
        }
        let waiting = self.waiting.try_take(CALL_BYTES + buffered);
        let _waiting = waiting.ok_or(Unavailable::TooManyRequests)?;
        Box::pin(budget.wait(flow, bytes, deadline)).await
    }

    /// Runs a step that keeps this thread busy for milliseconds, such as unpacking a large message. Such steps take
    /// turns, and other requests run between them. A step must not wait for a client.
    pub async fn long_step<T>(&self, step: impl Future<Output = T>) -> T {
        let turn = tally::during(Step::Turn);
        let mut stepped = self.stepped.lock().await;
        if *stepped > STEPS_WITHOUT_PAUSE {
            // To yield is not enough: the HTTP library polls a body again at once.
            tokio::time::sleep(*stepped / 4).await;
            *stepped = Duration::ZERO;
        }
        drop(turn);
        let begun = Instant::now();
        let result = step.await;
        *stepped += begun.elapsed();
        result
    }
}

/// A request that has no share yet.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// Its client.
    pub flow: Flow,
    /// The bytes that its connection may hold of it while it waits.
    pub buffered: u64,
    /// When it is refused.
    pub deadline: Instant,
}

/// Bytes that requests share. Each class of sizes has a pool of its own, so small requests never wait for large ones.
#[derive(Clone, Debug)]
pub struct Budget {
    patience: Duration,
    /// Shares up to this size are not counted: their call takes more memory than they do.
    uncounted_bytes: u64,
    /// By the size of their shares; the last one takes every size.
    pools: Arc<[Arc<Pool>]>,
    memory: Memory,
    of: Use,
}

#[derive(Debug)]
struct Pool {
    share_bytes_max: u64,
    eighths: u64,
    /// Follows the memory limit whenever the pool is used.
    bytes: AtomicU64,
    free: Semaphore,
    waits: Mutex<Waits>,
}

/// The shares that wait for their clients.
#[derive(Debug, Default)]
struct Waits {
    /// By their numbers, which grow, so that connections end in the same order in every simulation.
    shares: BTreeMap<u64, Wait>,
    count: u64,
    /// When they were last looked at.
    looked: Option<Instant>,
}

#[derive(Debug)]
struct Wait {
    connection: Connection,
    /// A moment at which the connection was not stalled, and its bytes until then.
    since: (Instant, u64),
}

impl Budget {
    fn new(
        memory: &Memory,
        of: Use,
        patience: Duration,
        uncounted_bytes: u64,
        classes: Classes,
    ) -> Self {
        let pools = classes.iter().map(|&(share_bytes_max, eighths)| {
            let (bytes, free) = (AtomicU64::new(0), Semaphore::new(Capacity::of(0)));
            Arc::new(Pool { share_bytes_max, eighths, bytes, free, waits: Mutex::default() })
        });
        Self { patience, uncounted_bytes, pools: pools.collect(), memory: memory.clone(), of }
    }

    /// A share, if it is free now and no request waits for one. Otherwise it ends the connections of stalled clients.
    pub fn try_take(&self, bytes: u64) -> Option<Share> {
        self.try_take_in(None, bytes)
    }

    fn try_take_in(&self, flow: Option<Flow>, bytes: u64) -> Option<Share> {
        let Some((pool, _)) = self.pool(bytes) else { return Some(Share::default()) };
        let permit = pool.free.try_acquire(flow, bytes);
        if permit.is_none() {
            pool.end_stalled();
        }
        Some(Share::of(pool, permit?, bytes))
    }

    /// Waits for a share. Meanwhile it ends the connections of clients that keep theirs by stalling.
    pub async fn take(&self, flow: Flow, bytes: u64) -> Result<Share, Unavailable> {
        if let Some(share) = self.try_take_in(Some(flow), bytes) {
            return Ok(share);
        }
        // Boxed, so that the future of each request stays small.
        Box::pin(self.wait(flow, bytes, Instant::now() + self.patience)).await
    }

    /// The same, however long that takes.
    pub(crate) async fn take_whenever(&self, flow: Flow, bytes: u64) -> Share {
        loop {
            if let Ok(share) = self.take(flow, bytes).await {
                return share;
            }
        }
    }

    async fn wait(&self, flow: Flow, bytes: u64, deadline: Instant) -> Result<Share, Unavailable> {
        let Some((pool, _)) = self.pool(bytes) else { return Ok(Share::default()) };
        let _step = tally::during(Step::Memory);
        let mut permit = std::pin::pin!(pool.free.acquire(Demand { flow, cost: bytes }));
        while Instant::now() < deadline {
            pool.end_stalled();
            let look = deadline.min(Instant::now() + LOOK);
            if let Ok(permit) = timeout_at(look, permit.as_mut()).await {
                return Ok(Share::of(pool, permit, bytes));
            }
        }
        Err(Unavailable::TooManyRequests)
    }

    /// The largest share that is free now.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.pool(u64::MAX).map_or(0, |(pool, _)| pool.free.free()).max(self.uncounted_bytes)
    }

    /// Whether a share of this size would have to wait.
    pub(crate) fn lacks(&self, bytes: u64) -> bool {
        self.pool(bytes).is_some_and(|(pool, whole)| pool.free.free() < bytes.min(whole))
    }

    /// The pool of a share that is counted, and its size. A request that is larger than its pool runs alone.
    fn pool(&self, bytes: u64) -> Option<(&Arc<Pool>, u64)> {
        if bytes <= self.uncounted_bytes {
            return None;
        }
        let pool = self.pools.iter().find(|pool| bytes <= pool.share_bytes_max)?;
        let whole = self.memory.bytes(self.of) / 8 * pool.eighths;
        if pool.bytes.load(Ordering::Acquire) != whole {
            pool.free.resize(Capacity::of(whole));
            pool.bytes.store(whole, Ordering::Release);
        }
        Some((pool, whole))
    }
}

impl Pool {
    fn waits(&self) -> MutexGuard<'_, Waits> {
        // A panic aborts the process, so the content is always whole.
        self.waits.lock()
    }

    fn end_stalled(&self) {
        let (mut waits, now) = (self.waits(), Instant::now());
        if waits.looked.is_some_and(|looked| now < looked + LOOK) {
            return;
        }
        waits.looked = Some(now);
        for Wait { connection, since } in waits.shares.values_mut() {
            let (moved, took) = (connection.moved(), now - since.0);
            if took < STALL_GRACE {
                continue;
            }
            if moved - since.1 < STALL_BYTES_PER_SECOND * took.as_secs() {
                connection.hangup.begin();
            }
            *since = (now, moved);
        }
    }
}

/// A part of a budget, which is free again when this is dropped.
#[derive(Debug, Default)]
pub struct Share(Option<Taken>);

#[derive(Debug)]
struct Taken {
    pool: Arc<Pool>,
    permit: Permit,
    /// More than the permit if the share is larger than its pool.
    bytes: u64,
    wait: Option<u64>,
}

impl Share {
    fn of(pool: &Arc<Pool>, permit: Permit, bytes: u64) -> Self {
        Self(Some(Taken { pool: Arc::clone(pool), permit, bytes, wait: None }))
    }

    /// The bytes that it covers.
    pub fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |taken| taken.bytes)
    }

    /// A share of no bytes, which can wait for another client that keeps this one; `None` if this one is not counted.
    pub(crate) fn another_holder(&self) -> Option<Self> {
        self.0.as_ref().map(|taken| Self::of(&taken.pool, taken.permit.empty(), 0))
    }

    /// Gives back all but this many bytes.
    pub fn shrink(&mut self, bytes: u64) {
        if let Some(taken) = &mut self.0 {
            taken.permit.shrink(bytes);
            taken.bytes = taken.bytes.min(bytes);
        }
    }

    /// From now on, only this client keeps the share from ending: it has to send or to receive. If its connection stalls
    /// while other requests lack the memory, it is ended. Without a client, this takes back the last call.
    pub fn wait_for(&mut self, client: Option<&Client>) {
        let Some(Taken { pool, wait, .. }) = &mut self.0 else { return };
        if wait.is_none() && client.is_none() {
            return;
        }
        let mut waits = pool.waits();
        if let Some(before) = wait.take() {
            waits.shares.remove(&before);
        }
        if let Some(Client { connection, .. }) = client {
            waits.count += 1;
            let (number, since) = (waits.count, (Instant::now(), connection.moved()));
            waits.shares.insert(number, Wait { connection: connection.clone(), since });
            *wait = Some(number);
        }
    }

    /// The same bytes, which keep this share until the last slice of them is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        if self.0.is_some() { holding(bytes, self) } else { bytes }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.wait_for(None);
    }
}

/// The same bytes, which keep `held` until the last slice of them is dropped. The HTTP library queues what it cannot
/// send yet, so only the bytes themselves know when their memory is free.
pub fn holding(bytes: Bytes, held: impl Send + 'static) -> Bytes {
    struct Holding<T>(Bytes, T);

    impl<T> AsRef<[u8]> for Holding<T> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Holding(bytes, held))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(7);

    fn budget() -> Budget {
        // Pools of 8 and 64 KiB.
        let memory = Memory::new(2 << 20);
        Budget::new(&memory, Use::Received, PATIENCE, 1 << 10, &[(4 << 10, 1), (u64::MAX, 8)])
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_and_is_then_refused_while_smaller_ones_pass() {
        let budget = budget();
        let whole = budget.take(Flow::OWN, 1 << 30).await.unwrap();
        assert_eq!(
            (whole.bytes(), budget.take(Flow::OWN, 4 << 10).await.unwrap().bytes()),
            (1 << 30, 4 << 10)
        );
        let begun = Instant::now();
        assert_eq!(
            budget.take(Flow::OWN, 5 << 10).await.unwrap_err(),
            Unavailable::TooManyRequests
        );
        assert_eq!(begun.elapsed(), PATIENCE);
        let mut waiting = Box::pin(budget.take(Flow::OWN, 5 << 10));
        assert!((&mut waiting).now_or_never().is_none());
        drop(whole);
        assert_eq!(waiting.await.unwrap().bytes(), 5 << 10);
    }

    #[test]
    fn a_budget_follows_the_memory_limit() {
        let budget = budget();
        let _half = budget.try_take(32 << 10).unwrap();
        budget.memory.set(1 << 20);
        assert!(budget.try_take(5 << 10).is_none());
        budget.memory.set(4 << 20);
        assert!(budget.try_take(96 << 10).is_some());
    }

    #[tokio::test]
    async fn bytes_keep_their_share() {
        let budget = budget();
        let mut share = budget.try_take(64 << 10).unwrap();
        share.shrink(60 << 10);
        let slice = share.attach(Bytes::from_static(b"answer")).slice(1..2);
        assert_eq!(budget.free_bytes(), 4 << 10);
        drop(slice);
        assert_eq!(budget.free_bytes(), 64 << 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_client_is_cut_off_only_for_a_request_that_waits() {
        let (budget, [stalled, slow, done]) = (budget(), [(); 3].map(|()| Client::default()));
        let [mut first, mut second, mut third] =
            [(); 3].map(|()| budget.try_take(20 << 10).unwrap());
        first.wait_for(Some(&stalled));
        second.wait_for(Some(&slow));
        third.wait_for(Some(&done));
        third.wait_for(None);
        tokio::time::advance(Duration::from_secs(100)).await;
        slow.connection.count(100 * usize::try_from(STALL_BYTES_PER_SECOND).unwrap());
        let is_ended = |client: &Client| client.connection.hangup.is_begun();
        assert!(!is_ended(&stalled));
        let connection = async {
            stalled.connection.hangup.begun().await;
            drop(first);
        };
        let (share, ()) = tokio::join!(budget.take(Flow::OWN, 20 << 10), connection);
        assert!(share.is_ok() && !is_ended(&slow) && !is_ended(&done));
    }
}
