//! Free room on the device, the levels derived from it, and a ballast file that can be released.
//!
//! A full disk must never reach the log or the checkpoint store, because their errors are final. So the levels keep a
//! reserve: below `low` the cluster refuses commands that grow the data, below `critical` this member accepts no
//! entries. The ballast is a file as large as the critical reserve. Releasing it makes room to finish a checkpoint and
//! purge the log, even if another program has filled the disk.
//!
//! Other modules react to the levels; the time is passed in.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::fs::{Disk, DiskFile, OpenMode};

/// How much room is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// There is no room even for a checkpoint: the member accepts no entries.
    Critical,
    /// The reserve is in use: the cluster refuses commands that grow the data.
    Low,
    /// There is enough room.
    Plenty,
}

/// The limits of the levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Free bytes below which the level is low.
    pub low_bytes: u64,
    /// Free bytes below which the level is critical.
    pub critical_bytes: u64,
}

/// Extra bytes besides the segments and a checkpoint.
const LOW_SPARE_BYTES: u64 = 64 * 1024 * 1024;
/// Extra bytes besides a checkpoint; the checkpointer requires them in addition to what it writes.
const CRITICAL_SPARE_BYTES: u64 = 32 * 1024 * 1024;

impl Thresholds {
    /// Limits for a log with segments of this length and an estimated length of one checkpoint.
    pub fn new(segment_bytes: u64, checkpoint_bytes: u64) -> Self {
        Self {
            low_bytes: 2 * segment_bytes + checkpoint_bytes + LOW_SPARE_BYTES,
            critical_bytes: checkpoint_bytes + CRITICAL_SPARE_BYTES,
        }
    }

    /// The level after a measurement. It falls at once, but rises only when free bytes are an eighth above the limit,
    /// so that it does not flap.
    #[must_use]
    pub fn next(&self, level: Level, free_bytes: u64) -> Level {
        let above = |threshold: u64, risen: bool| {
            free_bytes >= if risen { threshold } else { threshold + threshold / 8 }
        };
        if !above(self.critical_bytes, level > Level::Critical) {
            Level::Critical
        } else if !above(self.low_bytes, level > Level::Low) {
            Level::Low
        } else {
            Level::Plenty
        }
    }
}

/// Measures the free room from time to time, and owns the ballast.
pub struct SpaceWatch {
    disk: Arc<dyn Disk>,
    /// The log's disk, if the log has a separate device.
    log: Option<Arc<dyn Disk>>,
    thresholds: Thresholds,
    every: Duration,
    /// Never held during a call of the device, because threads that must not block read it.
    state: Mutex<WatchState>,
    ballast: Mutex<Ballast>,
}

struct WatchState {
    level: Level,
    /// At the last measurement.
    free_bytes: u64,
    /// Whether `free_bytes` are those of the log's separate device.
    is_of_log: bool,
    last_look: Option<Duration>,
}

impl SpaceWatch {
    /// A watch that measures at most once per `every`, with its ballast at `ballast` (a path of `disk`).
    pub fn new(
        disk: Arc<dyn Disk>,
        ballast: PathBuf,
        thresholds: Thresholds,
        every: Duration,
    ) -> io::Result<Self> {
        let free_bytes = disk.free_bytes()?;
        let level = thresholds.next(Level::Plenty, free_bytes);
        let ballast = Mutex::new(Ballast::open(&*disk, ballast)?);
        let state = Mutex::new(WatchState { level, free_bytes, is_of_log: false, last_look: None });
        Ok(Self { disk, log: None, thresholds, every, state, ballast })
    }

    /// Also measures the log's separate device; the device with less room counts.
    #[must_use]
    pub fn with_log(self, disk: Arc<dyn Disk>) -> Self {
        Self { log: Some(disk), ..self }
    }

    /// The level at the last measurement.
    pub fn level(&self) -> Level {
        self.lock().level
    }

    /// Free bytes at the last measurement.
    pub fn free_bytes(&self) -> u64 {
        self.lock().free_bytes
    }

    /// Whether the log's separate device is the one that is short of room.
    pub fn is_of_log(&self) -> bool {
        self.lock().is_of_log
    }

    /// The limits of the levels.
    pub fn thresholds(&self) -> Thresholds {
        self.thresholds
    }

    /// Length of the ballast in bytes.
    pub fn ballast_bytes(&self) -> u64 {
        self.ballast().bytes
    }

    /// Measures if it is time; `now` is the time since some fixed moment. Returns the level if it has changed. While
    /// there is plenty of room, also restores the ballast.
    pub fn poll(&self, now: Duration) -> io::Result<Option<Level>> {
        let mut state = self.lock();
        if state.last_look.is_some_and(|last| now.saturating_sub(last) < self.every) {
            return Ok(None);
        }
        state.last_look = Some(now);
        drop(state);
        let free_for_state = self.disk.free_bytes()?;
        let free_for_log = self.log.as_ref().map(|log| log.free_bytes()).transpose()?;
        let free = free_for_state.min(free_for_log.unwrap_or(u64::MAX));
        let mut state = self.lock();
        let (before, level) = (state.level, self.thresholds.next(state.level, free));
        (state.level, state.free_bytes, state.is_of_log) = (level, free, free < free_for_state);
        drop(state);
        if level == Level::Plenty {
            // A failed growth of the ballast is retried at the next measurement. The level must be reported anyway, or
            // a member that has room again would refuse writes forever.
            let _tried_again = self.grow(&mut self.ballast(), free);
        }
        Ok((level != before).then_some(level))
    }

    /// Whether this many bytes can be written now. Releases the ballast if necessary.
    pub fn make_room(&self, bytes: u64) -> io::Result<bool> {
        if self.disk.free_bytes()? >= bytes {
            return Ok(true);
        }
        self.ballast().release(&*self.disk)?;
        Ok(self.disk.free_bytes()? >= bytes)
    }

    /// Grows the ballast towards the room that a checkpoint needs, as long as twice the whole reserve stays free
    /// besides.
    fn grow(&self, ballast: &mut Ballast, free: u64) -> io::Result<()> {
        let missing = self.thresholds.critical_bytes.saturating_sub(ballast.bytes);
        let room = free.saturating_sub(2 * self.thresholds.low_bytes);
        if missing == 0 || room < missing {
            return Ok(());
        }
        match ballast.grow(&*self.disk, missing) {
            // Another program used the room first; the next measurement shows it.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                ballast.release(&*self.disk)
            }
            other => other,
        }
    }

    fn ballast(&self) -> MutexGuard<'_, Ballast> {
        self.ballast.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, WatchState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file that only occupies room.
struct Ballast {
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
    bytes: u64,
}

impl Ballast {
    fn open(disk: &dyn Disk, path: PathBuf) -> io::Result<Self> {
        match disk.open(&path, OpenMode::Write) {
            Ok(file) => Ok(Self { path, bytes: file.len()?, file: Some(file) }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Self { path, bytes: 0, file: None })
            }
            Err(error) => Err(error),
        }
    }

    /// Allocates room instead of extending the file, because a hole occupies none.
    fn grow(&mut self, disk: &dyn Disk, bytes: u64) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => Arc::clone(self.file.insert(disk.open(&self.path, OpenMode::Create)?)),
        };
        file.reserve(self.bytes, bytes)?;
        self.bytes += bytes;
        file.sync_data()
    }

    fn release(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.file.take().is_none() {
            return Ok(());
        }
        self.bytes = 0;
        // The removal needs no folder sync: if the ballast reappears after a power cut, it is still a valid ballast.
        disk.remove_file(&self.path)
    }
}

#[cfg(test)]
mod tests;
