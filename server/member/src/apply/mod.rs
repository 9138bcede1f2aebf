//! The applier: the only writer of the state.
//!
//! The applier takes committed entries in slices: it applies each entry, makes the result visible, tells the watchers,
//! then answers. This order is a promise: a caller that has the answer can read the result on this member. The applier
//! never waits for a client or a watcher, because a slow one would delay every write in the cluster. Between
//! slices it does bounded steps of physical compaction and hands checkpoints to the checkpointer.

mod at_once;
mod checkpoints;
pub(crate) mod feed;
#[cfg(any(test, feature = "testing"))]
mod forge;
pub(crate) mod lease_clock;
mod pins;
mod published;
mod requests;
mod rhythm;
pub(crate) mod state_samples;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvd_core::checkpoint::{Checkpoint, Meta};
use kvd_core::command::Entry;
use kvd_core::event::Event;
use kvd_core::ids::{Index, Revision};
use kvd_core::limits::{COMPACT_STEP_KEYS, READ_KEYS_AHEAD};
use kvd_core::meter::Cost;
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::{Applied, Fatal, Hold};
use kvd_core::snapshot::Capture;
use kvd_core::state::{CompactProgress, State};
use kvd_core::view::{Converted, Hole, ReadError, Sparse};
use kvd_storage::space::SpaceWatch;
use kvd_telemetry::metrics::ApplyMeters;
use kvd_telemetry::traces::Traces;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use self::pins::Pins;
pub(crate) use self::published::Published;
pub(crate) use self::rhythm::Rhythm;
use crate::apply::feed::{Changes, Feed};
use crate::apply::lease_clock::LeaseClock;
use crate::apply::state_samples::Samples;
use crate::budget::Budgets;
use crate::damage::Damage;
use crate::health::disk::Stopwatch;
use crate::limits::{
    APPLY_SLICE_ENTRIES, BRIEF_ANSWER_BYTES, ENTRY_BYTES_MIN, UNSEALED_WITHIN_BATCH_MAX,
};
use crate::threads::{Threads, Worker, drop_aside, serve_queue};

/// How much work may wait for the applier. openraft has one batch in flight; checkpoints and ticks are few.
const QUEUE: usize = 64;

/// Takes the answer of one entry.
pub(crate) enum Reply {
    /// This member proposed the entry, as the leader.
    Proposer(Box<dyn FnOnce(Applied) + Send>),
    /// This member forwarded the entry. It needs this answer only if the leader's does not arrive.
    Spare(Box<dyn FnOnce(Applied) + Send>),
    /// As one of these, but the answer would need a damaged value. So the entry is applied without one.
    Bare(Box<Self>),
}

impl Reply {
    fn is_proposer(&self) -> bool {
        match self {
            Self::Bare(reply) => reply.is_proposer(),
            reply => matches!(reply, Self::Proposer(_)),
        }
    }

    fn send(self, applied: Applied) {
        match self {
            Self::Proposer(reply) | Self::Spare(reply) => reply(applied),
            Self::Bare(reply) => reply.send(applied),
        }
    }
}

/// Committed entries, in order; with a reply if their answer is awaited here.
type Committed = VecDeque<(Entry, Option<Reply>)>;

/// Takes the entries that are left of a batch, because the first of them has met a damaged value.
type Reported = oneshot::Sender<Result<Committed, ApplyError>>;

/// Why the applier did not do what was requested.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ApplyError {
    /// The state can no longer be trusted. The member was told to stop.
    #[error(transparent)]
    Fatal(Arc<Fatal>),
    /// The applier failed earlier, or the process ends.
    #[error("the applier has stopped")]
    Stopped,
    /// A snapshot replaced the state that the request was meant for.
    #[error("the state was replaced")]
    Replaced,
    /// The request waits for a compaction that this member has not applied.
    #[error("revision {0} is not compacted")]
    NotCompacted(Revision),
}

/// Blocks that were read on another thread, and that others will replace.
pub(crate) enum Repack {
    /// Without the records that compaction has removed.
    Sparse(Sparse),
    /// With compressed values.
    Converted(Converted),
    /// With the records of a damaged block.
    Filled(Box<Hole>),
}

