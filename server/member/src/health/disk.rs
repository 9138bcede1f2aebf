//! Measures how long the disk keeps this member waiting.
//!
//! A thread that is stuck in the kernel cannot report that. So it records when each operation begins, and a reader
//! computes the age. Only single operations count, not the queue in front of them: an overloaded disk is not stalled.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvd_proto::peer::{HealthReport, Space};
use kvd_storage::log::Activity;
use kvd_storage::space::Level;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::limits::{STATE_STALL_GRACE, SYNC_SAMPLE_BYTES_MAX, SYNC_SAMPLES, WAIT_REMEMBERED};

/// The state of a member's disk at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskHealth {
    /// How long the present operation has kept the member waiting; zero if there is none.
    pub stalled: Duration,
    /// The longest recent wait for the disk, including the present one.
    pub longest: Duration,
    /// The median of the last small syncs of the log's device; `None` until there are enough.
    pub sync: Option<Duration>,
    /// The free space; also critical if the log finds no room.
    pub space: Level,
}

/// Times operations that follow one another; clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stopwatch(Arc<Mutex<Times>>);

#[derive(Debug, Default)]
struct Times {
    begun: Option<Instant>,
    /// The longest recent operation, and when it ended.
    longest: Option<(Duration, Instant)>,
}

impl Times {
    fn remembered(&self, now: Instant) -> Duration {
        let recent = self.longest.filter(|(_, ended)| now - *ended < WAIT_REMEMBERED);
        recent.map_or(Duration::ZERO, |(took, _)| took)
    }
}

impl Stopwatch {
    /// Records that an operation begins, unless one is running.
    pub(crate) fn start(&self) {
        self.times().begun.get_or_insert_with(Instant::now);
    }

    /// Records that the operation has ended, and returns how long it took.
    pub(crate) fn stop(&self) -> Duration {
        let mut times = self.times();
        let Some(begun) = times.begun.take() else { return Duration::ZERO };
        let now = Instant::now();
        let took = now - begun;
        if took >= times.remembered(now) {
            times.longest = Some((took, now));
        }
        took
    }

    /// The age of the running operation; zero if there is none.
    pub(crate) fn running(&self) -> Duration {
        self.times().begun.map_or(Duration::ZERO, |begun| begun.elapsed())
    }

