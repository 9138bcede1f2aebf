//! A semaphore whose waiters take turns in the order of a fair [`Queue`].
//!
//! The requests of a flow also go on in their order, although the runtime may poll them in another one.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

use super::{Demand, Flow, Queue, Ticket};

/// An amount that requests share; clones share it too.
#[derive(Clone, Debug)]
pub(crate) struct Semaphore(Arc<Mutex<State>>);

/// The size of a semaphore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) whole: u64,
    /// A larger request counts as this amount. If even that does not fit, it waits for a larger capacity.
    pub(crate) each_max: u64,
    /// A request of this size counts as the whole.
    pub(crate) alone_from: u64,
    /// By how much the whole may be exceeded for a request whose flow has no other one waiting. The order stays fair: the
    /// requests before it are served too. Otherwise it would wait until a permit comes back, and permits come back in
    /// batches.
    pub(crate) overdraft: u64,
}

impl Capacity {
    /// A request for more than the whole runs alone.
    pub(crate) fn of(whole: u64) -> Self {
        Self { whole, each_max: whole, alone_from: whole, overdraft: 0 }
    }

    fn amount(self, asked: u64) -> u64 {
        if asked >= self.alone_from { self.whole } else { asked.min(self.each_max) }
    }
}

#[derive(Debug)]
struct State {
    capacity: Capacity,
    used: u64,
    /// The amounts that are not granted yet.
    waiting: Queue<u64>,
    /// The requests that have not gone on yet, whether granted or not.
    waiters: BTreeMap<Ticket, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    waker: Waker,
    granted: Option<u64>,
}

/// A part of a semaphore, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    of: Semaphore,
    amount: u64,
    /// Its place in the queue, until the request goes on.
    ticket: Option<Ticket>,
}

impl Semaphore {
    pub(crate) fn new(capacity: Capacity) -> Self {
        Self(Arc::new(Mutex::new(State {
            capacity,
            used: 0,
            waiting: Queue::default(),
            waiters: BTreeMap::new(),
        })))
    }

    /// A permit, if it is free now and no request waits for one. With a flow, all its earlier requests must have gone on.
    pub(crate) fn try_acquire(&self, flow: Option<Flow>, amount: u64) -> Option<Permit> {
        let mut state = self.lock();
        let amount = state.capacity.amount(amount);
        let overtakes = flow.is_some_and(|flow| state.first_of(flow).is_some());
        (!overtakes && state.waiting.is_empty() && state.fits(amount, 0)).then(|| {
            state.used += amount;
            Permit { of: self.clone(), amount, ticket: None }
        })
    }

    /// Waits for a permit. If the future is dropped, the request leaves the queue.
    pub(crate) async fn acquire(&self, demand: Demand) -> Permit {
        let ticket = self.lock().enqueue(demand);
        let mut permit = Permit { of: self.clone(), amount: 0, ticket: Some(ticket) };
        permit.amount = poll_fn(|context| self.lock().go_on(ticket, context.waker())).await;
        permit.ticket = None;
        permit
    }

    /// The amount that a request gets without waiting.
    pub(crate) fn free(&self) -> u64 {
        let state = self.lock();
        if state.waiting.is_empty() { state.capacity.whole.saturating_sub(state.used) } else { 0 }
    }

    /// The amount of all permits.
    pub(crate) fn used(&self) -> u64 {
        self.lock().used
    }

    /// Changes the capacity. Permits beyond a smaller one stay valid.
    pub(crate) fn resize(&self, capacity: Capacity) {
        let mut state = self.lock();
        state.capacity = capacity;
        state.grant();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic aborts the process, so the content is always whole.
        self.0.lock()
    }
}

impl State {
    fn fits(&self, amount: u64, overdraft: u64) -> bool {
        self.used.saturating_add(amount) <= self.capacity.whole.saturating_add(overdraft)
    }

    fn enqueue(&mut self, demand: Demand) -> Ticket {
        let ticket = self.waiting.push(demand.flow, demand.cost, demand.cost);
        let mut earlier = self.waiters.range(Ticket::all_of(demand.flow));
        let has_backlog = earlier.next_back().is_some_and(|(_, last)| last.granted.is_none());
        self.waiters.insert(ticket, Waiter { waker: Waker::noop().clone(), granted: None });
        let overdraft = self.capacity.overdraft;
        while !has_backlog && self.grant_next(overdraft).is_some_and(|it| it != ticket) {}
        self.grant();
        ticket
    }