/// Requests to the applier.
pub(crate) enum Work {
    /// Apply committed entries, in order.
    Entries(Committed, Reported),
    /// Hand a checkpoint at the applied index to the checkpointer, unless one is on its way.
    Checkpoint(oneshot::Sender<Option<Meta>>),
    /// A checkpoint of the state with this generation became durable.
    Durable(u64, Meta),
    /// Replace blocks of the state with this generation.
    Repack(u64, Repack, oneshot::Sender<Result<bool, ApplyError>>),
    /// Capture the state at this moment, to be sent elsewhere.
    Capture(oneshot::Sender<Capture>),
    /// Replace the state by one received as a snapshot, under this generation.
    Install(u64, Box<State>, oneshot::Sender<()>),
}

/// A handle to the applier; clones share it.
#[derive(Clone)]
pub(crate) struct Applier {
    queue: mpsc::Sender<Work>,
    /// Belongs to its thread, which also frees the state.
    worker: Weak<Mutex<ApplyWorker>>,
    /// The one permit to apply entries outside the worker's thread.
    at_once: Arc<Semaphore>,
    published: Published,
    feed: Feed,
    samples: Samples,
    pins: Pins,
    stopwatch: Stopwatch,
    damage: Damage,
    #[cfg(any(test, feature = "testing"))]
    forge: forge::Forge,
}

/// Receivers of everything that is applied.
pub(crate) struct Followers {
    /// Follows the lifetime of leases.
    pub(crate) leases: LeaseClock,
    /// Hashes for the comparison with other members.
    pub(crate) samples: Samples,
    /// Metrics.
    pub(crate) meters: ApplyMeters,
    /// Records how long the entries of traced requests took.
    pub(crate) traces: Traces,
    /// Counts the memory of answers.
    pub(crate) budgets: Arc<Budgets>,
    /// Has the size of checkpoints, and learns of their contents.
    pub(crate) volume: Arc<SpaceWatch>,
    /// Runs while consensus waits for the applier's thread.
    pub(crate) stopwatch: Stopwatch,
    /// Repairs the values that entries need.
    pub(crate) damage: Damage,
}

#[cfg(test)]
impl Followers {
    /// Followers that sample every fourth index.
    pub(crate) fn for_tests() -> Self {
        Self {
            leases: LeaseClock::new(Duration::from_secs(1)),
            samples: Samples::new(4),
            meters: kvd_telemetry::metrics::Meters::default().apply,
            traces: Traces::default(),
            budgets: Budgets::for_tests(),
            volume: SpaceWatch::for_tests(),
            stopwatch: Stopwatch::default(),
            damage: Damage::new(Duration::ZERO),
        }
    }
}

/// Where the applier sends what must become durable, with the generation of the state: if that state is replaced
/// meanwhile, the answer is ignored.
pub(crate) type SendCheckpoint = Box<dyn FnMut(u64, Checkpoint) + Send>;

impl Applier {
    /// Starts the applier on a state. `send_checkpoint` must not block. Checkpoints are cut in this `rhythm`, or
    /// sooner. `fatal` is told why the member must stop.
    pub(crate) fn start(
        threads: Threads,
        mut state: State,
        send_checkpoint: SendCheckpoint,
        rhythm: Rhythm,
        fatal: Box<dyn Fn(Arc<Fatal>) + Send>,
        followers: Followers,
    ) -> Self {
        let Followers { leases, samples, meters, traces, budgets, volume, stopwatch, damage } =
            followers;
        let published = Published::new(state.publish());
        leases.load(&published.view());
        let (queue, work) = mpsc::channel(QUEUE);
        let (feed, pins) = (Feed::new(budgets.memory.clone()), Pins::default());
        #[cfg(any(test, feature = "testing"))]
        let forge = forge::Forge::default();
        let mut worker = ApplyWorker {
            threads,
            rhythm,
            checkpointed_at: state.applied().index,
            entry_bytes: 0,
            volume,
            state,
            published: published.clone(),
            feed: feed.clone(),
            send_checkpoint,
            generation: 0,
            checkpoint_in_flight: false,
            is_narrow: false,
            cache_bytes: 0,
            held: None,
            compaction_blocked: false,
            void: false,
            fatal,
            leases,
            meters,
            traces,
            budgets,
            samples: samples.clone(),
            pins: pins.clone(),
            #[cfg(any(test, feature = "testing"))]
            forge: forge.clone(),
        };
        worker.note_stored();
        worker.heed_memory();
        let worker = Arc::new(Mutex::new(worker));
        serve_queue(threads, "apply", work, Arc::clone(&worker));
        Self {
            queue,
            worker: Arc::downgrade(&worker),
            at_once: Arc::new(Semaphore::new(1)),
            published,
            feed,
            samples,
            pins,
            stopwatch,
            damage,
            #[cfg(any(test, feature = "testing"))]
            forge,
        }
    }
}

