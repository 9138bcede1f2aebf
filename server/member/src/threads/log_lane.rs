//! The log and its writer: a named thread in production, a task in the simulator.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::lineage::HistoryId;
use kvd_storage::fs::Disk;
use kvd_storage::log::{self, Activity, Flusher, IDLE, LogError, Options, RaftLog, Step};
use parking_lot::Mutex;

use crate::fatal::FatalSignal;
use crate::health::Health;
use crate::threads::Threads;

/// The source of random numbers.
pub(crate) type Random = Arc<Mutex<dyn FnMut() -> u64 + Send>>;

/// How long the next sync takes on a simulated device; real devices do not use this.
pub(crate) type SyncDelay = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The next random number.
pub(crate) fn draw(random: &Random) -> u64 {
    (random.lock())()
}

/// The id of a new history.
pub(crate) fn draw_history(random: &Random) -> HistoryId {
    HistoryId((draw(random) >> 32) as u32)
}

/// Opens the log in a folder of the disk, with segments of this length for now. Its flusher is not started yet.
pub(crate) fn open(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    segment_bytes: u64,
    tail_bytes: usize,
    random: &Random,
) -> Result<(RaftLog, Flusher), LogError> {
    let random = Arc::clone(random);
    let options = Options {
        segment_bytes,
        spares: 2,
        tail_bytes,
        frame_bytes_max: 4 << 20,
        nonce: Box::new(move || draw(&random)),
    };
    RaftLog::open(Arc::clone(disk), folder, options)
}

/// An empty log with small segments on a simulated disk.
#[cfg(test)]
pub(crate) fn open_for_tests() -> (RaftLog, Flusher) {
    let mut nonce = 0;
    let options = Options {
        segment_bytes: 64 << 10,
        spares: 1,
        tail_bytes: 1 << 20,
        frame_bytes_max: 32 << 10,
        nonce: Box::new(move || {
            nonce += 1;
            nonce
        }),
    };
    RaftLog::open(Arc::new(kvd_storage::fs::SimDisk::new()), Path::new("wal"), options).unwrap()
}

/// Starts the flusher. `health` follows its steps, and `fatal` is told why it stopped.
pub(crate) fn start(
    threads: Threads,
    log: &RaftLog,
    mut flusher: Flusher,
    delay: SyncDelay,
    health: &Health,
    fatal: FatalSignal,
) -> std::io::Result<()> {
    let observer = health.clone();
    flusher.observe(Box::new(move |activity| observer.disk_watch().note_log(activity)));
    match threads {
        Threads::Os => {
            log::spawn(flusher, move |error| fatal.raise(error))?;
        }
        Threads::Simulated => {
            tokio::spawn(flush_as_task(log.clone(), flusher, delay, health.clone(), fatal));
        }
    }
    Ok(())
}

/// Does a step whenever something is queued. The device's delay passes before the step, so that entries that arrive
/// meanwhile are written with it, as in production, and a crash meanwhile loses them.
async fn flush_as_task(
    log: RaftLog,
    mut flusher: Flusher,
    delay: SyncDelay,
    health: Health,
    fatal: FatalSignal,
) {
    let watch = health.disk_watch();
    let queued = Arc::new(tokio::sync::Notify::new());
    let waker = Arc::clone(&queued);
    log.set_waker(Box::new(move || waker.notify_one()));
    loop {
        if flusher.has_work() {
            watch.note_log(Activity::Begins);
            tokio::time::sleep(delay()).await;
        }
        let idle = match flusher.step() {
            Ok(Step::Worked) => false,
            Ok(Step::Idle) => true,
            Err(error) => return fatal.raise(error),
        };
        if idle
            && tokio::time::timeout(IDLE, queued.notified()).await.is_err()
            && let Err(error) = flusher.step_after_idle()
        {
            return fatal.raise(error);
        }
    }
}
