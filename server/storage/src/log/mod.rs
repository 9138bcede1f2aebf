//! Raft's write-ahead log: opaque entries, the vote and the committed position in one ordered stream.
//!
//! ```text
//! append, save_vote, truncate_after, purge -> contents (readable at once) + queue
//!                                                                          |  one thread or task
//! on_durable, durable() <- written and synced <- one frame a group commit <- Flusher::step
//! ```
//!
//! Guarantees: whatever a callback has confirmed survives every power cut. Callbacks run in the order of the calls. An
//! entry is readable as soon as `append` returns. Damage is detected and refused, never ignored. A failed write or sync
//! stops the log for good. Only opening, and reading entries that are no longer in memory, block on the device.
//!
//! Entries and votes are not interpreted. The queue is not bounded, because a log that refused an entry could only
//! stop. So callers must limit the bytes in flight before they append.

mod contents;
mod error;
mod flusher;
mod frame;
mod read;
mod record;
mod recovery;
mod remains;
mod segment;
mod stored_vote;
mod thread;
mod work;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvd_core::ids::{Index, LogId};
use kvd_core::mutants::{Mutant, active};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::fs::Disk;

use contents::Contents;
pub use error::LogError;
pub use flusher::{Activity, Flusher, Step};
pub use remains::Remains;
use segment::{Folder, Segment};
pub use stored_vote::{StoredVote, StoredVoteError};
pub use thread::{IDLE, spawn};
use work::Work;

/// Limit on the length of a vote, so that a segment's head fits into one sector.
pub const VOTE_BYTES_MAX: usize = 256;

/// Limit on the length of an entry's payload, equal to that of frames between members, so that an entry accepted by one
/// member is accepted by all.
pub const ENTRY_BYTES_MAX: usize = 512 * 1024 * 1024;

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its id; indexes count from 1.
    pub log_id: LogId,
    /// The entry's content, opaque to the log.
    pub payload: Bytes,
}

/// An entry with the id of the one before it. All logs that have an entry agree on that, and on its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// `None` for the first entry of a cluster.
    pub previous: Option<LogId>,
    /// The entry.
    pub entry: LogEntry,
}

/// A vote, opaque to the log; [`VOTE_BYTES_MAX`] at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vote(pub Bytes);

/// The log's positions, including data that is not durable yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last purged entry; all entries up to it are gone.
    pub purged: Option<LogId>,
    /// The newest entry; the purged one if there is none.
    pub last: Option<LogId>,
    /// The committed position as saved, but never beyond `last`, so that a state is never ahead of the log.
    pub committed: Option<LogId>,
    /// The saved vote.
    pub vote: Option<Vote>,
}

/// How long the steps of writing one frame took.
#[derive(Clone, Copy, Debug)]
pub struct FrameTimes {
    /// How long the oldest work in it had waited.
    pub queued: Duration,
    /// Encoding the frame.
    pub write: Duration,
    /// Writing it until it was durable on the device.
    pub sync: Duration,
    /// The frame's length in bytes.
    pub bytes: u64,
    /// The last entry of the log when the frame was written.
    pub last: Option<LogId>,
}

/// Called after each frame.
type OnFrame = dyn Fn(&FrameTimes) + Send + Sync;

/// Called before an entry is written.
type BeforeEntry = dyn Fn(&LogEntry) -> io::Result<()> + Send + Sync;

/// Called when the disk is full. Returns whether there is room now.
type MakeRoom = dyn Fn(u64) -> bool + Send + Sync;

/// Returns the length of the next segment of a log with so many bytes.
type SegmentBytes = dyn Fn(u64) -> u64 + Send + Sync;

/// Called once, when the work is durable or will never be.
pub type OnDurable = Box<dyn FnOnce(Result<(), io::Error>) + Send>;

/// Sizes, and the source of nonces.
pub struct Options {
    /// Length of a segment file, until [`RaftLog::size_segments`] says otherwise.
    pub segment_bytes: u64,
    /// Number of prepared spare segments; 2 in production. They let the log continue for a while on a full disk.
    pub spares: usize,
    /// Limit on the total length of the newest entries kept in memory.
    pub tail_bytes: usize,
    /// Limit on a frame's payload, unless a single entry is larger; 4 MiB in production. It bounds the memory for
    /// writing.
    pub frame_bytes_max: usize,
    /// Source of random numbers; one is used per segment.
    pub nonce: Box<dyn FnMut() -> u64 + Send>,
}

impl Options {
    /// Limit on spares: one more than are prepared. While a segment is written, an older one becomes free; creating
    /// another file meanwhile would double the bytes written.
    fn spares_max(&self) -> usize {
        self.spares + 1
    }
}

/// A handle of the log; clones refer to the same log.
#[derive(Clone)]
pub struct RaftLog {
    shared: Arc<Shared>,
}