struct ApplyWorker {
    threads: Threads,
    rhythm: Rhythm,
    /// Index at which the last checkpoint was cut.
    checkpointed_at: Index,
    /// Bytes of the entries since then. They fill the log even if they change nothing.
    entry_bytes: u64,
    volume: Arc<SpaceWatch>,
    state: State,
    published: Published,
    feed: Feed,
    send_checkpoint: SendCheckpoint,
    /// The number of the current state; the first is zero.
    generation: u64,
    /// Only one checkpoint is in flight: the next is cut when this one is durable.
    checkpoint_in_flight: bool,
    /// Whether this member's clients write through a narrow window, because that checkpoint is overdue.
    is_narrow: bool,
    /// The limit that the state's cache has; zero before the first.
    cache_bytes: usize,
    /// openraft's batch that is reported as applied only once the checkpoint in flight is durable: until then openraft
    /// sends no more. Usually no entry is left of it, and its proposers already have their answers.
    held: Option<(Committed, Reported)>,
    /// A reader still uses data that compaction would remove; compaction is tried again after the next work.
    compaction_blocked: bool,
    /// Applying or compacting failed. The state may hold half an entry, so nothing may be made from it any more, least
    /// of all a checkpoint.
    void: bool,
    fatal: Box<dyn Fn(Arc<Fatal>) + Send>,
    leases: LeaseClock,
    meters: ApplyMeters,
    traces: Traces,
    budgets: Arc<Budgets>,
    samples: Samples,
    pins: Pins,
    #[cfg(any(test, feature = "testing"))]
    forge: forge::Forge,
}

impl Worker<Work> for ApplyWorker {
    fn handle(&mut self, work: Work) {
        if self.void {
            // The dropped channel tells the caller that the applier has stopped.
            return;
        }
        self.compaction_blocked = false;
        self.heed_memory();
        match work {
            Work::Entries(entries, done) => self.apply_batch(entries, done),
            Work::Checkpoint(done) => {
                let _asker_gone = done.send(self.checkpoint());
            }
            Work::Durable(generation, meta) if generation == self.generation => {
                // The state drops its copies of the rows, so this must be the checkpoint that was cut last.
                assert!(self.checkpoint_in_flight, "checkpoint {} is durable twice", meta.sequence);
                assert_eq!(
                    meta.applied.index, self.checkpointed_at,
                    "another checkpoint is in flight"
                );
                self.state.checkpointed(&meta);
                self.checkpoint_in_flight = false;
                if self.held.is_some() || self.is_narrow {
                    self.checkpoint();
                }
                self.go_on();
            }
            Work::Durable(..) => {}
            Work::Repack(generation, _, done) if generation != self.generation => {
                let _asker_gone = done.send(Err(ApplyError::Replaced));
            }
            Work::Repack(_, blocks, done) => {
                let merged = match blocks {
                    Repack::Sparse(sparse) => {
                        self.state.merge(sparse).map_err(|error| self.end(error))
                    }
                    Repack::Filled(hole) => self.state.fill(*hole).map_err(|error| self.end(error)),
                    Repack::Converted(converted) => {
                        self.state.convert(converted);
                        Ok(())
                    }
                };
                let is_due = self.state.is_full() || self.is_checkpoint_due();
                let _asker_gone = done.send(merged.map(|()| is_due));
            }
            Work::Capture(done) => {
                let _asker_gone = done.send(self.state.capture());
            }
            Work::Install(generation, state, done) => {
                let replaced = std::mem::replace(&mut self.state, *state);
                self.generation = generation;
                self.checkpointed_at = self.state.applied().index;
                self.checkpoint_in_flight = false;
                self.state.limit_cache(self.cache_bytes);
                self.note_stored();
                let view = self.state.publish();
                let revision = view.revision();
                self.leases.load(&view);
                self.published.publish(view);
                self.samples.clear();
                self.feed.push(revision, None);
                // Freeing its index and its store takes a while.
                drop_aside(self.threads, replaced);
                self.heed_backlog();
                self.go_on();
                let _openraft_gone = done.send(());
            }
        }
    }

