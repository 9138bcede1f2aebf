//! The replicated state. One writer applies entries, and all others read it through [`View`]s.
//!
//! What [`State::apply`] does depends only on the state and the entry, not on clocks, random numbers or configuration;
//! otherwise members would differ. Nothing is durable here: [`State::checkpoint`] returns what a checkpoint must write.

mod check;
mod commands;
mod dictionaries;
mod import;
mod keys;
mod leases;
mod open;
mod quick;
mod quotas;
mod rehearsal;
mod requests;

use std::sync::{Arc, Weak};

use bytes::Bytes;

use self::commands::{Done, Wanted};
use self::leases::lease_row;
use self::quotas::Ledger;
use crate::checkpoint::{Checkpoint, CheckpointStore, Meta, Table};
use crate::codec::{decode_proposal, encode_lease};
use crate::command::{Command, Entry, Membership};
use crate::compression::decompress_puts;
use crate::ids::{LogId, Revision};
use crate::limits::{COMPACT_BLOCKS_MAX, LEASE_BYTES};
use crate::meter::Cost;
use crate::mvcc::Shared;
use crate::mvcc::compact::{self, Sweep};
use crate::outcome::{Applied, Fatal, ReadError, Response};
use crate::sessions::SharedSessions;
use crate::snapshot::Capture;
use crate::tables::{Rows, Tables};
use crate::view::{Converted, Hole, Mark, Record, Sparse, StateHash, View, ViewParts};

pub use crate::mvcc::compact::CompactProgress;

/// Resources of this member that the state may use; they don't affect replicated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The most bytes of blocks kept in memory, in addition to those that are not yet durable.
    pub cache_bytes: usize,
}

impl Options {
    /// For tools, and for a member until it has applied its memory limit.
    pub const DEFAULT: Self = Self { cache_bytes: 32 << 20 };
}

/// The replicated state machine of one member: keys with their history, leases, members, alarms, users, quotas and
/// sessions.
///
/// Its owner repeats three steps, each at its own pace:
///
/// ```text
///   apply(entry)    changes the state in memory; readers see nothing yet
///   publish()       -> a View with all applied entries
///   checkpoint()    -> rows for the store; checkpointed() once they are durable
/// ```
///
/// Invariants, which [`State::check`] verifies from scratch:
/// - The index names exactly the live records of the history, and none is newer than the revision.
/// - A key names a lease if and only if that lease names the key.
/// - The live hash is the sum over all live keys and rows.
/// - The compaction mark is at most the revision.
/// - Each quota counts the versions that a finished compaction would leave.
#[derive(Debug)]
pub struct State {
    /// History, key index and leases. Views read them while entries are applied, and ignore newer revisions.
    shared: Arc<Shared>,
    applied: LogId,
    membership: Arc<(Option<LogId>, Membership)>,
    revision: Revision,
    compacted: Option<Revision>,
    /// See [`StateHash::history`].
    history_hash: u64,
    /// Copied on write, so a View keeps the tables of its moment.
    tables: Tables,
    ledger: Ledger,
    sessions: SharedSessions,
    /// The hash of the rows of tables, leases and sessions, and their changes since the last checkpoint.
    rows: Rows,
    /// Sequence of the last checkpoint that was handed out.
    sequence: u64,
    /// The physical compaction in progress.
    sweep: Option<Sweep>,
    /// See [`State::take_swept_records`].
    swept_records: u64,
    /// Marks of Views from before the last compaction.
    old_marks: Vec<Weak<Mark>>,
    /// The last published View.
    view: View,
}

impl State {
    /// Opens the last checkpoint of a store, verifies it and rebuilds the key index.
    pub fn open(store: Arc<dyn CheckpointStore>, options: Options) -> Result<Self, Fatal> {
        open::open(store, options)
    }

    /// Applies one committed entry, in memory, with its whole answer or without one. See [`State::apply_within`].
    pub fn apply(&mut self, entry: &Entry, want_response: bool) -> Result<Applied, Fatal> {
        self.apply_within(entry, want_response.then_some(Cost::ANY)).map_err(ReadError::into_fatal)
    }