    fn grant(&mut self) {
        while self.grant_next(0).is_some() {}
    }

    fn grant_next(&mut self, overdraft: u64) -> Option<Ticket> {
        let amount = self.capacity.amount(*self.waiting.peek()?);
        let (ticket, _) = self.fits(amount, overdraft).then(|| self.waiting.pop())??;
        self.used += amount;
        let waiter = self.waiters.get_mut(&ticket)?;
        waiter.granted = Some(amount);
        waiter.waker.wake_by_ref();
        Some(ticket)
    }

    /// Ready with its amount once the request is granted, and the earlier ones of its flow have gone on.
    fn go_on(&mut self, ticket: Ticket, waker: &Waker) -> Poll<u64> {
        if self
            .first_of(ticket.flow)
            .is_some_and(|(first, it)| *first == ticket && it.granted.is_some())
        {
            return Poll::Ready(self.forget(ticket));
        }
        self.waiters.entry(ticket).and_modify(|waiter| waiter.waker.clone_from(waker));
        Poll::Pending
    }

    /// Returns the amount that the request was granted.
    fn forget(&mut self, ticket: Ticket) -> u64 {
        let granted = self.waiters.remove(&ticket).and_then(|waiter| waiter.granted);
        if let Some((_, Waiter { waker, granted: Some(_) })) = self.first_of(ticket.flow) {
            waker.wake_by_ref();
        }
        granted.unwrap_or(0)
    }

    fn first_of(&self, flow: Flow) -> Option<(&Ticket, &Waiter)> {
        self.waiters.range(Ticket::all_of(flow)).next()
    }
}

impl Permit {
    /// A permit of the same semaphore for nothing.
    pub(crate) fn empty(&self) -> Self {
        Self { of: self.of.clone(), amount: 0, ticket: None }
    }

    /// Gives back all but this amount.
    pub(crate) fn shrink(&mut self, amount: u64) {
        if amount < self.amount {
            let mut state = self.of.lock();
            state.used -= std::mem::replace(&mut self.amount, amount) - amount;
            state.grant();
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.of.lock();
        if let Some(ticket) = self.ticket {
            state.waiting.remove(ticket);
            self.amount = state.forget(ticket);
        }
        state.used -= self.amount;
        state.grant();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn of(connection: u64) -> Demand {
        Demand { flow: Flow([0, connection, 0]), cost: 1 }
    }

    #[test]
    fn a_request_that_leaves_keeps_neither_its_place_nor_its_permit() {
        let semaphore = Semaphore::new(Capacity::of(10));
        let first = semaphore.try_acquire(None, 5).unwrap();
        let [mut large, mut small, mut last] =
            [99, 5, 5].map(|cost| Box::pin(semaphore.acquire(Demand { cost, ..of(1) })));
        for waiting in [&mut large, &mut small, &mut last] {
            assert!(waiting.now_or_never().is_none());
        }
        assert!(semaphore.try_acquire(None, 1).is_none(), "it would overtake");
        drop(large);
        assert_eq!(semaphore.used(), 10, "the small one is granted, and does not know it yet");
        drop(small);
        let last = last.now_or_never().unwrap();
        drop((first, last));
        assert_eq!(semaphore.free(), 10);
    }

    #[test]
    fn another_connection_does_not_wait_for_a_backlog() {
        let semaphore = Semaphore::new(Capacity::of(1));
        let mut held = semaphore.try_acquire(None, 1);
        let mut backlog: Vec<_> = (0..9).map(|_| Box::pin(semaphore.acquire(of(1)))).collect();
        assert!(backlog.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        let mut other = Box::pin(semaphore.acquire(of(2)));
        assert!((&mut other).now_or_never().is_none());
        drop(held.take());
        drop((&mut backlog[0]).now_or_never().unwrap());
        assert!(other.now_or_never().is_some());
    }

    #[test]
    fn the_requests_of_a_flow_go_on_in_their_order() {
        let semaphore = Semaphore::new(Capacity::of(9));
        let all = semaphore.try_acquire(None, 9);
        let [mut first, mut second] = [(); 2].map(|()| Box::pin(semaphore.acquire(of(1))));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        drop(all);
        assert!((&mut second).now_or_never().is_none());
        assert!(semaphore.try_acquire(Some(of(1).flow), 1).is_none());
        assert!(semaphore.try_acquire(Some(of(2).flow), 1).is_some());
        assert!(first.now_or_never().is_some() && second.now_or_never().is_some());
    }
}
