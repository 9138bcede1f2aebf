//! The one memory limit, and the part of it that each cache, budget and queue may take. Does no I/O.
//!
//! The parts add up to less than half of the limit. The rest is for the process itself, the key index, connections and
//! watches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// From this limit on, the parts stay as they are: larger queues would only make requests wait longer.
const AMPLE_BYTES: u64 = 4 << 30;

/// The same for small caches and unsaved changes, which also fill up without any overload.
const AMPLE_CACHE_BYTES: u64 = 1 << 30;

/// A part is so many 256ths of the limit.
const WHOLE: u64 = 256;

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Requests that wait for one of the next two, with the bytes that their connections have buffered.
    Waiting,
    /// Large messages as they arrive.
    Received,
    /// Requests from their decompression or decoding until they are answered.
    Decoded,
    /// Responses until they are sent.
    Answers,
    /// Answers that the applier has built for a client of any member.
    Committed,
    /// Events of more than a stream's minimum, until all their watchers have them.
    Events,
    /// Responses that wait in watch streams.
    Outboxes,
    /// Applied events on their way to the watchers.
    Feed,
    /// Changes that no durable checkpoint has.
    Unsaved,
    /// Decoded blocks of history.
    BlockCache,
    /// Pages of sled.
    StoreCache,
    /// The newest entries of the log.
    LogTail,
}

impl Use {
    /// Its part, and the limit from which it grows no more.
    fn part(self) -> (u64, u64) {
        match self {
            // The only one that refuses at once, so it is the largest.
            Self::Waiting => (32, AMPLE_BYTES / 2),
            Self::Decoded => (14, AMPLE_BYTES),
            Self::Received | Self::Events => (8, AMPLE_BYTES),
            Self::Answers => (22, AMPLE_BYTES),
            Self::Committed | Self::Outboxes => (4, AMPLE_BYTES),
            Self::Unsaved => (16, AMPLE_CACHE_BYTES),
            Self::BlockCache => (8, u64::MAX),
            Self::Feed | Self::StoreCache => (4, AMPLE_CACHE_BYTES),
            Self::LogTail => (2, AMPLE_CACHE_BYTES),
        }
    }
}

/// The memory limit of a member; clones share it. A container's limit can change while the member runs.
#[derive(Clone, Debug)]
pub struct Memory(Arc<AtomicU64>);

impl Memory {
    /// A limit of so many bytes.
    #[must_use]
    pub fn new(limit_bytes: u64) -> Self {
        Self(Arc::new(AtomicU64::new(limit_bytes)))
    }

    /// A limit at which every part but the cache of blocks has its full size.
    #[must_use]
    pub fn ample() -> Self {
        Self::new(AMPLE_BYTES)
    }

    /// Changes the limit, and returns the one before.
    pub fn set(&self, limit_bytes: u64) -> u64 {
        self.0.swap(limit_bytes, Ordering::Relaxed)
    }

    /// The limit.
    #[must_use]
    pub fn limit_bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// The bytes for one use.
    #[must_use]
    pub fn bytes(&self, of: Use) -> u64 {
        let (part, ample_bytes) = of.part();
        self.limit_bytes().min(ample_bytes) / WHOLE * part
    }

    /// The same as a length.
    #[must_use]
    pub fn size(&self, of: Use) -> usize {
        usize::try_from(self.bytes(of)).unwrap_or(usize::MAX)
    }

    /// The most bytes for one response that cannot be sent in pieces. It runs alone if it is larger than its budget.
    #[must_use]
    pub fn whole_answer_bytes(&self) -> u64 {
        self.limit_bytes() / 4
    }
}

#[cfg(test)]
mod tests {
    use super::Use::*;
    use super::*;

    #[test]
    fn the_parts_leave_half_of_any_limit() {
        let queues = [Waiting, Received, Decoded, Answers, Committed, Events, Outboxes, Feed];
        let all = queues.into_iter().chain([Unsaved, BlockCache, StoreCache, LogTail]);
        for limit in [64 << 20, 1 << 30, 64 << 30] {
            assert!(all.clone().map(|it| Memory::new(limit).bytes(it)).sum::<u64>() < limit / 2);
        }
    }
}