    /// Physical compaction, a few keys at a time.
    fn idle(&mut self) -> bool {
        if self.compaction_blocked || self.void {
            return false;
        }
        match self.state.compact_step(COMPACT_STEP_KEYS) {
            Ok(CompactProgress::Blocked(oldest)) => {
                self.compaction_blocked = true;
                self.pins.blocked(Instant::now(), oldest);
                false
            }
            Ok(CompactProgress::Full) => {
                // If a checkpoint is in flight, compaction goes on when that one is durable.
                self.checkpoint().is_some()
            }
            Ok(progress) => {
                self.meters.compacted(self.state.take_swept_records());
                let goes_on = progress == CompactProgress::More;
                if self.pins.released(goes_on) && !goes_on {
                    // Publishes how much is alive now: there may be no write for a while, perhaps for want of room.
                    self.publish(Some(Vec::new()));
                }
                goes_on
            }
            Err(error) => {
                self.end(error);
                false
            }
        }
    }
}

impl ApplyWorker {
    fn apply_batch(&mut self, mut entries: Committed, done: Reported) {
        let bytes_max = self.quarters(UNSEALED_WITHIN_BATCH_MAX);
        let has_room = |state: &State, _: &Entry| state.unsealed_bytes() < bytes_max;
        let result = self.apply_while(&mut entries, has_room).map_err(|error| self.end(error));
        self.pins.set_compacting(self.state.is_compacting());
        if !self.void && self.is_checkpoint_due() {
            self.checkpoint();
        }
        if !self.void && self.is_ahead_of_disk() {
            self.held = Some((entries, done));
        } else {
            let _openraft_gone = done.send(result.map(|()| entries));
        }
    }

    /// Applies the entries that were held off, or lets openraft send more.
    fn go_on(&mut self) {
        match self.held.take() {
            Some((entries, done)) if entries.is_empty() => drop(done.send(Ok(entries))),
            Some((entries, done)) => self.apply_batch(entries, done),
            None => {}
        }
    }

    /// Applies an entry. An answer is built only if a client waits for it, and only if it is small and the memory is free.
    /// Otherwise the client's member builds it from history.
    fn apply_one(&mut self, entry: &Entry, reply: Option<&Reply>) -> Result<Applied, ReadError> {
        let committed = &self.budgets.committed;
        let limit = match reply {
            None => return self.state.apply_within(entry, None),
            Some(Reply::Bare(_)) => return self.state.apply_within(entry, Some(Cost::default())),
            Some(_) => Cost { keys: READ_KEYS_AHEAD as u64, ..Cost::TXN }
                .with_memory(committed.free_bytes().min(BRIEF_ANSWER_BYTES)),
        };
        let mut applied = self.state.apply_within(entry, Some(limit))?;
        match committed.try_take(applied.answer_bytes()) {
            Some(share) if share.bytes() == 0 => {}
            Some(share) => applied.hold = Hold(Some(Arc::new(share))),
            None => applied.drop_answer(),
        }
        Ok(applied)
    }

