//! Commits checkpoints one after another. Each waits until the log covers it and there is room for it.
//!
//! A checkpoint is never ahead of this member's own durable log, because openraft would take such a state for
//! corruption: its meta is written only when the log is durable up to its index. A checkpoint that finds no room is
//! kept and retried, because a full device must never reach the store: its errors are final. If the store fails, the
//! checkpointer ends and the member must stop.
//!
//! [`Checkpointer::step`] never waits; [`Checkpointer::run`] is the body of a thread around it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Duration;

use kvd_core::checkpoint::{Checkpoint, CheckpointStore, Meta, StoreError};
use kvd_core::ids::LogId;
use parking_lot::{Condvar, Mutex};

/// Longest wait for the log or for room before the next check; a wake-up may end it earlier.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The connections between the checkpointer and the rest of the member.
pub struct Gates {
    /// The entry up to which the log is durable; `None` while the log is empty.
    pub durable: Box<dyn Fn() -> Option<LogId> + Send>,
    /// Whether this many bytes can be written. May release the ballast to make room.
    pub room: Box<dyn Fn(u64) -> bool + Send>,
    /// Receives the result of each attempt.
    pub report: Box<dyn FnMut(Report) + Send>,
}

/// The result of an attempt to commit.
#[derive(Debug)]
pub enum Report {
    /// The checkpoint is durable: the log may be purged up to it.
    Durable(Meta),
    /// There is no room; the checkpoint will be retried.
    NoSpace,
    /// The store failed; the member must stop.
    Failed(StoreError),
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do: no checkpoint has been handed over.
    Idle,
    /// The log is not durable up to the checkpoint yet.
    WaitsForLog,
    /// There is no room for the checkpoint yet.
    WaitsForSpace,
    /// A checkpoint was committed.
    Committed,
    /// No further checkpoint can be handed over, or the store failed.
    Stopped,
}

/// Writes checkpoints to a store.
pub struct Checkpointer {
    store: Arc<dyn CheckpointStore>,
    inbox: Receiver<Checkpoint>,
    pending: Option<Checkpoint>,
    gates: Gates,
    stopped: bool,
}

impl Checkpointer {
    /// Commits the checkpoints from `inbox`, a channel of capacity one, to `store`.
    pub fn new(store: Arc<dyn CheckpointStore>, inbox: Receiver<Checkpoint>, gates: Gates) -> Self {
        Self { store, inbox, pending: None, gates, stopped: false }
    }

    /// Does whatever can be done now, without waiting.
    pub fn step(&mut self) -> Step {
        if self.stopped {
            return Step::Stopped;
        }
        if self.pending.is_none() {
            match self.inbox.try_recv() {
                Ok(checkpoint) => self.pending = Some(checkpoint),
                Err(TryRecvError::Empty) => return Step::Idle,
                Err(TryRecvError::Disconnected) => return self.stop(),
            }
        }
        match self.pending.take() {
            Some(checkpoint) => self.attempt(checkpoint),
            None => Step::Idle,
        }
    }

    /// Steps until no checkpoint waits, the store has failed, or `wake` was closed.
    pub fn run(&mut self, wake: &Wake) {
        while !wake.is_closed() {
            let seen = wake.seen();
            match self.step() {
                Step::WaitsForLog | Step::WaitsForSpace => wake.wait(seen, LOOK_AGAIN),
                Step::Committed => {}
                Step::Idle | Step::Stopped => return,
            }
        }
    }

    fn attempt(&mut self, checkpoint: Checkpoint) -> Step {
        let applied = checkpoint.meta.applied;
        // Entries of a later term at lower indexes will be replaced by a received state.
        let is_covered = (self.gates.durable)()
            .is_some_and(|durable| durable >= applied && durable.index >= applied.index);
        if !is_covered {
            self.pending = Some(checkpoint);
            return Step::WaitsForLog;
        }
        if !(self.gates.room)(needed_bytes(&checkpoint)) {
            return self.wait_for_space(checkpoint);
        }
        match self.store.commit(&checkpoint) {
            Ok(()) => {
                (self.gates.report)(Report::Durable(checkpoint.meta));
                Step::Committed
            }
            Err(StoreError::NoSpace) => self.wait_for_space(checkpoint),
            Err(error) => {
                (self.gates.report)(Report::Failed(error));
                self.stop()
            }
        }
    }

    fn wait_for_space(&mut self, checkpoint: Checkpoint) -> Step {
        self.pending = Some(checkpoint);
        (self.gates.report)(Report::NoSpace);
        Step::WaitsForSpace
    }

    fn stop(&mut self) -> Step {
        self.stopped = true;
        Step::Stopped
    }
}

/// Room without which a checkpoint is not begun, so that it does not fill the device in vain at each attempt. The store
/// may ask for more.
fn needed_bytes(checkpoint: &Checkpoint) -> u64 {
    crate::space::stored(
        checkpoint.blocks.iter().map(|(_, block)| block.encoded_len() as u64).sum(),
    )
}

/// Wakes a waiting checkpointer when the log became durable, room was made, or the member stops.
#[derive(Debug, Default)]
pub struct Wake {
    state: Mutex<WakeState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct WakeState {
    calls: u64,
    closed: bool,
    /// Whether a wait has begun since the last wake-up. Otherwise each frame of the log would cost a system call here.
    awaited: bool,
}

impl Wake {
    /// No wake-up has happened yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Signals that something the checkpointer may wait for has changed.
    pub fn wake(&self) {
        let mut state = self.state.lock();
        state.calls += 1;
        if std::mem::take(&mut state.awaited) {
            self.changed.notify_all();
        }
    }