    /// Applies one committed entry, in memory. `answer` limits what building the answer may cost; beyond it, the outcome
    /// is [`AnswerNotKept`](crate::outcome::Rejection::AnswerNotKept). With `None`, no client waits here, and a success
    /// can have an empty response. Whether the entry succeeds, and all that it changes, never depends on `answer`.
    ///
    /// After [`ReadError::Damaged`] nothing has changed, and the entry may be applied again. After any other error the
    /// state must not be used any more.
    pub fn apply_within(
        &mut self,
        entry: &Entry,
        answer: Option<Cost>,
    ) -> Result<Applied, ReadError> {
        if entry.log_id.index <= self.applied.index {
            let (at, applied) = (entry.log_id, self.applied);
            let reason = format!("entry {at} was applied before: at {applied}");
            return Err(Fatal::Invariant(reason).into());
        }
        if let Some(membership) = &entry.membership {
            self.set_membership(entry.log_id, membership);
        }
        let before = self.revision;
        let mut applied = self.result_of(entry.log_id, Done::nothing(Response::None));
        if let Some(bytes) = &entry.proposal {
            let mut proposal = decode_proposal(bytes.clone())
                .map_err(|error| Fatal::Entry { at: entry.log_id, reason: error.to_string() })?;
            let work_max = proposal.work_max.unwrap_or(u64::MAX);
            let wanted = Wanted { work_max, asked: answer, kept: None, writer: None };
            self.rehearse(&proposal, wanted)?;
            let decompressed = decompress_puts(&mut proposal.command, &self.tables.dictionaries);
            applied = match (decompressed, proposal.request_id) {
                (Err(rejection), _) => self.result_of(entry.log_id, rejection.into()),
                (Ok(()), Some(id)) => self.once(entry.log_id, id, &proposal, wanted)?,
                (Ok(()), None) => {
                    let done = self.perform(entry.log_id.index, &proposal, wanted)?;
                    self.result_of(entry.log_id, done)
                }
            };
            let publishes = matches!(proposal.command, Command::Publish(_));
            applied.members_changed = publishes && applied.outcome.is_ok();
        }
        applied.revision_before = (!applied.repeated).then_some(before);
        applied.members_changed |= entry.membership.is_some();
        self.applied = entry.log_id;
        Ok(applied)
    }

    /// The result of an entry that did this.
    fn result_of(&self, log_id: LogId, done: Done) -> Applied {
        let Done { outcome, events, changed, leases, .. } = done;
        Applied { events, changed, leases, ..Applied::new(log_id, self.revision, outcome) }
    }

    /// Makes all applied entries visible to readers.
    pub fn publish(&mut self) -> View {
        if self.view.parts.mark.compacted != self.compacted {
            self.old_marks.push(Arc::downgrade(&self.view.parts.mark));
        }
        self.view = self.current_view();
        self.view.clone()
    }

    /// The last published View.
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// The last entry applied.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The membership in force and the entry that brought it.
    pub fn membership(&self) -> &(Option<LogId>, Membership) {
        &self.membership
    }

    /// The store's revision and its compaction mark, published or not.
    pub fn revision_and_compacted(&self) -> (Revision, Option<Revision>) {
        (self.revision, self.compacted)
    }

    /// The continuous hashes after the last applied entry, published or not. Cheap: both are kept up to date.
    pub fn hash(&self) -> StateHash {
        let keys = self.shared.read().index.hash();
        StateHash { live: keys.wrapping_add(self.rows.hash()), history: self.history_hash }
    }

    /// The rows that a checkpoint of the current state must write; the caller writes it elsewhere while more entries
    /// are applied. If writing fails for lack of space, write the same checkpoint again: the next one doesn't repeat
    /// its content.
    pub fn checkpoint(&mut self) -> Checkpoint {
        self.sequence += 1;
        let part = self.shared.history.checkpoint(self.sequence, &self.tables.dictionaries);
        let mut rows = self.rows.take();
        rows.extend(part.rows);
        let meta = Meta {
            sequence: self.sequence,
            blocks: part.block_count,
            rows: self.rows.count() + part.row_count,
            ..self.meta()
        };
        Checkpoint { meta, blocks: part.blocks, rows, freed: part.freed }
    }

    /// Captures the current state, to be sent to another member. All applied entries must be published.
    pub fn capture(&self) -> Capture {
        assert_eq!(self.view.at(), self.applied, "the history is as new as the meta and the rows");
        Capture::new(self.view.clone(), self.meta(), self.all_rows())
    }

    /// Describes the state as the first checkpoint of another store, which counts its blocks and rows itself.
    fn meta(&self) -> Meta {
        Meta {
            sequence: 1,
            applied: self.applied,
            membership: (*self.membership).clone(),
            revision: self.revision,
            compacted: self.compacted,
            live_hash: self.hash().live,
            history_hash: self.history_hash,
            blocks: 0,
            rows: 0,
        }
    }

    /// The rows of all tables that are the same on all members.
    fn all_rows(&self) -> Vec<(Table, Bytes, Bytes)> {
        let mut rows = self.tables.rows();
        let keys = self.shared.read();
        let leases = keys.leases.iter();
        let leases =
            leases.map(|(id, lease)| (Table::Lease, lease_row(id), encode_lease(lease.terms)));
        rows.extend(leases.chain(keys.lost.rows()));
        rows.extend(self.sessions.lock().rows());
        rows
    }

    /// Changes [`Options::cache_bytes`].
    pub fn limit_cache(&self, bytes: usize) {
        self.shared.history.limit_cache(bytes);
    }

    /// Asks the store to write the last checkpoint without pauses.
    pub fn hurry_checkpoint(&self) {
        self.shared.history.hurry_checkpoint(self.sequence);
    }