    fn remembered(&self) -> Duration {
        self.times().remembered(Instant::now())
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Everything for which the member may wait.
pub(crate) struct DiskWatch {
    /// The log's writer.
    pub(crate) log: Stopwatch,
    /// The probe of the log's device.
    pub(crate) log_probe: Stopwatch,
    /// The probe of the data directory's device, if the log has its own.
    pub(crate) state_probe: Stopwatch,
    /// A checkpoint that cannot go on.
    pub(crate) checkpoint: Stopwatch,
    /// A batch of entries that the applier has not finished.
    pub(crate) applying: Stopwatch,
    syncs: Mutex<Syncs>,
    is_log_starved: AtomicBool,
    space: watch::Receiver<Level>,
}

struct Syncs {
    /// The durations of the last ones, the oldest first.
    recent: VecDeque<Duration>,
    last_at: Instant,
}

impl DiskWatch {
    pub(super) fn new(space: watch::Receiver<Level>) -> Self {
        Self {
            log: Stopwatch::default(),
            log_probe: Stopwatch::default(),
            state_probe: Stopwatch::default(),
            checkpoint: Stopwatch::default(),
            applying: Stopwatch::default(),
            syncs: Mutex::new(Syncs { recent: VecDeque::new(), last_at: Instant::now() }),
            is_log_starved: AtomicBool::new(false),
            space,
        }
    }

    /// Follows the log's writer.
    pub(crate) fn note_log(&self, activity: Activity) {
        match activity {
            Activity::Begins => self.log.start(),
            Activity::Synced { bytes } if bytes <= SYNC_SAMPLE_BYTES_MAX => {
                self.note_sync(self.log.running());
            }
            Activity::Synced { .. } => {}
            Activity::Ends { is_starved } => {
                self.log.stop();
                self.is_log_starved.store(is_starved, Ordering::Relaxed);
            }
        }
    }

    /// Records a small sync of the log's device.
    pub(crate) fn note_sync(&self, took: Duration) {
        let mut syncs = self.syncs();
        if syncs.recent.len() == SYNC_SAMPLES {
            syncs.recent.pop_front();
        }
        syncs.recent.push_back(took);
        syncs.last_at = Instant::now();
    }

    /// The time since the last such sync ended.
    pub(crate) fn since_sync(&self) -> Duration {
        self.syncs().last_at.elapsed()
    }

    pub(super) fn read(&self) -> DiskHealth {
        // Applying also waits for a disk that is merely busy, and the state's device may pause without harm.
        let probed = self.state_probe.running();
        let applying = self.applying.running().min(probed.max(self.checkpoint.running()));
        let state = applying.max(probed.saturating_sub(STATE_STALL_GRACE));
        let stalled = self.log_stalled().max(state);
        let mut syncs = Vec::from(self.syncs().recent.clone());
        syncs.sort_unstable();
        DiskHealth {
            stalled,
            longest: stalled.max(self.log.remembered()).max(self.log_probe.remembered()),
            sync: (syncs.len() > SYNC_SAMPLES / 2).then(|| syncs[syncs.len() / 2]),
            space: self.space(),
        }
    }

    /// The present wait for the log's device alone. A member whose other device stalls still votes and takes entries.
    pub(crate) fn log_stalled(&self) -> Duration {
        self.log.running().max(self.log_probe.running())
    }

    /// See [`DiskHealth::space`].
    pub(crate) fn space(&self) -> Level {
        let is_starved = self.is_log_starved.load(Ordering::Relaxed);
        if is_starved { Level::Critical } else { *self.space.borrow() }
    }

    fn syncs(&self) -> MutexGuard<'_, Syncs> {
        self.syncs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<DiskHealth> for HealthReport {
    fn from(disk: DiskHealth) -> Self {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let space = match disk.space {
            Level::Plenty => Space::Plenty,
            Level::Low => Space::Low,
            Level::Critical => Space::Critical,
        };
        Self {
            stalled_us: micros(disk.stalled),
            longest_us: micros(disk.longest),
            sync_us: disk.sync.map(micros),
            space: space.into(),
            sick: false,
        }
    }
}

impl From<&HealthReport> for DiskHealth {
    fn from(report: &HealthReport) -> Self {
        Self {
            stalled: Duration::from_micros(report.stalled_us),
            longest: Duration::from_micros(report.longest_us),
            sync: report.sync_us.map(Duration::from_micros),
            space: match report.space() {
                Space::Plenty => Level::Plenty,
                Space::Low => Level::Low,
                Space::Critical => Level::Critical,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn disk() -> DiskWatch {
        DiskWatch::new(watch::channel(Level::Plenty).1)
    }

    async fn write(disk: &DiskWatch, bytes: u64, takes: Duration) {
        disk.note_log(Activity::Begins);
        advance(takes).await;
        disk.note_log(Activity::Synced { bytes });
        disk.note_log(Activity::Ends { is_starved: false });
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_shows_while_it_lasts_and_is_remembered_for_a_while() {
        let disk = disk();
        disk.note_log(Activity::Begins);
        advance(700 * MS).await;
        assert_eq!((disk.read().stalled, disk.read().longest), (700 * MS, 700 * MS));
        write(&disk, 512, MS).await;
        write(&disk, 512, MS).await;
        assert_eq!((disk.read().stalled, disk.read().longest), (Duration::ZERO, 701 * MS));
        advance(WAIT_REMEMBERED).await;
        assert_eq!(disk.read().longest, Duration::ZERO);
        disk.note_log(Activity::Ends { is_starved: true });
        assert_eq!(disk.read().space, Level::Critical);
        assert_eq!(DiskHealth::from(&HealthReport::from(disk.read())), disk.read());
    }

    #[tokio::test(start_paused = true)]
    async fn neither_outliers_nor_large_frames_change_the_usual_sync() {
        let disk = disk();
        let mut seen = Vec::new();
        for takes in [2, 2, 2, 2, 2, 90, 90, 90, 90, 90] {
            write(&disk, SYNC_SAMPLE_BYTES_MAX + 1, 300 * MS).await;
            write(&disk, 512, takes * MS).await;
            seen.push(disk.read().sync.map_or(0, |sync| sync.as_millis()));
        }
        assert_eq!(seen, [0, 0, 0, 0, 2, 2, 2, 2, 2, 90]);
    }

    #[tokio::test(start_paused = true)]
    async fn applying_counts_only_while_the_states_device_is_stuck() {
        let disk = disk();
        disk.applying.start();
        advance(900 * MS).await;
        assert_eq!(disk.read().stalled, Duration::ZERO, "the disk is merely busy");
        disk.state_probe.start();
        advance(600 * MS).await;
        assert_eq!(disk.read().stalled, 600 * MS);
        disk.applying.stop();
        assert_eq!(disk.read().stalled, Duration::ZERO, "nothing waits for the device");
        advance(STATE_STALL_GRACE).await;
        assert_eq!(disk.read().stalled, 600 * MS);
    }
}