    /// Signals that the member stops: a checkpoint that still waits is abandoned.
    pub fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_all();
    }

    /// Whether the member stops, or its state was replaced.
    pub fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    fn seen(&self) -> u64 {
        self.state.lock().calls
    }

    /// Waits for a wake-up after `seen`, but no longer than `limit`.
    fn wait(&self, seen: u64, limit: Duration) {
        let mut state = self.state.lock();
        state.awaited = true;
        let quiet = |state: &mut WakeState| state.calls == seen && !state.closed;
        // The caller checks again in either case, so the reason for the end of the wait does not matter.
        self.changed.wait_while_for(&mut state, quiet, limit);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};
    use std::thread;

    use kvd_core::checkpoint::conformance;
    use kvd_core::checkpoint::mem::{Fault, MemStore};
    use kvd_core::ids::{Index, MemberId, Term};

    use super::*;

    struct Scene {
        store: Arc<MemStore>,
        durable: Arc<Mutex<Option<LogId>>>,
        room: Arc<Mutex<bool>>,
        send: SyncSender<Checkpoint>,
        reports: Receiver<Report>,
        checkpointer: Checkpointer,
    }

    fn scene() -> Scene {
        let store = Arc::new(MemStore::new());
        let (durable, room) = (Arc::new(Mutex::new(None)), Arc::new(Mutex::new(true)));
        let (send, inbox) = sync_channel(1);
        let (report, reports) = channel();
        let gates = Gates {
            durable: Box::new({
                let durable = Arc::clone(&durable);
                move || *durable.lock()
            }),
            room: Box::new({
                let room = Arc::clone(&room);
                move |_bytes| *room.lock()
            }),
            report: Box::new(move |message| report.send(message).unwrap()),
        };
        let checkpointer = Checkpointer::new(store.clone(), inbox, gates);
        Scene { store, durable, room, send, reports, checkpointer }
    }

    fn draft(sequence: u64) -> Checkpoint {
        let id = sequence.to_string();
        let row = kvd_core::checkpoint::Table::Lease;
        conformance::checkpoint(sequence).row(row, id, "row").rows(sequence).build()
    }

    fn log_id(term: u64, index: u64) -> Option<LogId> {
        Some(LogId { term: Term(term), node: MemberId(9), index: Index(index) })
    }

    #[test]
    fn a_checkpoint_is_never_ahead_of_the_durable_log() {
        let mut scene = scene();
        assert_eq!(scene.checkpointer.step(), Step::Idle);
        scene.send.send(draft(1)).unwrap();
        assert_eq!(scene.checkpointer.step(), Step::WaitsForLog);
        // Entries of an older term do not cover it, even at higher indexes.
        *scene.durable.lock() = log_id(1, 500);
        assert_eq!(scene.checkpointer.step(), Step::WaitsForLog);
        *scene.durable.lock() = log_id(2, 99);
        assert_eq!(scene.checkpointer.step(), Step::WaitsForLog);
        // Entries of a newer leader at lower indexes do not cover it either.
        *scene.durable.lock() = log_id(3, 99);
        assert_eq!(scene.checkpointer.step(), Step::WaitsForLog);
        assert_eq!(scene.store.commits(), 0);
        *scene.durable.lock() = log_id(2, 100);
        assert_eq!(scene.checkpointer.step(), Step::Committed);
        let report = scene.reports.try_recv().unwrap();
        assert!(matches!(report, Report::Durable(meta) if meta == draft(1).meta));
        assert_eq!(scene.store.meta().unwrap(), Some(draft(1).meta));
    }

    #[test]
    fn a_full_device_delays_a_checkpoint() {
        let mut scene = scene();
        *scene.durable.lock() = log_id(2, 100);
        *scene.room.lock() = false;
        scene.send.send(draft(1)).unwrap();
        assert_eq!(scene.checkpointer.step(), Step::WaitsForSpace);
        assert!(matches!(scene.reports.try_recv().unwrap(), Report::NoSpace));
        *scene.room.lock() = true;
        scene.store.fail_next(Fault::NoSpace);
        assert_eq!(scene.checkpointer.step(), Step::WaitsForSpace, "the store has the last word");
        assert_eq!(scene.checkpointer.step(), Step::Committed);
    }

    #[test]
    fn a_failed_store_ends_it() {
        let mut scene = scene();
        *scene.durable.lock() = log_id(2, 100);
        scene.store.fail_next(Fault::Failed);
        scene.send.send(draft(1)).unwrap();
        assert_eq!(scene.checkpointer.step(), Step::Stopped);
        assert!(matches!(scene.reports.try_recv().unwrap(), Report::Failed(_)));
        assert_eq!(scene.checkpointer.step(), Step::Stopped, "for good");
    }

    #[test]
    fn a_run_wakes_and_ends() {
        let Scene { store, durable, send, reports, mut checkpointer, .. } = scene();
        let wake = Wake::new();
        send.send(draft(1)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| checkpointer.run(&wake));
            *durable.lock() = log_id(2, 200);
            wake.wake();
        });
        assert!(matches!(reports.recv().unwrap(), Report::Durable(_)));
        // The next checkpoint waits for a log entry that never comes, until the member stops.
        send.send(draft(3)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| checkpointer.run(&wake));
            wake.close();
        });
        assert_eq!(store.commits(), 1);
    }
}
