//! The only writer of the log's files. It takes queued work, writes it as frames, syncs them, and runs the callbacks.
//!
//! A step function, driven by a named thread in production and by a task in the simulator. A frame is written only
//! after the previous one is durable, even across segments, because recovery relies on it. After a failed write or
//! sync, nothing more is written. A full disk is not a failure: segments are prepared ahead. If they are used up, or
//! the file system needs room to overwrite them, the queue waits for space.

mod gather;
mod segments;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvd_core::ids::LogId;
use kvd_core::mutants::{self, Mutant};

use super::contents::{EntryLocation, index_of};
use super::frame::{FrameBuilder, Life, SECTOR_BYTES};
use super::record::Record;
use super::segment::{Filling, Folder, Spare, failed};
use super::{Failure, FrameTimes, LogError, LogState, OnDurable, Options, Shared, Work};
use crate::fs::{DiskFile, is_full};

/// Whether a step found something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Call again at once.
    Worked,
    /// Nothing to do until something is queued, or until there is space again.
    Idle,
}

/// An event in the flusher's use of the device. It carries no time, so that the observer can use its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// A step begins. It may block on the device.
    Begins,
    /// The step has made a frame durable.
    Synced {
        /// The frame's length.
        bytes: u64,
    },
    /// The step has ended.
    Ends {
        /// Whether the queue waits for free space.
        is_starved: bool,
    },
}

/// The writer of one log.
pub struct Flusher {
    shared: Arc<Shared>,
    folder: Folder,
    options: Options,
    active: Option<Active>,
    /// Number of the last frame.
    number: u64,
    /// Chained crc of the last frame.
    crc: u32,
    /// The log's positions as of the last frame, for the head of the next segment.
    written: LogState,
    spares: VecDeque<Spare>,
    filling: Option<Filling>,
    /// Sequence number of the next spare; greater than all in use.
    next_seq: u64,
    /// The disk was full when a segment was needed or a frame was written.
    starved: bool,
    /// The last frame, if the disk had no room for it.
    stuck: Option<Stuck>,
    observer: Box<dyn Fn(Activity) + Send>,
}

/// An unwritten frame. File systems that copy on write need free room even to overwrite existing data.
struct Stuck {
    bytes: Vec<u8>,
    crc: u32,
    written: Written,
}

/// The segment that is being written.
pub(super) struct Active {
    /// Its sequence number.
    pub(super) seq: u64,
    /// Its file.
    pub(super) file: Arc<dyn DiskFile>,
    /// The file's present life.
    pub(super) life: Life,
    /// Offset of the next frame.
    pub(super) end: u64,
    /// Length of the file in bytes.
    pub(super) file_bytes: u64,
}

/// Where recovery found the end of the log.
pub(super) struct Start {
    /// The segment to continue; `None` to begin a new one.
    pub(super) active: Option<Active>,
    /// Number of the last frame.
    pub(super) number: u64,
    /// Chained crc of the last frame.
    pub(super) crc: u32,
    /// Prepared spares, by sequence number.
    pub(super) spares: VecDeque<Spare>,
    /// Greater than all sequence numbers in use.
    pub(super) next_seq: u64,
}

/// Work, the committed position if it must be written, and since when the work has waited.
type Taken = (Vec<Work>, Option<Option<LogId>>, Option<Instant>);

/// A written frame whose callbacks have not run yet.
#[derive(Default)]
struct Written {
    entries: Vec<(LogId, u64, EntryLocation)>,
    callbacks: Vec<OnDurable>,
}

impl Flusher {
    /// Continues at the end that recovery found, or begins a segment.
    pub(super) fn start(
        shared: Arc<Shared>,
        folder: Folder,
        options: Options,
        start: Start,
    ) -> Result<Self, LogError> {
        let written = shared.memory().contents.saved();
        let Start { active, number, crc, spares, next_seq } = start;
        let mut flusher = Self {
            shared,
            folder,
            options,
            active,
            number,
            crc,
            written,
            spares,
            filling: None,
            next_seq,
            starved: false,
            stuck: None,
            observer: Box::new(drop),
        };
        if flusher.active.is_none() && !flusher.roll(0)? {
            let full = io::Error::from(io::ErrorKind::StorageFull);
            return Err(failed("begin segment in", &flusher.folder.path, full));
        }
        while flusher.spares.len() < flusher.options.spares {
            if !flusher.finish_spare()? {
                break;
            }
        }
        Ok(flusher)
    }

    /// Tells `observer` of each step from now on.
    pub fn observe(&mut self, observer: Box<dyn Fn(Activity) + Send>) {
        self.observer = observer;
    }

