//! The memory that clients' requests and answers may take on this member. A request takes its share before the memory is
//! allocated, waits if there is none, and is refused after the request timeout. Waiting clients take turns.
//!
//! Budgets are taken in the order of the fields of [`Budgets`], and no request waits twice for the same one while it
//! holds a share of it. So those who wait cannot block each other for ever.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::limits::{ANSWER_BYTES_AHEAD, TXN_WORK_MAX};
use kvd_net::{Client, Connection};
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use tokio::time::{Instant, timeout};

use crate::error::Unavailable;
use crate::fair::{Demand, Flow, Permit, Semaphore, Trickle};
use crate::limits::{
    BRIEF_WORK, DECODED_BYTES, MEDIUM_SHARES_BYTES, RECEIVED_BYTES, SMALL_SHARE_BYTES,
    SMALL_SHARES_BYTES, STALL_BYTES_PER_SECOND, STALL_GRACE, UNCOUNTED_BYTES, WAITING_BYTES,
    WATCH_BYTES_MAX, WATCH_STREAM_BYTES_MIN,
};

/// How often a waiting request looks for stalled clients.
const LOOK: Duration = Duration::from_millis(250);

/// Time of long steps after which a pause follows, of a quarter of that time.
const STEPS_WITHOUT_PAUSE: Duration = Duration::from_millis(4);

/// All budgets of a member.
#[derive(Debug)]
pub struct Budgets {
    /// The bytes that connections buffer for requests which wait for `received` or `decoded`. Nothing waits for it.
    waiting: Budget,
    /// Large messages as they arrive.
    received: Budget,
    /// Requests from their decompression or decoding until they are answered.
    pub decoded: Budget,
    /// Answers, until they are sent.
    pub answers: Budget,
    /// The work of expensive writes that this member has proposed. Cheap writes wait in the log for no more than that.
    pub(crate) applying: Budget,
    /// Answers of writes that no share of `answers` covers: on the leader, and if they have grown since they were
    /// foreseen. Nothing waits for it.
    pub(crate) committed: Budget,
    /// Events, until all their watchers have them.
    pub(crate) events: Budget,
    /// Holds writes back while their changes would pile up behind a checkpoint.
    pub(crate) unsealed: Trickle,
    /// The most memory of one answer.
    pub answer_bytes_max: u64,
    /// The time that long steps have taken since the last pause.
    stepped: tokio::sync::Mutex<Duration>,
}

