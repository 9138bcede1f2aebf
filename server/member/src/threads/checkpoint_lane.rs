//! Takes checkpoints from the applier to the live store: each state has its own checkpointer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvd_core::checkpoint::{Checkpoint, CheckpointStore, Meta};
use kvd_core::ids::LogId;
use kvd_storage::checkpointer::{Checkpointer, Gates, Report, Step, Wake};
use kvd_storage::log::RaftLog;
use kvd_storage::space::SpaceWatch;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::fatal::FatalSignal;
use crate::health::disk::{DiskWatch, Stopwatch};
use crate::threads::log_lane::SyncDelay;
use crate::threads::{BEHIND, ReaderPool, Threads};

/// How often a simulated checkpointer checks whether it can go on.
const LOOK: Duration = Duration::from_millis(10);

/// The last durable entry of this member's log. No checkpoint goes beyond it: with a state ahead of its own log, the
/// member could not start again.
pub(crate) type DurableLog = Arc<dyn Fn() -> Option<LogId> + Send + Sync>;

/// A checkpoint was lost on its way. Later ones would lack its rows, so the member stops.
#[derive(Debug, thiserror::Error)]
enum LaneError {
    #[error("a checkpoint could not be handed over: {0}")]
    NotTaken(Box<TrySendError<Checkpoint>>),
    #[error("durable checkpoints are not followed up")]
    NotFollowedUp,
}

/// Starts checkpointers and hands checkpoints to the current one; clones share it.
#[derive(Clone)]
pub(crate) struct CheckpointLane {
    inner: Arc<SharedLane>,
}

struct SharedLane {
    threads: Threads,
    /// A new state need not wait for the last checkpoint of the one before.
    pool: ReaderPool,
    delay: SyncDelay,
    durable_log: DurableLog,
    volume: Arc<SpaceWatch>,
    /// Checkpoints that became durable, with the generation of their state.
    durable: mpsc::Sender<(u64, Meta)>,
    fatal: FatalSignal,
    present: Mutex<Option<Present>>,
    /// The number of states so far, which is the next one's generation.
    generations: Arc<AtomicU64>,
    /// Runs while a checkpoint cannot go on.
    stuck: OnceLock<Stopwatch>,
    /// Runs while a simulated device delays a step.
    probe: OnceLock<Stopwatch>,
}

struct Present {
    generation: u64,
    checkpoints: SyncSender<Checkpoint>,
    wake: Arc<Wake>,
    /// Has a thread commit the checkpoint that waits.
    start: Box<dyn Fn() + Send>,
}