    /// The state that the flusher shares with the log's handles.
    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Writes one frame of queued work, syncs it and runs its callbacks. If nothing is queued, recycles a segment or
    /// prepares a piece of a spare. An error is final: all waiting callers are told, and the log accepts nothing more.
    pub fn step(&mut self) -> Result<Step, LogError> {
        self.guarded(|flusher, written| {
            let wrote = flusher.write_frame(written, false)?;
            if wrote && flusher.spares.len() >= flusher.options.spares {
                return Ok(Step::Worked);
            }
            if flusher.stuck.is_some() {
                // The unwritten frame may contain a purge. No segment may be removed before that is durable.
                return Ok(Step::Idle);
            }
            flusher.restore_deleted()?;
            let kept_house =
                flusher.recycle_one()? || flusher.remove_spare()? || flusher.prepare_piece()?;
            Ok(if wrote || kept_house { Step::Worked } else { Step::Idle })
        })
    }

    /// Writes the committed position if no frame contained it. To be called after an idle period.
    pub fn step_after_idle(&mut self) -> Result<Step, LogError> {
        self.guarded(|flusher, written| {
            let wrote = flusher.write_frame(written, true)?;
            Ok(if wrote { Step::Worked } else { Step::Idle })
        })
    }

    /// Whether queued work waits for free space.
    pub(super) fn is_starved(&self) -> bool {
        self.starved
    }

    /// Whether the next step writes a frame.
    pub fn has_work(&self) -> bool {
        !self.starved && !self.shared.memory().queue.is_empty()
    }