impl Budgets {
    /// `patience` is how long a request waits for a share.
    pub fn new(answer_bytes_max: u64, patience: Duration) -> Self {
        let single = |uncounted, bytes| Budget::new(patience, uncounted, &[(u64::MAX, bytes)]);
        let by_size = |large_bytes| {
            let classes = [
                (SMALL_SHARE_BYTES / 4, SMALL_SHARES_BYTES),
                (SMALL_SHARE_BYTES, SMALL_SHARES_BYTES),
                (ANSWER_BYTES_AHEAD, MEDIUM_SHARES_BYTES),
                (u64::MAX, large_bytes),
            ];
            Budget::new(patience, UNCOUNTED_BYTES, &classes)
        };
        Self {
            waiting: single(UNCOUNTED_BYTES, WAITING_BYTES),
            received: by_size(RECEIVED_BYTES),
            decoded: by_size(DECODED_BYTES),
            answers: by_size(answer_bytes_max.saturating_mul(2)),
            applying: Budget { step: Step::Turn, ..single(BRIEF_WORK, TXN_WORK_MAX) },
            committed: single(UNCOUNTED_BYTES, answer_bytes_max.saturating_mul(2)),
            events: single(WATCH_STREAM_BYTES_MIN as u64, WATCH_BYTES_MAX as u64),
            unsealed: Trickle::new(),
            answer_bytes_max,
            stepped: tokio::sync::Mutex::default(),
        }
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> Arc<Self> {
        Arc::new(Self::new(128 << 20, Duration::ZERO))
    }

    /// Takes the share for receiving a message. `buffered` is what its connection holds of it while it waits.
    pub async fn receive(
        &self,
        flow: Flow,
        bytes: u64,
        buffered: u64,
    ) -> Result<Share, Unavailable> {
        self.admit(&self.received, flow, bytes, buffered).await
    }

    /// The same for decoding and serving a request.
    pub async fn decode(
        &self,
        flow: Flow,
        bytes: u64,
        buffered: u64,
    ) -> Result<Share, Unavailable> {
        self.admit(&self.decoded, flow, bytes, buffered).await
    }

    async fn admit(
        &self,
        budget: &Budget,
        flow: Flow,
        bytes: u64,
        buffered: u64,
    ) -> Result<Share, Unavailable> {
        if let Some(share) = budget.try_take_in(Some(flow), bytes) {
            return Ok(share);
        }
        let _waiting = self.waiting.try_take(buffered).ok_or(Unavailable::TooManyRequests)?;
        Box::pin(budget.wait(flow, bytes)).await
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

/// Bytes that requests share. Each class of sizes has a pool of its own, so small requests never wait for large ones.
#[derive(Clone, Debug)]
pub struct Budget {
    patience: Duration,
    /// Shares up to this size are not counted: their call takes more memory than they do.
    uncounted_bytes: u64,
    /// By the size of their shares; the last one takes every size.
    pools: Arc<[Arc<Pool>]>,
    /// The step of a request that waits for a share.
    step: Step,
}

#[derive(Debug)]
struct Pool {
    share_bytes_max: u64,
    bytes: u64,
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
    /// `classes` has the largest share and the bytes of each pool.
    pub(crate) fn new(patience: Duration, uncounted_bytes: u64, classes: &[(u64, u64)]) -> Self {
        let pools = classes.iter().map(|&(share_bytes_max, bytes)| {
            let free = Semaphore::new(bytes);
            Arc::new(Pool { share_bytes_max, bytes, free, waits: Mutex::default() })
        });
        Self { patience, uncounted_bytes, pools: pools.collect(), step: Step::Memory }
    }

    /// A share, if it is free now and no request waits for one. Otherwise it ends the connections of stalled clients.
    pub fn try_take(&self, bytes: u64) -> Option<Share> {
        self.try_take_in(None, bytes)
    }

    fn try_take_in(&self, flow: Option<Flow>, bytes: u64) -> Option<Share> {
        let Some((pool, bytes)) = self.pool(bytes) else { return Some(Share::default()) };
        let permit = pool.free.try_acquire(flow, bytes);
        if permit.is_none() {
            pool.end_stalled();
        }
        Some(Share::of(pool, permit?))
    }

    /// Waits for a share. Meanwhile it ends the connections of clients that keep theirs by stalling.
    pub async fn take(&self, flow: Flow, bytes: u64) -> Result<Share, Unavailable> {
        if let Some(share) = self.try_take_in(Some(flow), bytes) {
            return Ok(share);
        }
        // Boxed, so that the future of each request stays small.
        Box::pin(self.wait(flow, bytes)).await
    }

    async fn wait(&self, flow: Flow, bytes: u64) -> Result<Share, Unavailable> {
        let Some((pool, bytes)) = self.pool(bytes) else { return Ok(Share::default()) };
        let _step = tally::during(self.step);
        let deadline = Instant::now() + self.patience;
        let mut permit = std::pin::pin!(pool.free.acquire(Demand { flow, cost: bytes }, bytes));
        while Instant::now() < deadline {
            pool.end_stalled();
            if let Ok(permit) = timeout(LOOK, permit.as_mut()).await {
                return Ok(Share::of(pool, permit));
            }
        }
        Err(Unavailable::TooManyRequests)
    }

    /// The largest share that is free now.
    pub(crate) fn free_bytes(&self) -> u64 {
        let Some(pool) = self.pools.last() else { return self.uncounted_bytes };
        let free = pool.free.free();
        if free < pool.bytes / 2 {
            pool.end_stalled();
        }
        free.max(self.uncounted_bytes)
    }

    /// Whether a share of this size would have to wait.
    pub(crate) fn lacks(&self, bytes: u64) -> bool {
        self.pool(bytes).is_some_and(|(pool, bytes)| pool.free.free() < bytes)
    }

    /// The pool and the bytes of a share that is counted. A request that is larger than its pool runs alone.
    fn pool(&self, bytes: u64) -> Option<(&Arc<Pool>, u64)> {
        if bytes <= self.uncounted_bytes {
            return None;
        }
        let pool = self.pools.iter().find(|pool| bytes <= pool.share_bytes_max)?;
        Some((pool, bytes.min(pool.bytes)))
    }
}

impl Pool {
    fn waits(&self) -> MutexGuard<'_, Waits> {
        // A panic aborts the process, so the content is always whole.
        self.waits.lock().unwrap_or_else(PoisonError::into_inner)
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
    wait: Option<u64>,
}

impl Share {
    fn of(pool: &Arc<Pool>, permit: Permit) -> Self {
        Self(Some(Taken { pool: Arc::clone(pool), permit, wait: None }))
    }

    /// The bytes that are counted.
    pub fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |taken| taken.permit.amount())
    }

    /// A share of no bytes, which can wait for another client that keeps this one; `None` if this one is not counted.
    pub(crate) fn another_holder(&self) -> Option<Self> {
        self.0.as_ref().map(|taken| Self::of(&taken.pool, taken.permit.empty()))
    }

    /// Gives back all but this many bytes.
    pub fn shrink(&mut self, bytes: u64) {
        if let Some(Taken { permit, .. }) = &mut self.0 {
            permit.shrink(bytes);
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
        Budget::new(PATIENCE, 1 << 10, &[(4 << 10, 8 << 10), (u64::MAX, 64 << 10)])
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_and_is_then_refused_while_smaller_ones_pass() {
        let budget = budget();
        let whole = budget.take(Flow::OWN, 1 << 30).await.unwrap();
        assert_eq!(
            (whole.bytes(), budget.take(Flow::OWN, 4 << 10).await.unwrap().bytes()),
            (64 << 10, 4 << 10)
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