    /// Stops the member.
    fn end(&mut self, error: Fatal) -> ApplyError {
        self.void = true;
        let error = Arc::new(error);
        (self.fatal)(Arc::clone(&error));
        ApplyError::Fatal(error)
    }

    /// Applies and removes entries from the front, as long as `may` allows the next one, and it meets no damaged value.
    fn apply_while(
        &mut self,
        entries: &mut Committed,
        may: impl Fn(&State, &Entry) -> bool,
    ) -> Result<(), Fatal> {
        assert!(self.held.is_none(), "entries overtake a batch that waits for a checkpoint");
        let mut answers = Vec::new();
        let mut leases = Vec::new();
        while !entries.is_empty() {
            let slice_begun = std::time::Instant::now();
            let left = entries.len();
            let mut revisions = Some(Vec::new());
            while left - entries.len() < APPLY_SLICE_ENTRIES
                && entries.front().is_some_and(|(entry, _)| may(&self.state, entry))
                && let Some((entry, reply)) = entries.pop_front()
            {
                #[cfg(any(test, feature = "testing"))]
                let entry = self.forge.pass(entry);
                let _steps = self.traces.steps("apply", &entry.proposal);
                let begun = std::time::Instant::now();
                let mut applied = match self.apply_one(&entry, reply.as_ref()) {
                    Err(ReadError::Damaged(_)) => {
                        entries.push_front((entry, reply));
                        break;
                    }
                    applied => applied.map_err(ReadError::into_fatal)?,
                };
                self.meters.applied(entry.proposal.as_ref(), &applied, begun.elapsed());
                self.samples.note(&self.state);
                let bytes = entry.proposal.as_ref().map_or(0, |it| it.len() as u64);
                self.entry_bytes += bytes.max(ENTRY_BYTES_MIN);
                let events = std::mem::take(&mut applied.events);
                match &mut revisions {
                    Some(revisions) if !events.is_empty() => revisions.push(events),
                    // Also after skipped revisions, so that watchers which wait for one meet the compaction.
                    _ if applied.revision_before.is_some_and(|it| it < applied.revision) => {
                        revisions = None
                    }
                    _ => {}
                }
                let proposed_here = reply.as_ref().is_some_and(Reply::is_proposer);
                leases.extend(applied.leases.drain(..).map(|change| (change, proposed_here)));
                answers.extend(reply.map(|reply| (reply, applied)));
            }
            if entries.len() == left {
                break;
            }
            self.leases.follow(leases.drain(..));
            self.publish(revisions);
            self.meters.visible(slice_begun.elapsed());
            for (reply, applied) in answers.drain(..) {
                debug_assert!(
                    self.is_visible(applied.log_id.index),
                    "an answer comes before its View"
                );
                reply.send(applied);
            }
        }
        self.heed_backlog();
        Ok(())
    }

    /// Makes a slice visible, then tells the watchers. Without the events of all its revisions, they read it from history.
    fn publish(&mut self, revisions: Option<Vec<Vec<Event>>>) {
        assert!(!self.void, "a state that failed is published");
        let before = self.state.view();
        let view = self.state.publish();
        let revision = view.revision();
        let rights_changed = !Arc::ptr_eq(before.auth(), view.auth());
        if active(Mutant::EventBeforeApply) {
            let published = self.published.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(20)).await;
                published.publish(view);
            });
        } else {
            self.published.publish(view);
        }
        debug_assert!(self.is_visible(self.state.applied().index), "events come before their View");
        match revisions {
            Some(revisions) if !revisions.is_empty() => {
                let changes = self.feed.is_watched().then(|| Changes::new(revisions, before));
                self.feed.push(revision, changes);
            }
            Some(_) if !rights_changed => {}
            // If only rights have changed, there is nothing to deliver, but a watch may have to end.
            _ => self.feed.push(revision, None),
        }
    }

    /// For assertions only, because it takes a lock. They leave the mutant to the simulator.
    fn is_visible(&self, index: Index) -> bool {
        self.published.applied() >= index || active(Mutant::EventBeforeApply)
    }
}

#[cfg(test)]
mod tests;