    /// Blocks until something is queued. Returns false if the time ran out first.
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut memory = self.shared.memory();
        let starved = self.starved;
        let idle =
            |memory: &mut super::LogMemory| (memory.queue.is_empty() || starved) && !memory.closing;
        self.shared.queued.wait_while_for(&mut memory, idle, timeout);
        !idle(&mut memory)
    }

    /// Writes the queued work and closes the log.
    pub fn close(mut self) -> Result<(), LogError> {
        self.shared.memory().closing = true;
        loop {
            self.step_after_idle()?;
            if self.starved || self.shared.memory().queue.is_empty() {
                break;
            }
        }
        self.shared.memory().may_lack_files = true;
        self.restore_deleted()?;
        let full = LogError::Stopped("closed".to_owned());
        let waiting = self.stuck.take().map(|stuck| stuck.written.callbacks);
        self.stop(&full, waiting.unwrap_or_default());
        Ok(())
    }

    fn guarded(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Written) -> Result<Step, LogError>,
    ) -> Result<Step, LogError> {
        if let Some(failure) = &self.shared.memory().stopped {
            return Err(LogError::Stopped(failure.text.clone()));
        }
        let mut written = Written::default();
        (self.observer)(Activity::Begins);
        let step = work(self, &mut written);
        (self.observer)(Activity::Ends { is_starved: self.starved });
        step.inspect_err(|error| self.stop(error, written.callbacks))
    }

    /// Refuses all further work and tells all waiting callers.
    fn stop(&self, error: &LogError, mut waiting: Vec<OnDurable>) {
        let kind = match error {
            LogError::Io { source, .. } => source.kind(),
            _ => io::ErrorKind::Other,
        };
        let failure = Failure { kind, text: error.to_string() };
        let mut memory = self.shared.memory();
        memory.stopped = Some(failure.clone());
        waiting.extend(memory.queue.drain(..).filter_map(Work::into_callback));
        drop(memory);
        for on_durable in waiting {
            on_durable(Err(failure.error()));
        }
    }

    /// Writes one frame. Returns whether there was anything to do.
    fn write_frame(&mut self, written: &mut Written, idle: bool) -> Result<bool, LogError> {
        if let Some(stuck) = self.stuck.take() {
            *written = stuck.written;
            return Ok(self.put(stuck.bytes, stuck.crc, written)?.is_some());
        }
        let Some(needed) = self.next_bytes(idle) else { return Ok(false) };
        if self.room().is_none_or(|room| room < needed + Record::POSITION_BYTES) && needed > 0 {
            let summary = Record::summary_bytes(&self.written);
            self.starved = !self.roll(summary + needed + Record::POSITION_BYTES)?;
            if self.starved {
                let make_room = self.shared.hooks().full.clone();
                make_room.inspect(|make_room| _ = make_room(needed as u64));
                return if self.hasten_purge() {
                    self.write_frame(written, idle)
                } else {
                    Ok(false)
                };
            }
        }
        let Some(life) = self.active.as_ref().map(|active| active.life) else { return Ok(false) };
        let mut frame = FrameBuilder::new(life);
        // A full segment has no room for a record, but callers that wait without a record are still told.
        let begun = Instant::now();
        let (work, committed, since) = self.take_work(self.room().unwrap_or(0), idle);
        written.entries.reserve(work.len());
        let announced = self.announce(&work);
        if committed.is_some() || work.iter().any(|work| work.bytes() > 0) {
            Record::summary(&self.written).for_each(|record| record.write(&mut frame));
        }
        for work in work {
            self.encode(work, &mut frame, written);
        }
        // Checked only now that `written` has the callers who must learn of a failure.
        announced.map_err(|source| failed("prepare an entry in", &self.folder.path, source))?;
        if let Some(committed) = committed {
            self.written.committed = committed;
            Record::Committed(committed).write(&mut frame);
        }
        if frame.payload() == 0 {
            self.tell(std::mem::take(written));
            return Ok(true);
        }
        let (bytes, crc) = frame.finish(self.number + 1, self.crc);
        let length = bytes.len() as u64;
        let Some(sync) = self.put(bytes, crc, written)? else { return Ok(false) };
        let hook = self.shared.hooks().frame.clone();
        if let Some(hook) = hook {
            let queued = begun.saturating_duration_since(since.unwrap_or(begun));
            let write = begun.elapsed().saturating_sub(sync);
            hook(&FrameTimes { queued, write, sync, bytes: length, last: self.written.last });
        }
        Ok(true)
    }

    /// Passes the entries among this work to the hook of [`super::RaftLog::before_entry`].
    fn announce(&self, work: &[Work]) -> io::Result<()> {
        let Some(hook) = self.shared.hooks().entry.clone() else { return Ok(()) };
        work.iter().try_for_each(|work| match work {
            Work::Entry { entry, .. } => hook(entry),
            _ => Ok(()),
        })
    }

    /// Writes a frame into the active segment, durably, and tells the waiting callers. Returns how long the device
    /// took. If there is no room, keeps the frame for the next step and returns `None`.
    fn put(
        &mut self,
        bytes: Vec<u8>,
        crc: u32,
        written: &mut Written,
    ) -> Result<Option<Duration>, LogError> {
        let sync = self.write(&bytes, crc)?;
        self.starved = sync.is_none();
        if self.starved {
            self.stuck = Some(Stuck { bytes, crc, written: std::mem::take(written) });
        } else {
            (self.observer)(Activity::Synced { bytes: bytes.len() as u64 });
            self.tell(std::mem::take(written));
        }
        Ok(sync)
    }

    /// Writes a frame into the active segment, durably. After an attempt without room, the whole frame is written
    /// again, so nothing depends on the remains of the first attempt.
    fn write(&mut self, bytes: &[u8], crc: u32) -> Result<Option<Duration>, LogError> {
        let Some(active) = &mut self.active else { return Err(LogError::Record) };
        // Otherwise the write could tear an acknowledged sector, or end where recovery does not read.
        let end = active.end + bytes.len() as u64;
        assert!(active.end.is_multiple_of(SECTOR_BYTES), "a frame begins inside a sector");
        assert!(end <= active.file_bytes, "a frame ends beyond its segment");
        let begun = Instant::now();
        let write = || {
            if mutants::active(Mutant::SkipFsync) {
                active.file.write_all_at(bytes, active.end)
            } else {
                active.file.write_durably(bytes, active.end)
            }
        };
        let describe = |source| failed("write", &self.folder.segment(active.seq), source);
        if !has_space(write(), describe)? {
            let make_room = self.shared.hooks().full.clone();
            let has_room = make_room.is_some_and(|make_room| make_room(bytes.len() as u64));
            if !has_room || !has_space(write(), describe)? {
                return Ok(None);
            }
        }
        active.end = end;
        self.number += 1;
        self.crc = crc;
        Ok(Some(begun.elapsed()))
    }

    /// Publishes the new durable position and runs the callbacks, in order.
    fn tell(&self, written: Written) {
        let mut memory = self.shared.memory();
        if let Some(active) = &self.active
            && let Some(segment) = memory.segments.get_mut(&active.seq)
        {
            segment.end = active.end;
            let newest = written.entries.iter().map(|(log_id, ..)| log_id.index.0).max();
            segment.index_max = segment.index_max.max(newest.unwrap_or(0));
        }
        for (log_id, serial, location) in &written.entries {
            memory.contents.written(log_id.index, *serial, *location);
        }
        memory.contents.trim_tail();
        let before = memory.durable;
        memory.durable = self.written.last;
        if memory.queued_truncates > 0 {
            let queued: Vec<_> = memory.queue.iter().filter_map(Work::truncation).collect();
            queued.into_iter().for_each(|last| memory.lower_durable(last));
        }
        let last = memory.contents.last();
        assert!(index_of(memory.durable) <= index_of(last), "a dropped entry counts as durable");
        let advanced = memory.durable.filter(|durable| before != Some(*durable));
        drop(memory);
        for on_durable in written.callbacks {
            on_durable(Ok(()));
        }
        let hook = self.shared.hooks().durable.clone();
        if let (Some(hook), Some(durable)) = (hook, advanced) {
            hook(durable);
        }
    }
}

