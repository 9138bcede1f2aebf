//! How the parts of one store share the device with the log: pauses, and room.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvd_core::checkpoint::StoreError;
use kvd_core::codec::Format;

use super::failed;
use crate::fs::Disk;
use crate::space::{GRAIN_BYTES, Plan};

/// Functions that a store needs from its user.
#[derive(Clone)]
pub struct StoreOptions {
    /// Receives the duration of each flush.
    pub flushed: Arc<dyn Fn(Duration) + Send + Sync>,
    /// Sleeps for this time, so that other work can use the device and the processors.
    pub rest: Arc<dyn Fn(Duration) + Send + Sync>,
    /// Whether this many bytes can be written. A commit that does not fit is refused before sled sees it, because an
    /// error of sled is final.
    pub room: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    /// The sizes of files.
    pub plan: Arc<dyn Fn() -> Plan + Send + Sync>,
    /// Raises the data directory to a format if it may have that. Returns the format that it has then.
    pub raise: Arc<dyn Fn(Format) -> Result<Format, StoreError> + Send + Sync>,
    /// Bytes of sled's cache; at least 256. It may be small, because the reading side caches blocks.
    pub cache_bytes: u64,
}

impl StoreOptions {
    /// Options for a new store that has this disk to itself.
    pub fn alone(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let plan = Plan::new(GRAIN_BYTES, disk.free_bytes()?);
        Ok(Self {
            flushed: Arc::new(|_took| {}),
            rest: Arc::new(|_length| {}),
            room: Arc::new(move |bytes| disk.free_bytes().is_ok_and(|free| free >= bytes)),
            plan: Arc::new(move || plan),
            raise: Arc::new(|_format| Ok(Format::NEWEST)),
            cache_bytes: 16 << 20,
        })
    }

    /// The most bytes of blocks in one file. It is built in memory, so it follows the memory limit as the cache does.
    pub(crate) fn file_bytes(&self) -> u64 {
        (self.plan)().value_file_bytes().min(2 * self.cache_bytes)
    }

    /// Options that never pause and never run out of space.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn for_tests(plan: Plan) -> Self {
        let alone = Self::alone(Arc::new(crate::fs::SimDisk::new()));
        Self {
            plan: Arc::new(move || plan),
            ..alone.expect("a new simulated device does not fail")
        }
    }
}

/// See the module.
pub(super) struct Pace {
    pub(super) options: StoreOptions,
    /// While a store is filled or copied, its writer sets the pace.
    is_live: AtomicBool,
    /// Sequence of the last commit that has begun.
    committing: AtomicU64,
    /// Sequence of the last commit that is to make no pauses.
    hurried: AtomicU64,
}

impl Pace {
    pub(super) fn new(options: StoreOptions) -> Arc<Self> {
        let (is_live, committing) = Default::default();
        Arc::new(Self { options, is_live, committing, hurried: AtomicU64::new(u64::MAX) })
    }

    pub(super) fn plan(&self) -> Plan {
        (self.options.plan)()
    }

    pub(super) fn begin_commit(&self, sequence: u64) {
        self.is_live.store(true, Ordering::Relaxed);
        self.committing.store(sequence, Ordering::Relaxed);
    }

    pub(super) fn hurry(&self, sequence: u64) {
        self.hurried.store(sequence, Ordering::Relaxed);
    }

    /// Pauses, so that other work can use device and processors.
    pub(super) fn rest(&self, length: Duration) {
        let is_hurried =
            self.hurried.load(Ordering::Relaxed) == self.committing.load(Ordering::Relaxed);
        if self.is_live.load(Ordering::Relaxed) && !is_hurried {
            (self.options.rest)(length);
        }
    }

    /// Flushes a database to the device, then pauses for as long, so that the log can use the device.
    pub(super) fn flush(&self, tree: &sled::Db) -> Result<(), StoreError> {
        let begin = Instant::now();
        tree.flush().map_err(failed)?;
        let took = begin.elapsed();
        (self.options.flushed)(took);
        self.rest(took);
        Ok(())
    }
}
