//! Bounds the memory of calls that last as long as their clients like: streams, their watches, and calls that wait for
//! a lock; also all other calls, once they are thousands. Only the memory that the process really uses limits them. An
//! address leaves a part of it free, so it cannot keep other addresses out.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvd_member::error::Unavailable;
use kvd_member::limits::CALL_BYTES;
use kvd_member::memory::{Memory, Use};
use kvd_net::Client;
use parking_lot::{Mutex, MutexGuard};
use tonic::Status;

use super::status;

/// An address retains at most so many times the memory that is free.
const OWN_FOR_FREE: usize = 3;

/// With its message, its entry and its answer, a call in progress may yet take so many times its own bytes.
const CALL_GROWTH: usize = 5;

/// Growth in bytes after which the free memory is measured again.
const MEASURE_BYTES: usize = 256 << 10;

/// The bytes that all lasting calls of a member retain.
pub(crate) struct Retained {
    /// Measures the free bytes, given those that are retained.
    measure: Box<dyn Fn(usize) -> usize + Send + Sync>,
    counts: Mutex<Counts>,
    /// Each call in progress holds a clone.
    calls: Arc<()>,
}

/// Counts a call as in progress, on its member and on its connection.
pub(crate) struct InProgress {
    _counts: (Arc<()>, Option<Arc<()>>),
}

#[derive(Default)]
struct Counts {
    /// The last measurement, and the growth since.
    free: usize,
    grown: usize,
    total: usize,
    by_address: HashMap<Option<IpAddr>, usize>,
}

/// The bytes of one call. They are free again when it is dropped.
pub(crate) struct Claim {
    retained: Arc<Retained>,
    address: Option<IpAddr>,
    /// Bytes of the call itself, without what its requests add.
    base: usize,
    /// Changes only while the counts are locked.
    bytes: AtomicUsize,
}

impl Retained {
    /// Allows the memory that this process does not use, apart from a reserve for responses. A member whose keys leave
    /// less than that is no use without any watch, so a few are always allowed.
    pub(crate) fn of_process(memory: Memory) -> Arc<Self> {
        Self::new(move |retained| {
            let taken = used_bytes().unwrap_or(0) + memory.bytes(Use::Answers);
            let free =
                usize::try_from(memory.limit_bytes().saturating_sub(taken)).unwrap_or(usize::MAX);
            free.max(memory.size(Use::Events).saturating_sub(retained))
        })
    }

    fn new(measure: impl Fn(usize) -> usize + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            measure: Box::new(measure),
            counts: Mutex::default(),
            calls: Arc::default(),
        })
    }

    /// Begins a call that does not last. It is refused if the calls in progress take more than `always_bytes` and may
    /// outgrow the free memory, unless it is the only one of its connection.
    pub(super) fn begin(
        &self,
        client: Option<&Client>,
        always_bytes: usize,
    ) -> Result<InProgress, Status> {
        let own = client.map(|client| Arc::clone(&*client.connection.calls));
        let has_others = own.as_ref().is_some_and(|own| Arc::strong_count(own) > 2);
        let each = usize::try_from(CALL_BYTES).unwrap_or(usize::MAX);
        let bytes = Arc::strong_count(&self.calls).saturating_mul(each);
        if has_others && bytes > always_bytes {
            let (mut counts, growth) = (self.counts(), CALL_GROWTH * each);
            if !self.grow(&mut counts, growth, CALL_GROWTH.saturating_mul(bytes)) {
                return Err(status::unavailable(Unavailable::TooManyRequests));
            }
        }
        Ok(InProgress { _counts: (Arc::clone(&self.calls), own) })
    }

    /// Counts growth, unless less than `spare` bytes would stay free. Only a new measurement refuses.
    fn grow(&self, counts: &mut Counts, growth: usize, spare: usize) -> bool {
        let fits = |counts: &Counts| spare.saturating_add(counts.grown + growth) <= counts.free;
        if counts.grown >= MEASURE_BYTES || !fits(counts) {
            (counts.free, counts.grown) = ((self.measure)(counts.total), 0);
            if !fits(counts) {
                return false;
            }
        }
        counts.grown += growth;
        true
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock()
    }

    /// Counts a new call.
    pub(super) fn claim(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        base: usize,
    ) -> Result<Arc<Claim>, Status> {
        let claim = Claim { retained: Arc::clone(self), address, base, bytes: AtomicUsize::new(0) };
        claim.keep(0)?;
        Ok(Arc::new(claim))
    }
}

impl Claim {
    /// A further claim of the same address.
    pub(super) fn another(&self, bytes: usize) -> Result<Arc<Self>, Status> {
        self.retained.claim(self.address, bytes)
    }

    /// Sets how many bytes the call keeps for its requests. Fewer than before are never refused.
    pub(crate) fn keep(&self, bytes: usize) -> Result<(), Status> {
        match self.resize(self.base.saturating_add(bytes)) {
            true => Ok(()),
            false => Err(status::status(Unavailable::TooManyRequests.into())),
        }
    }

    fn resize(&self, bytes: usize) -> bool {
        let mut counts = self.retained.counts();
        let before = self.bytes.load(Ordering::Relaxed);
        let own = counts.by_address.get(&self.address).copied().unwrap_or(0);
        let (own, growth) = (own - before + bytes, bytes.saturating_sub(before));
        if growth > 0 && !self.retained.grow(&mut counts, growth, own / OWN_FOR_FREE) {
            return false;
        }
        self.bytes.store(bytes, Ordering::Relaxed);
        counts.total = counts.total - before + bytes;
        match own {
            0 => counts.by_address.remove(&self.address),
            _ => counts.by_address.insert(self.address, own),
        };
        true
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The resident memory of the process, without pages of files, which the system can drop.
fn used_bytes() -> Option<u64> {
    let pages = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = pages.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_memory_a_connection_keeps_one_call() {
        let (retained, client) = (Retained::new(|_| 0), Client::default());
        let first = retained.begin(Some(&client), 0).unwrap();
        assert!(retained.begin(Some(&client), 0).is_err());
        assert!(retained.begin(Some(&client), 1 << 20).is_ok());
        drop(first);
        assert!(retained.begin(Some(&client), 0).is_ok());
    }

    #[test]
    fn an_address_leaves_a_third_of_what_it_takes() {
        let free = Arc::new(AtomicUsize::new(1000));
        let measured = Arc::clone(&free);
        let retained = Retained::new(move |_| measured.load(Ordering::Relaxed));
        let claim = |last: u8, base| retained.claim(Some(IpAddr::from([10, 0, 0, last])), base);
        assert!(claim(1, 751).is_err());
        let first = claim(1, 750).unwrap();
        free.store(250, Ordering::Relaxed);
        assert!(claim(1, 1).is_err() && claim(2, 189).is_err());
        let second = claim(2, 180).unwrap();
        free.store(0, Ordering::Relaxed);
        assert!(first.keep(0).is_ok(), "a call that does not grow is never refused");
        drop((first, second));
        assert!(retained.counts.lock().by_address.is_empty());
    }
}