impl CheckpointLane {
    pub(crate) fn new(
        threads: Threads,
        delay: SyncDelay,
        durable_log: DurableLog,
        volume: Arc<SpaceWatch>,
        durable: mpsc::Sender<(u64, Meta)>,
        fatal: FatalSignal,
    ) -> Self {
        let (present, generations) = (Mutex::new(None), Arc::default());
        let inner = SharedLane {
            threads,
            pool: ReaderPool::of(threads, "checkpoint", 2, BEHIND),
            delay,
            durable_log,
            volume,
            durable,
            fatal,
            present,
            generations,
            stuck: OnceLock::new(),
            probe: OnceLock::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Records here how long checkpoints cannot go on. Call it before the first [`Self::replace`].
    pub(crate) fn record_waits(&self, watch: &DiskWatch) {
        self.inner.stuck.get_or_init(|| watch.checkpoint.clone());
        self.inner.probe.get_or_init(|| watch.state_probe.clone());
    }

    /// Lets checkpoints go on as soon as the log is durable up to them.
    pub(crate) fn follow(&self, log: &RaftLog) {
        let lane = Arc::downgrade(&self.inner);
        log.on_durable_advance(Box::new(move |_log_id| {
            if let Some(inner) = lane.upgrade()
                && let Some(present) = &*inner.present.lock()
            {
                present.wake.wake();
            }
        }));
    }

    /// Sends later checkpoints to this store; returns their generation, which is zero for the first store. Uncommitted
    /// checkpoints of the generation before are given up: they must not end up in the new store.
    ///
    /// Must be called before the applier takes the state: a checkpoint of a generation that the lane does not know yet
    /// would be lost, and with it the rows that the next one does not repeat.
    pub(crate) fn replace(&self, store: Arc<dyn CheckpointStore>) -> u64 {
        let generation = self.inner.generations.fetch_add(1, Ordering::Relaxed);
        let (checkpoints, inbox) = sync_channel(1);
        let wake = Arc::new(Wake::new());
        let checkpointer = Checkpointer::new(store, inbox, self.gates(generation));
        let (pool, woken) = (self.inner.pool.clone(), Arc::clone(&wake));
        let start: Box<dyn Fn() + Send> = match self.inner.threads {
            Threads::Os => {
                let checkpointer = Arc::new(Mutex::new(checkpointer));
                Box::new(move || {
                    let (checkpointer, wake) = (Arc::clone(&checkpointer), Arc::clone(&woken));
                    pool.spawn(move || checkpointer.lock().run(&wake));
                })
            }
            Threads::Simulated => {
                let delay = Arc::clone(&self.inner.delay);
                let probe = self.inner.probe.get().cloned().unwrap_or_default();
                tokio::spawn(step_regularly(checkpointer, woken, delay, probe));
                Box::new(|| {})
            }
        };
        let present = Present { generation, checkpoints, wake, start };
        let mut slot = self.inner.present.lock();
        if let Some(before) = slot.replace(present) {
            before.wake.close();
        }
        generation
    }

    /// Hands over a checkpoint. Never blocks, because the applier has one in flight at most.
    pub(crate) fn send(&self, generation: u64, checkpoint: Checkpoint) {
        let slot = self.inner.present.lock();
        // If the state was replaced meanwhile, its checkpoint is not needed.
        let Some(present) = slot.as_ref().filter(|present| present.generation == generation) else {
            return;
        };
        match present.checkpoints.try_send(checkpoint) {
            Ok(()) => (present.start)(),
            Err(error) => self.inner.fatal.raise(LaneError::NotTaken(Box::new(error))),
        }
    }

    fn gates(&self, generation: u64) -> Gates {
        let log = Arc::clone(&self.inner.durable_log);
        let (room, volume) = (Arc::clone(&self.inner.volume), Arc::clone(&self.inner.volume));
        let (durable, fatal) = (self.inner.durable.clone(), self.inner.fatal.clone());
        let generations = Arc::clone(&self.inner.generations);
        // A checkpoint is tried again after every sync of the log, but this is logged only once.
        let is_told = AtomicBool::new(false);
        let stuck = self.inner.stuck.get().cloned().unwrap_or_default();
        // The checkpoint of an earlier state is given up.
        stuck.stop();
        Gates {
            durable: Box::new(move || log()),
            room: Box::new(move |bytes| room.make_room(bytes)),
            report: Box::new(move |report| match report {
                Report::Durable(meta) => {
                    stuck.stop();
                    volume.end_checkpoint();
                    // Writes may wait for this measurement.
                    let _measured_again_soon = volume.measure();
                    if is_told.swap(false, Ordering::Relaxed) {
                        tracing::info!("there is free space for checkpoints again");
                    }
                    if durable.try_send((generation, meta)).is_err() {
                        fatal.raise(LaneError::NotFollowedUp);
                    }
                }
                Report::NoSpace => {
                    stuck.start();
                    volume.note_shortage();
                    volume.note_failed_write();
                    volume.make_room_for_file();
                    if !is_told.swap(true, Ordering::Relaxed) {
                        tracing::warn!("no free space for a checkpoint; retrying until there is");
                    }
                }
                // The folder of a replaced state may be gone already.
                Report::Failed(error) if generations.load(Ordering::Relaxed) > generation + 1 => {
                    tracing::debug!(%error, "a checkpoint of a replaced state failed");
                }
                Report::Failed(error) => fatal.raise(error),
            }),
        }
    }
}

/// The device's delay also stands for the probe of the data directory, which has a thread in production.
async fn step_regularly(
    mut checkpointer: Checkpointer,
    wake: Arc<Wake>,
    delay: SyncDelay,
    probe: Stopwatch,
) {
    while !wake.is_closed() && checkpointer.step() != Step::Stopped {
        let takes = delay();
        if !takes.is_zero() {
            probe.start();
            tokio::time::sleep(takes).await;
            probe.stop();
        }
        tokio::time::sleep(LOOK).await;
    }
}
