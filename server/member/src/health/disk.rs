//! Measures how long the disk keeps this member waiting.
//!
//! A thread that is stuck in the kernel cannot report that. So it records when each operation begins, and a reader
//! computes the age. Only single operations count, not the queue in front of them: an overloaded disk is not stalled.
//! An idle member measures nothing: a disk that no request waits for harms no client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd_proto::peer::{HealthReport, Space};
use kvd_storage::log::Activity;
use kvd_storage::space::{Level, SpaceWatch};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::limits::{SYNC_SAMPLE_BYTES_MAX, SYNC_SAMPLES};
use crate::presence::Presence;
use crate::timing::Timing;

/// The state of a member's disk at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskHealth {
    /// How long the present operation has kept the member waiting; zero if there is none.
    pub stalled: Duration,
    /// The longest recent wait for the disk, including the present one.
    pub longest: Duration,
    /// The median of the last small syncs of the log's device; `None` without enough recent ones.
    pub sync: Option<Duration>,
    /// The free space; also critical if the log finds no room.
    pub space: Level,
}

/// Times operations that follow one another; clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stopwatch(Arc<Mutex<Option<Instant>>>);

impl Stopwatch {
    /// Records that an operation begins, unless one is running.
    pub(crate) fn start(&self) {
        self.begun().get_or_insert_with(Instant::now);
    }

    /// Records that the operation has ended.
    pub(crate) fn stop(&self) {
        *self.begun() = None;
    }

    fn begun(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock()
    }
}

/// Everything for which the member may wait.
pub(crate) struct DiskWatch {
    /// The log's writer.
    log: Stopwatch,
    /// The probe of the data directory's device, if the log has its own.
    pub(crate) state_probe: Stopwatch,
    /// A checkpoint that cannot go on.
    pub(crate) checkpoint: Stopwatch,
    /// A batch of entries that the applier has not finished.
    pub(crate) applying: Stopwatch,
    past: Mutex<Past>,
    is_log_starved: AtomicBool,
    pub(crate) volume: Arc<SpaceWatch>,
    pub(super) timing: Timing,
    presence: Presence,
}

/// The last operations of the log.
#[derive(Default)]
struct Past {
    /// The durations of the last small syncs, the oldest first.
    syncs: VecDeque<Duration>,
    synced_at: Option<Instant>,
    /// The longest recent operation, and when it ended.
    longest: Option<(Duration, Instant)>,
}

impl DiskWatch {
    pub(super) fn new(volume: Arc<SpaceWatch>, timing: Timing, presence: Presence) -> Self {
        let (log, state_probe, checkpoint, applying, past, is_log_starved) = Default::default();
        Self {
            log,
            state_probe,
            checkpoint,
            applying,
            past,
            is_log_starved,
            volume,
            timing,
            presence,
        }
    }

    /// Follows the log's writer.
    pub(crate) fn note_log(&self, activity: Activity) {
        match activity {
            Activity::Begins => self.log.start(),
            Activity::Synced { bytes } => {
                let (took, mut past) = (self.log_stalled(), self.past.lock());
                past.synced_at = Some(Instant::now());
                if bytes <= SYNC_SAMPLE_BYTES_MAX {
                    if past.syncs.len() == SYNC_SAMPLES {
                        past.syncs.pop_front();
                    }
                    past.syncs.push_back(took);
                }
            }
            Activity::Ends { is_starved } => {
                let took = self.log_stalled();
                if took >= self.remembered() {
                    self.past.lock().longest = Some((took, Instant::now()));
                }
                self.log.stop();
                self.is_log_starved.store(is_starved, Ordering::Relaxed);
            }
        }
    }

    /// Whether the log was written lately.
    pub(crate) fn is_in_use(&self) -> bool {
        self.past.lock().synced_at.is_some_and(|at| at.elapsed() < 2 * self.timing.hiccup())
    }

    pub(super) fn read(&self) -> DiskHealth {
        // Applying also waits for a disk that is merely busy, and the state's device may pause without harm.
        let probed = self.running(&self.state_probe);
        let applying = self.running(&self.applying).min(probed.max(self.running(&self.checkpoint)));
        let state = applying.max(probed.saturating_sub(self.timing.election));
        let stalled = self.log_stalled().max(state);
        let mut syncs = Vec::from(self.past.lock().syncs.clone());
        syncs.sort_unstable();
        let has_median = syncs.len() > SYNC_SAMPLES / 2 && self.is_in_use();
        DiskHealth {
            stalled,
            longest: stalled.max(self.remembered()),
            sync: has_median.then(|| syncs[syncs.len() / 2]),
            space: self.space(),
        }
    }

    /// The present wait for the log's device alone. A member whose other device stalls still votes and takes entries.
    pub(crate) fn log_stalled(&self) -> Duration {
        self.running(&self.log)
    }

    /// The age of the running operation, without the pauses of this process; zero if there is none.
    fn running(&self, stopwatch: &Stopwatch) -> Duration {
        let Some(begun) = *stopwatch.begun() else { return Duration::ZERO };
        let ran = self.presence.ran_since(begun);
        // A pause is noticed only from the next pulse on.
        let has_paused = begun.elapsed() > ran + self.timing.retry();
        if has_paused { ran.saturating_sub(self.timing.tick()) } else { ran }
    }

    /// The longest operation of the time in which other members may still decide by an earlier report. With a
    /// longer memory, a member that is ready again would still excuse the stall of another one.
    fn remembered(&self) -> Duration {
        let memory = self.timing.election + self.timing.tick();
        let recent = self.past.lock().longest.filter(|(_, at)| at.elapsed() < memory);
        recent.map_or(Duration::ZERO, |(took, _)| took)
    }

    /// See [`DiskHealth::space`].
    pub(crate) fn space(&self) -> Level {
        let is_starved = self.is_log_starved.load(Ordering::Relaxed);
        if is_starved { Level::Critical } else { self.volume.room().level }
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
        DiskWatch::new(SpaceWatch::for_tests(), Timing::new(100, 1000), Presence::new())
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
        advance(1250 * MS).await;
        assert_eq!(disk.read().longest, Duration::ZERO);
        disk.note_log(Activity::Ends { is_starved: true });
        assert_eq!(disk.read().space, Level::Critical);
        assert_eq!(DiskHealth::from(&HealthReport::from(disk.read())), disk.read());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_process_is_no_stall() {
        let disk = disk();
        disk.presence.pulse(Instant::now() + disk.timing.tick(), Duration::ZERO);
        write(&disk, 512, 700 * MS).await;
        assert_eq!(disk.read().longest, Duration::ZERO);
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
        advance(1000 * MS).await;
        assert_eq!(disk.read().stalled, 600 * MS);
    }
}