impl RaftLog {
    /// Opens the log in a folder of the disk, or begins one. Returns when everything that it reports is durable.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        mut options: Options,
    ) -> Result<(Self, Flusher), LogError> {
        // Room for at least a head and a frame, in whole sectors.
        let sector = frame::SECTOR_BYTES;
        options.segment_bytes = options.segment_bytes.max(2 * sector).next_multiple_of(sector);
        let flusher = recovery::open(Folder { disk, path: dir.to_owned() }, options)?;
        Ok((Self { shared: flusher.shared() }, flusher))
    }

    /// The log's positions, including data that is not durable yet.
    #[must_use]
    pub fn state(&self) -> LogState {
        self.shared.memory().contents.state()
    }

    /// Appends entries; they are readable at once. They must follow the last entry; an empty log accepts any first
    /// index. If the entries do not fit, `on_durable` reports it and nothing changes.
    pub fn append(&self, entries: Vec<LogEntry>, on_durable: OnDurable) {
        self.submit(on_durable, |memory| {
            check_entries(&memory.contents, &entries)?;
            for entry in entries {
                let serial = memory.contents.append(entry.clone());
                memory.push(Work::Entry { entry, serial });
            }
            memory.contents.trim_tail();
            Ok(())
        });
    }

    /// Replaces the vote.
    pub fn save_vote(&self, vote: Vote, on_durable: OnDurable) {
        self.submit(on_durable, |memory| {
            if vote.0.len() > VOTE_BYTES_MAX {
                return Err(invalid("vote of more than 256 bytes"));
            }
            memory.contents.vote = Some(vote.clone());
            memory.push(Work::Vote(vote));
            Ok(())
        });
    }

    /// Records the committed position. It is written with the next frame, or soon if the flusher is idle, so that a
    /// member that starts alone knows how much is committed.
    pub fn save_committed(&self, committed: Option<LogId>) {
        let mut memory = self.shared.memory();
        if memory.contents.committed != committed {
            memory.contents.committed = committed;
            memory.committed_unsaved = true;
        }
    }

    /// Drops all entries after this one; `None` drops all entries.
    pub fn truncate_after(&self, last: Option<LogId>, on_durable: OnDurable) {
        self.submit(on_durable, |memory| {
            let before = memory.contents.last();
            memory.contents.truncate_after(last);
            let after = memory.contents.last();
            if before != after && !active(Mutant::TruncationForgotten) {
                memory.lower_durable(after);
                memory.queued_truncates += 1;
                memory.push(Work::Truncate(after));
            }
            Ok(())
        });
    }

    /// Drops all entries up to this one. If it is beyond the last entry, the log is empty and continues from there.
    /// Segments are recycled only once this is durable; otherwise they could be missing after a power cut.
    pub fn purge(&self, upto: LogId) {
        self.submit(Box::new(|_| {}), |memory| {
            memory.contents.purge(upto);
            memory.push(Work::Purge(upto));
            Ok(())
        });
    }

    /// Why no more work is accepted, if so: the device failed, or the log was closed.
    pub fn refusal(&self) -> Option<io::Error> {
        self.shared.memory().refusal()
    }

    /// The newest entry known to be durable; the purged one if there is none.
    #[must_use]
    pub fn durable(&self) -> Option<LogId> {
        self.shared.memory().durable
    }

    /// Calls `hook` on the flusher's thread whenever [`Self::durable`] has changed. Replaces an earlier hook.
    pub fn on_durable_advance(&self, hook: Box<dyn Fn(LogId) + Send + Sync>) {
        self.shared.hooks().durable = Some(Arc::from(hook));
    }

    /// Calls `hook` on the flusher's thread after each frame, once all callers that wait for it were told. Replaces an
    /// earlier hook.
    pub fn on_frame(&self, hook: Box<OnFrame>) {
        self.shared.hooks().frame = Some(Arc::from(hook));
    }

    /// Calls `hook` on the flusher's thread before each entry is written. If it fails, the entry is not written and the
    /// log stops. Replaces an earlier hook.
    pub fn before_entry(&self, hook: Box<BeforeEntry>) {
        self.shared.hooks().entry = Some(Arc::from(hook));
    }

    /// Sets the function that is called when the disk has no room to overwrite this many bytes. It returns whether
    /// there is room now.
    pub fn on_full(&self, make_room: Box<MakeRoom>) {
        self.shared.hooks().full = Some(Arc::from(make_room));
    }

    /// Sets the function that decides the length of further segments, in whole sectors.
    pub fn size_segments(&self, segment_bytes: Box<SegmentBytes>) {
        self.shared.hooks().segment_bytes = Some(Arc::from(segment_bytes));
    }

    /// Calls `waker` whenever something is queued; it drives the simulator's task. Replaces an earlier waker.
    pub fn set_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        self.shared.hooks().waker = Some(Arc::from(waker));
    }

    /// Total length of all segments that are not recycled yet.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shared.memory().bytes()
    }

    /// Bytes of the entries after this index, whether they are written or not.
    #[must_use]
    pub fn bytes_after(&self, index: Index) -> u64 {
        let memory = self.shared.memory();
        let after = memory.contents.clamp(index.next(), Index(u64::MAX));
        let Some(first) = memory.contents.location(after.start) else { return 0 };
        let segments = memory.segments.range(first.segment..).filter(|_| first.segment != 0);
        let written = segments.map(|(_, segment)| segment.end).sum::<u64>();
        let queued = memory.queue.iter().map(|work| work.bytes() as u64).sum::<u64>();
        written.saturating_sub(first.offset) + queued
    }

    /// The last index that is not within the newest `bytes` of the log, counted in whole segments; zero if all are.
    /// Truncated indexes may make it higher.
    #[must_use]
    pub fn beyond_newest(&self, bytes: u64) -> Index {
        let memory = self.shared.memory();
        let mut newer = 0;
        let beyond = memory.segments.values().rev().skip_while(|segment| {
            let among_newest = newer < bytes;
            newer += segment.end;
            among_newest
        });
        Index(beyond.map(|segment| segment.index_max).max().unwrap_or(0))
    }

    /// Has the flusher write the segments again that another program has deleted.
    pub fn restore_deleted(&self) {
        self.shared.memory().may_lack_files = true;
        self.shared.wake();
    }

    /// Refuses further work. The production thread flushes the queue and ends.
    pub fn close(&self) {
        self.shared.memory().closing = true;
        self.shared.wake();
    }

    /// Changes the contents and queues the work with its callback. If the log accepts nothing, calls the callback at
    /// once with the reason.
    fn submit(
        &self,
        on_durable: OnDurable,
        change: impl FnOnce(&mut LogMemory) -> Result<(), io::Error>,
    ) {
        let mut memory = self.shared.memory();
        match memory.refusal().map_or(Ok(()), Err).and_then(|()| change(&mut memory)) {
            Ok(()) => {
                memory.queue.push_back(Work::Callback(on_durable));
                memory.queued_since.get_or_insert_with(Instant::now);
                drop(memory);
                self.shared.wake();
            }
            Err(error) => {
                drop(memory);
                on_durable(Err(error));
            }
        }
    }
}