/// Returns false if there is no space; other errors end the log.
fn has_space(
    result: io::Result<()>,
    describe: impl FnOnce(io::Error) -> LogError,
) -> Result<bool, LogError> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if is_full(&error) => Ok(false),
        Err(error) => Err(describe(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::{Receiver, channel};

    use bytes::Bytes;
    use kvd_core::ids::{Index, MemberId, Term};

    use super::*;
    use crate::fs::{Operation, SimDisk};
    use crate::log::{LogEntry, RaftLog};

    const DIR: &str = "wal";

    fn open(disk: &SimDisk) -> (RaftLog, Flusher) {
        let options = Options {
            segment_bytes: 8192,
            spares: 2,
            tail_bytes: 1 << 20,
            frame_bytes_max: 2048,
            nonce: Box::new(|| 7),
        };
        RaftLog::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap()
    }

    fn entry(index: u64) -> LogEntry {
        let log_id = LogId { term: Term(1), node: MemberId(1), index: Index(index) };
        LogEntry { log_id, payload: Bytes::from(vec![1; 10]) }
    }

    fn append(log: &RaftLog, index: u64) -> Receiver<io::Result<()>> {
        let (told, result) = channel();
        log.append(vec![entry(index)], Box::new(move |done| told.send(done).unwrap()));
        result
    }

    fn drive(flusher: &mut Flusher) {
        while flusher.step().unwrap() == Step::Worked {}
    }

    #[test]
    fn an_entry_is_written_only_after_its_hook() {
        let disk = SimDisk::new();
        let (log, mut flusher) = open(&disk);
        log.before_entry(Box::new(|_entry| Err(io::Error::other("no"))));
        let told = append(&log, 1);
        assert!(flusher.step().is_err() && told.try_recv().unwrap().is_err());
        assert_eq!(open(&disk.crash(1)).0.state().last, None);
    }

    #[test]
    fn a_purge_makes_room_for_an_entry_before_it() {
        let disk = SimDisk::new();
        let (log, mut flusher) = open(&disk);
        let large = |index| LogEntry { payload: vec![1; 100_000].into(), ..entry(index) };
        log.append((1..=5).map(large).collect(), Box::new(drop));
        drive(&mut flusher);
        disk.set_free(50_000);
        log.append(vec![large(6)], Box::new(drop));
        drive(&mut flusher);
        assert!(flusher.is_starved());
        log.purge(entry(4).log_id);
        drive(&mut flusher);
        let state = open(&disk.crash(1)).0.state();
        assert_eq!([state.purged, state.last], [4, 6].map(|it| Some(entry(it).log_id)));
    }

    /// File systems that copy on write may lack room to overwrite data, although the file has its length.
    #[test]
    fn a_full_disk_may_refuse_to_be_overwritten() {
        let disk = SimDisk::new();
        let (log, mut flusher) = open(&disk);
        drive(&mut flusher);
        let asked = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&asked);
        log.on_full(Box::new(move |_bytes| count.fetch_add(1, Ordering::SeqCst) == 0));
        disk.fail(&[Operation::Write], DIR, 1, io::ErrorKind::StorageFull);
        let first = append(&log, 1);
        drive(&mut flusher);
        first.try_recv().expect("room was made for it").unwrap();

        disk.fail(&[Operation::Write], DIR, 2, io::ErrorKind::StorageFull);
        let second = append(&log, 2);
        drive(&mut flusher);
        let third = append(&log, 3);
        drive(&mut flusher);
        assert!(second.try_recv().is_err() && third.try_recv().is_err(), "told too early");
        assert_eq!(log.durable(), Some(entry(1).log_id));
        drive(&mut flusher);
        second.try_recv().unwrap().unwrap();
        third.try_recv().unwrap().unwrap();
        assert_eq!(asked.load(Ordering::SeqCst), 3);
        let (log, _flusher) = open(&disk.crash(1));
        let entries = log.read(Index(1), Index(4), usize::MAX).unwrap();
        assert_eq!(entries, [1, 2, 3].map(entry));
    }
}