    /// Tells the state that this checkpoint is durable: its blocks can leave memory, and those it freed are forgotten.
    pub fn checkpointed(&mut self, meta: &Meta) {
        self.shared.history.checkpointed(meta.sequence);
    }

    /// Runs one bounded step of physical compaction.
    pub fn compact_step(&mut self, keys_max: usize) -> Result<CompactProgress, Fatal> {
        let (Some(sweep), Some(compacted)) = (&self.sweep, self.compacted) else {
            return Ok(CompactProgress::Done);
        };
        if self.is_full() {
            return Ok(CompactProgress::Full);
        }
        self.old_marks.retain(|mark| mark.strong_count() > 0);
        let own = self.view.parts.mark.compacted;
        let pins = self.old_marks.iter().filter_map(Weak::upgrade).map(|mark| mark.compacted);
        if let Some(oldest) = pins.chain((own != self.compacted).then_some(own)).min() {
            return Ok(CompactProgress::Blocked(oldest.unwrap_or_default()));
        }
        let (rest, removed) = compact::step(&self.shared, sweep.clone(), compacted, keys_max)?;
        self.sweep = rest;
        self.swept_records += removed;
        Ok(if self.sweep.is_some() { CompactProgress::More } else { CompactProgress::Done })
    }

    /// The number of records that physical compaction has removed since the last call.
    pub fn take_swept_records(&mut self) -> u64 {
        std::mem::take(&mut self.swept_records)
    }

    /// Packs sparse blocks again. The next checkpoint writes the new blocks and frees the old ones.
    pub fn merge(&mut self, sparse: Sparse) -> Result<(), Fatal> {
        self.relocate(self.shared.history.merge(sparse)?)
    }

    /// Replaces a damaged block by its records, which must all be there. The next checkpoint writes the new block and
    /// frees the old one.
    pub fn fill(&mut self, hole: Hole) -> Result<(), Fatal> {
        let Hole { block, records, .. } = hole;
        self.relocate(self.shared.history.refill(&block, records)?)
    }

    /// Tells the index of the new places of records in their blocks.
    fn relocate(&self, moved: Vec<(Record, u8)>) -> Result<(), Fatal> {
        let mut keys = self.shared.write();
        for (record, place) in moved {
            let key = record.key_value().map_err(|error| Fatal::Store(error.to_string()))?.key;
            if !keys.index.relocate(&key, record.change, place) {
                let change = record.change;
                return Err(Fatal::Invariant(format!("no key has change {change}, which lives")));
            }
        }
        Ok(())
    }

    /// Replaces plain blocks by compressed ones. The next checkpoint writes the new blocks and frees the old ones.
    pub fn convert(&mut self, converted: Converted) {
        self.shared.history.convert(converted);
    }

    /// Whether so many blocks are marked or replaced that a checkpoint is needed before more are.
    pub fn is_full(&self) -> bool {
        self.shared.history.marked_blocks() >= COMPACT_BLOCKS_MAX
    }

    /// The most bytes of tombstones that deleting all keys would add to the history.
    pub fn tombstone_bytes(&self) -> u64 {
        self.shared.read().index.tombstone_bytes()
    }

    /// Number of leases.
    pub fn lease_count(&self) -> u64 {
        self.shared.read().leases.count()
    }

    /// Whether physical compaction still has work.
    pub fn is_compacting(&self) -> bool {
        self.sweep.is_some()
    }

    /// Bytes of history that are not yet durable; they decide when the next checkpoint is made.
    pub fn unsealed_bytes(&self) -> u64 {
        self.shared.history.unsealed_bytes()
    }

    /// Verifies every invariant of the state; the time grows with its size.
    pub fn check(&self) -> Result<(), Fatal> {
        check::check(self)
    }

    fn set_membership(&mut self, log_id: LogId, membership: &Membership) {
        self.tables.set_membership(membership, &mut self.rows);
        self.membership = Arc::new((Some(log_id), membership.clone()));
    }

    /// A View with all applied entries.
    fn current_view(&self) -> View {
        let old = &self.view.parts.mark;
        let mark = match old.compacted == self.compacted {
            true => Arc::clone(old),
            false => Arc::new(Mark { compacted: self.compacted }),
        };
        let hash = self.hash();
        let keys = self.shared.read();
        let parts = ViewParts {
            shared: Arc::clone(&self.shared),
            mark,
            at: self.applied,
            revision: self.revision,
            membership: Arc::clone(&self.membership),
            tables: self.tables.clone(),
            hash,
            live_keys: keys.index.live_keys(),
            live_bytes: keys.index.bytes(),
            lease_bytes: keys.leases.count() * LEASE_BYTES,
            requests: self.sessions.lock().counts(),
            sessions: self.sessions.clone(),
        };
        View::of(Arc::new(parts))
    }
}
