//! Counts what a request costs while it runs, and stops it at a limit, before the work is done or the memory is taken.
//!
//! The work of an entry counts only live keys and the bytes of records, because these are equal on all members. A
//! transaction carries its limit in the entry, unless it has only a few single keys. An entry without a limit, such as
//! a delete or the end of a lease, may take any time, but takes little memory.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::{TXN_KEYS_MAX, TXN_WORK_MAX};
use crate::outcome::{Fatal, ReadError};

/// What a request has used, or what it may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Keys that were looked at, including deleted ones. It differs between members, because each compacts at its own
    /// pace, so it must not decide about the state.
    pub keys: u64,
    /// [`KEY_WORK`](crate::limits::KEY_WORK) for each live key that was visited, and the bytes of records that were
    /// compared, sorted or copied. It is the same on all members, and results of entries depend on how it is counted.
    pub work: u64,
    /// Bytes of memory that the answer takes until it is sent.
    pub answer: u64,
    /// The most bytes that were held at once for sorting.
    pub sorting: u64,
}

impl Cost {
    /// No limit.
    pub const ANY: Self =
        Self { keys: u64::MAX, work: u64::MAX, answer: u64::MAX, sorting: u64::MAX };

    /// The limit of a transaction, which could otherwise read the whole store once for each of its parts.
    pub const TXN: Self = Self { keys: TXN_KEYS_MAX, work: TXN_WORK_MAX, ..Self::ANY };

    /// The same limit with at most this much memory, each for the answer and for sorting.
    #[must_use]
    pub fn with_memory(self, bytes: u64) -> Self {
        self.at_most(Self { answer: bytes, sorting: bytes, ..Self::ANY })
    }

    /// The stricter of two limits, in each part.
    #[must_use]
    pub fn at_most(self, other: Self) -> Self {
        Self {
            keys: self.keys.min(other.keys),
            work: self.work.min(other.work),
            answer: self.answer.min(other.answer),
            sorting: self.sorting.min(other.sorting),
        }
    }

    /// Whether no part is above the limit.
    pub fn is_within(self, limit: Self) -> bool {
        self.at_most(limit) == self
    }
}

/// Counts for one request. Beyond its limit, a read ends with [`ReadError::Miss`], and [`Meter::used`] says why.
///
/// One thread at a time counts, but a request moves between threads.
#[derive(Debug)]
pub struct Meter {
    limit: Cost,
    keys: AtomicU64,
    work: AtomicU64,
    answer: AtomicU64,
    sorting: AtomicU64,
}

impl Meter {
    /// Starts at zero.
    pub fn new(limit: Cost) -> Self {
        let zero = || AtomicU64::new(0);
        Self { limit, keys: zero(), work: zero(), answer: zero(), sorting: zero() }
    }

    /// The cost so far, including the step that went beyond the limit.
    pub fn used(&self) -> Cost {
        let [keys, work, answer, sorting] = [&self.keys, &self.work, &self.answer, &self.sorting]
            .map(|count| count.load(Ordering::Relaxed));
        Cost { keys, work, answer, sorting }
    }

    pub(crate) fn look(&self, keys: u64) -> Result<(), ReadError> {
        count(&self.keys, self.limit.keys, |used| used.saturating_add(keys))
    }

    /// Stops a read at once if it is known to look at too many keys.
    pub(crate) fn expect(&self, keys: u64) -> Result<(), ReadError> {
        if keys > self.limit.keys { self.look(keys) } else { Ok(()) }
    }

    pub(crate) fn work(&self, work: u64) -> Result<(), ReadError> {
        count(&self.work, self.limit.work, |used| used.saturating_add(work))
    }

    pub(crate) fn hold(&self, bytes: u64) -> Result<(), ReadError> {
        count(&self.answer, self.limit.answer, |used| used.saturating_add(bytes))
    }

    pub(crate) fn sort(&self, bytes: u64) -> Result<(), ReadError> {
        count(&self.sorting, self.limit.sorting, |used| used.max(bytes))
    }
}

fn count(used: &AtomicU64, limit: u64, next: impl FnOnce(u64) -> u64) -> Result<(), ReadError> {
    let next = next(used.load(Ordering::Relaxed));
    used.store(next, Ordering::Relaxed);
    if next <= limit { Ok(()) } else { Err(ReadError::Miss) }
}

#[cfg(feature = "testing")]
thread_local! {
    /// Testing only: the keys of the index and of leases that this thread has visited, and the records that it has read.
    pub static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Lets tests count the work itself, apart from what meters say about it.
pub(crate) fn visited(_count: usize) {
    #[cfg(feature = "testing")]
    VISITS.set(VISITS.get() + _count as u64);
}

/// The result of a read with the device; `None` if a meter stopped it.
pub(crate) fn unless_stopped<T>(read: Result<T, ReadError>) -> Result<Option<T>, Fatal> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(ReadError::Miss) => Ok(None),
        Err(error) => Err(error.into_fatal()),
    }
}