/// State shared by handles, readers and the flusher.
struct Shared {
    memory: Mutex<LogMemory>,
    hooks: Mutex<Hooks>,
    queued: Condvar,
}

/// Functions to call after certain events.
#[derive(Default)]
struct Hooks {
    durable: Option<Arc<dyn Fn(LogId) + Send + Sync>>,
    entry: Option<Arc<BeforeEntry>>,
    frame: Option<Arc<OnFrame>>,
    full: Option<Arc<MakeRoom>>,
    segment_bytes: Option<Arc<SegmentBytes>>,
    waker: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// The log's state in memory. Its lock is never held during a device operation.
struct LogMemory {
    contents: Contents,
    segments: BTreeMap<u64, Segment>,
    queue: VecDeque<Work>,
    /// Since when `queue` has not been empty.
    queued_since: Option<Instant>,
    /// Number of truncations in `queue`.
    queued_truncates: usize,
    /// Whether the committed position still has to be written.
    committed_unsaved: bool,
    durable: Option<LogId>,
    stopped: Option<Failure>,
    closing: bool,
    /// Whether the flusher is to look for segments that were deleted.
    may_lack_files: bool,
}

/// Why the log stopped; reported to all callers.
#[derive(Clone)]
struct Failure {
    kind: io::ErrorKind,
    text: String,
}

impl Shared {
    fn memory(&self) -> MutexGuard<'_, LogMemory> {
        self.memory.lock()
    }

    fn hooks(&self) -> MutexGuard<'_, Hooks> {
        self.hooks.lock()
    }

    fn wake(&self) {
        self.queued.notify_all();
        let waker = self.hooks().waker.clone();
        if let Some(waker) = waker {
            waker();
        }
    }
}

impl LogMemory {
    fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.end).sum()
    }

    fn push(&mut self, work: Work) {
        self.queue.push_back(work);
    }

    /// Why no more work is accepted, if so.
    fn refusal(&self) -> Option<io::Error> {
        match &self.stopped {
            Some(failure) => Some(failure.error()),
            None if self.closing => Some(io::Error::other("the log is closed")),
            None => None,
        }
    }

    /// A dropped entry no longer counts as durable, although its bytes are.
    fn lower_durable(&mut self, last: Option<LogId>) {
        if contents::index_of(self.durable) > contents::index_of(last) {
            self.durable = last;
        }
    }
}

impl Failure {
    fn error(&self) -> io::Error {
        io::Error::new(self.kind, self.text.clone())
    }
}

/// Whether the entries may be appended.
fn check_entries(contents: &Contents, entries: &[LogEntry]) -> Result<(), io::Error> {
    let Some(first) = entries.first() else { return Ok(()) };
    if !contents.accepts(first.log_id.index) {
        return Err(invalid("entry does not follow the last one"));
    }
    if entries.windows(2).any(|pair| pair[0].log_id.index.next() != pair[1].log_id.index) {
        return Err(invalid("entries have a gap"));
    }
    if entries.iter().any(|entry| entry.payload.len() > ENTRY_BYTES_MAX) {
        return Err(invalid("entry of more than 512 MiB"));
    }
    Ok(())
}

fn invalid(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

const _: fn() = || {
    fn is_shared<T: Send + Sync>() {}
    is_shared::<RaftLog>();
};
