//! Collects what one call does, without passing anything down to the code that does it.
//!
//! While a [`Tally`] polls the future of its call, the functions of this module write to it through a variable of the
//! thread. At other times they have no effect. They read no clock: the tally does, when the call is woken, and counts the
//! time for the step in which the call was suspended.

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::time::Instant;

use super::micros;
use crate::ledger::{Charge, Key, Prefix, Step, Steps};

thread_local! {
    // Changed in place: copying it right after a change of one field stalls the CPU.
    static MARKS: RefCell<Marks> = const { RefCell::new(Marks::NONE) };
    static KEY: RefCell<Key> = const { RefCell::new(Key::EMPTY) };
}

#[derive(Clone, Copy, Debug)]
struct Marks {
    step: Step,
    keys: u64,
    bytes_in: u64,
    writes: u64,
    /// Whether the call has set `KEY`.
    names_key: bool,
}

impl Marks {
    const NONE: Self =
        Self { step: Step::Processing, keys: 0, bytes_in: 0, writes: 0, names_key: false };
}

#[inline]
fn mark<T>(change: impl FnOnce(&mut Marks) -> T) -> T {
    MARKS.with_borrow_mut(change)
}

/// The running call is in this step until the result is dropped.
#[inline]
pub fn during(step: Step) -> During {
    During { before: mark(|marks| std::mem::replace(&mut marks.step, step)) }
}

/// Ends a step when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct During {
    before: Step,
}

impl Drop for During {
    #[inline]
    fn drop(&mut self) {
        mark(|marks| marks.step = self.before);
    }
}

/// The running call has visited so many keys.
#[inline]
pub fn visited(keys: u64) {
    mark(|marks| marks.keys = marks.keys.saturating_add(keys));
}

/// The running call has visited its keys only in the index, which takes a fraction of the time of reading them.
pub fn only_in_index() {
    const KEYS_FOR_ONE: u64 = 32;
    mark(|marks| marks.keys /= KEYS_FOR_ONE);
}

/// So many bytes of the running call's request have arrived.
#[inline]
pub fn received(bytes: u64) {
    mark(|marks| marks.bytes_in = marks.bytes_in.saturating_add(bytes));
}

/// The running call has made a write.
#[inline]
pub fn wrote() {
    mark(|marks| marks.writes += 1);
}

/// The running call is about this key.
#[inline]
pub fn about(key: &[u8]) {
    KEY.with_borrow_mut(|kept| kept.set(key));
    mark(|marks| marks.names_key = true);
}

/// What a call has done so far.
#[derive(Debug)]
pub struct Tally {
    marks: Marks,
    key: Key,
    /// `None` until the call has named a key.
    prefix: Option<Prefix>,
    steps: Steps,
    /// The time up to this moment is in `steps`.
    since: Instant,
    is_suspended: bool,
}

impl Tally {
    /// The tally of a call that began at this time.
    #[must_use]
    pub fn new(begun: Instant) -> Self {
        let (marks, steps) = (Marks::NONE, Steps::default());
        Self { marks, key: Key::EMPTY, prefix: None, steps, since: begun, is_suspended: false }
    }

    /// Polls a future of the call.
    pub fn poll<F: Future>(
        &mut self,
        future: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<F::Output> {
        if self.is_suspended {
            self.lap(Instant::now());
        }
        mark(|outer| std::mem::swap(outer, &mut self.marks));
        let polled = future.poll(context);
        mark(|own| std::mem::swap(own, &mut self.marks));
        if std::mem::take(&mut self.marks.names_key) {
            KEY.with_borrow(|key| self.key.set(key.as_bytes()));
            self.prefix = Some(Prefix::of(self.key.as_bytes()));
        }
        self.is_suspended = polled.is_pending();
        polled
    }

    /// Notes that the response is ready, and only has to be sent.
    pub fn responded(&mut self) {
        self.lap(Instant::now());
        self.marks.step = Step::Sending;
    }

    /// Counts the time up to now for the present step.
    pub fn lap(&mut self, now: Instant) {
        self.steps.add(self.marks.step, micros(now.saturating_duration_since(self.since)));
        self.since = now;
    }

    /// The key that the call is about.
    #[must_use]
    pub fn key(&self) -> Option<&Key> {
        self.prefix.is_some().then_some(&self.key)
    }

    /// The prefix of the key that the call is about.
    #[must_use]
    pub fn prefix(&self) -> Option<&Prefix> {
        self.prefix.as_ref()
    }

    /// Takes out all that was counted since the last time.
    pub fn take(&mut self) -> (Charge, Steps) {
        let steps = std::mem::take(&mut self.steps);
        let keys = std::mem::take(&mut self.marks.keys);
        let bytes_in = std::mem::take(&mut self.marks.bytes_in);
        let writes = std::mem::take(&mut self.marks.writes);
        (
            Charge { keys, bytes_in, writes, waiting_us: steps.waiting_us(), ..Charge::default() },
            steps,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_on_one_thread_keep_their_own_steps() {
        let call = async |key: &[u8], step, ms| {
            let mut tally = Tally::new(Instant::now());
            let mut work = pin!(async {
                about(key);
                visited(ms);
                let committing = during(Step::Commit);
                let waiting = during(step);
                sleep(Duration::from_millis(ms)).await;
                drop(waiting);
                sleep(Duration::from_millis(2)).await;
                drop(committing);
                sleep(Duration::from_millis(1)).await;
                visited(1);
            });
            poll_fn(|context| tally.poll(work.as_mut(), context)).await;
            assert_eq!(tally.prefix(), Some(&Prefix::of(key)));
            let (charge, steps) = tally.take();
            (charge.keys, charge.waiting_us, steps.named().collect::<Vec<_>>())
        };
        let (one, other) = tokio::join!(call(b"a/1", Step::Turn, 30), call(b"b/1", Step::Login, 7));
        let steps = |first| vec![first, ("commit and apply", 2000), ("processing", 1000)];
        assert_eq!(one, (31, 30_000, steps(("waiting for its turn", 30_000))));
        assert_eq!(other, (8, 0, steps(("login", 7000))));
    }
}
