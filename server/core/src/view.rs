//! An immutable snapshot of everything applied up to one entry. Every read uses one; a clone is cheap.
//!
//! Physical compaction waits for Views that are older than the compaction mark, so keep a View only while it is in use.
//! Leases and sessions are not part of the snapshot: copying a million leases for each View would stop everything, so
//! they are read as they are now.

mod answers;
mod damage;
mod foresee;
mod pieces;
mod sources;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use crate::auth::Auth;
use crate::checkpoint::Table;
use crate::codec::{Format, encode_auth};
use crate::command::{AlarmKind, ClusterVersion, Membership, RangeQuery};
use crate::compression::{Compressor, Dictionaries};
use crate::event::{Event, EventKind, KeyValue};
use crate::ids::{ChangeId, Index, LeaseId, LogId, MemberId, Revision};
use crate::lease::table::{Lease, LeaseInfo, LeaseTerms};
use crate::limits::{ANSWER_BYTES_AHEAD, ANSWER_OP_BYTES, KEY_WORK, READ_TXN_PASSES};
use crate::meter::{Cost, Meter};
use crate::mvcc::block::Stored;
use crate::mvcc::encoded::Tag;
use crate::mvcc::range::Count;
use crate::mvcc::read::{Reader, Step};
use crate::mvcc::{Shared, hash};
use crate::outcome::{Fatal, Lost, RangeAnswer, Rejection};
use crate::quota::Quotas;
use crate::sessions::{RequestCounts, SharedSessions};
use crate::tables::{Members, Tables, row_hash};

pub use self::answers::EncodedAnswer;
pub use self::damage::{Hole, PeerCopy};
pub use self::pieces::{EncodedKvs, EncodedRange, KvPieces};
pub use self::sources::Sources;
pub use crate::mvcc::hash::{KvHash, record_key};
pub use crate::mvcc::history::{Access, BlockUse, Converted, Run, Scrubbed, Sparse};
pub use crate::mvcc::record::Record;
pub use crate::outcome::ReadError;

/// The result of a query: an answer or a refusal, unless the device failed or may not be asked.
pub type QueryResult<T> = Result<Result<T, Rejection>, ReadError>;

/// The continuous hashes of the state, equal on all members at the same index. One hash can't both be recomputed from a
/// stored state and cover all of history, so there are two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateHash {
    /// Sum over all live rows.
    pub live: u64,
    /// Chain over all records ever applied.
    pub history: u64,
}

impl StateHash {
    /// Both hashes combined into 32 bits, as in the answer of etcd's Hash call: CRC-32C over their big-endian bytes.
    pub fn folded(self) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.live.to_be_bytes()), &self.history.to_be_bytes())
    }
}

/// Shared by all Views with the same compaction mark; its reference count shows whether one of them still exists.
#[derive(Debug)]
pub(crate) struct Mark {
    pub(crate) compacted: Option<Revision>,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) parts: Arc<ViewParts>,
    /// See [`View::asked_by`].
    caller: Option<Weak<()>>,
    /// See [`View::metered`].
    meter: Option<Arc<Meter>>,
    omitted: Option<Arc<BTreeSet<ChangeId>>>,
}

#[derive(Clone, Debug)]
pub(crate) struct ViewParts {
    pub(crate) shared: Arc<Shared>,
    pub(crate) mark: Arc<Mark>,
    pub(crate) at: LogId,
    pub(crate) revision: Revision,
    pub(crate) membership: Arc<(Option<LogId>, Membership)>,
    pub(crate) tables: Tables,
    pub(crate) hash: StateHash,
    pub(crate) live_keys: u64,
    pub(crate) live_bytes: u64,
    pub(crate) lease_bytes: u64,
    pub(crate) requests: RequestCounts,
    pub(crate) sessions: SharedSessions,
}

impl View {
    pub(crate) fn of(parts: Arc<ViewParts>) -> Self {
        Self { parts, caller: None, meter: None, omitted: None }
    }

    /// The same View for a file that lacks these changes. It counts as compacted, because its history would be wrong.
    pub(crate) fn omitting(self, changes: BTreeSet<ChangeId>) -> Self {
        Self { omitted: Some(Arc::new(changes)), ..self }
    }

    /// The same View, but the meter counts its reads of keys, and stops them with a [`ReadError::Miss`] at its limit.
    pub fn metered(mut self, meter: &Arc<Meter>) -> Self {
        self.meter = Some(Arc::clone(meter));
        self
    }

    /// The same View, but long reads from it stop with a [`ReadError::Miss`] once `caller` is dropped.
    pub fn asked_by(mut self, caller: &Arc<()>) -> Self {
        self.caller = Some(Arc::downgrade(caller));
        self
    }

    /// The last entry that it includes.
    pub fn at(&self) -> LogId {
        self.parts.at
    }

    /// How many requests with an id are remembered.
    pub fn request_counts(&self) -> RequestCounts {
        self.parts.requests
    }

    /// The store's revision.
    pub fn revision(&self) -> Revision {
        self.parts.revision
    }

    /// The compaction mark; `None` if the store was never compacted.
    pub fn compacted(&self) -> Option<Revision> {
        if self.omitted.is_some() { Some(self.revision()) } else { self.parts.mark.compacted }
    }

    /// Answers a Range.
    pub fn range(
        &self,
        query: &RangeQuery,
        access: Access,
    ) -> Result<Result<RangeAnswer, Rejection>, ReadError> {
        self.reader(access).range(query, Count::Range)
    }

    /// Like [`View::range`], but returns the keys encoded, for callers that only send them.
    pub fn range_encoded(
        &self,
        query: &RangeQuery,
        access: Access,
    ) -> Result<Result<EncodedRange, Rejection>, ReadError> {
        let (reader, now) = (self.reader(access), self.revision().into());
        let found = reader.range_encoded(query, now, Tag::KVS, ANSWER_BYTES_AHEAD)?;
        Ok(found.map(|found| EncodedRange {
            kvs: EncodedKvs::new(self, query, found.kvs),
            more: found.more,
            count: found.count,
        }))
    }

    /// Like [`View::range`], but stops at the limit, so `count` is only a lower bound. Use it to read a large range in
    /// pages without counting the whole range for each page.
    pub fn range_uncounted(
        &self,
        query: &RangeQuery,
        access: Access,
    ) -> Result<Result<RangeAnswer, Rejection>, ReadError> {
        self.reader(access).range(query, Count::Visited)
    }

    /// The limit of a transaction that only reads. It holds up no write, so it may also pass over the whole store a few
    /// times.
    pub fn read_txn_limit(&self) -> Cost {
        let (keys, bytes) = (READ_TXN_PASSES * self.records(), READ_TXN_PASSES * self.live_bytes());
        Cost {
            keys: Cost::TXN.keys + 2 * keys,
            work: Cost::TXN.work + KEY_WORK * keys + bytes,
            ..Cost::ANY
        }
    }

    /// Hashes history like etcd's HashKV; zero means the latest revision.
    pub fn hash_kv(
        &self,
        revision: i64,
        access: Access,
    ) -> Result<Result<KvHash, Rejection>, ReadError> {
        hash::hash_kv(&self.reader(access), revision)
    }

    /// Visits the changes of revisions `from` to `to`, both included, in order, until `visit` stops it.
    ///
    /// With [`Access::Memory`] it can miss after it has visited some events: continue after the last of them.
    pub fn scan(
        &self,
        from: Revision,
        to: Revision,
        access: Access,
        visit: &mut dyn FnMut(Event) -> ControlFlow<()>,
    ) -> Result<Result<(), Rejection>, ReadError> {
        self.scan_with_losses(ChangeId { main: from, sub: 0 }, to, access, &mut |event| {
            event.map(&mut *visit).map_err(ReadError::Lost)
        })
    }

    /// The same from any change on, for a visitor that decides what a put with a lost value means to it.
    pub fn scan_with_losses(
        &self,
        from: ChangeId,
        to: Revision,
        access: Access,
        visit: &mut dyn FnMut(Result<Event, Box<Lost>>) -> Step,
    ) -> Result<Result<(), Rejection>, ReadError> {
        if Some(from.main) < self.compacted() {
            return Ok(Err(Rejection::Compacted));
        }
        let to = to.min(self.revision());
        self.parts.shared.history.scan(
            from,
            to,
            access,
            &mut |record| match self.event(record)? {
                Some(_) if self.is_lost(record) => visit(Err(record.lost())),
                Some(event) => visit(Ok(event)),
                None => Ok(ControlFlow::Continue(())),
            },
        )?;
        Ok(Ok(()))
    }

    /// Neighbouring blocks after that change that `is_wanted` picks; [`State::merge`] packs them again. `None` if there
    /// are no more. Reads from the disk.
    ///
    /// [`State::merge`]: crate::state::State::merge
    pub fn sparse_after(
        &self,
        after: Option<ChangeId>,
        is_wanted: &dyn Fn(BlockUse) -> bool,
    ) -> Result<Option<Sparse>, ReadError> {
        self.parts.shared.history.sparse_after(after, is_wanted)
    }

    /// Verifies the values in about this many blocks from a change on; begin with one block. With a compressor, it also
    /// makes compressed copies of plain blocks for [`State::convert`]. Reads from the disk.
    ///
    /// [`State::convert`]: crate::state::State::convert
    pub fn scrub(
        &self,
        from: ChangeId,
        blocks: usize,
        compressor: Option<&Compressor>,
    ) -> Result<Scrubbed, ReadError> {
        let is_plain = |block: &Stored| matches!(block, Stored::Plain(_));
        self.parts.shared.history.scrub(from, blocks, compressor, self.dictionaries(), &is_plain)
    }

    /// The same, but it makes copies of the blocks that need a removed dictionary. `None` if there are no such blocks.
    pub fn recompress(
        &self,
        from: ChangeId,
        blocks: usize,
        compressor: &Compressor,
    ) -> Result<Option<Scrubbed>, ReadError> {
        let (history, dictionaries) = (&self.parts.shared.history, self.dictionaries());
        let is_removed = |id| dictionaries.get(id).is_none();
        let needs_one = |block: &Stored| matches!(block, Stored::Compressed(block) if block.dictionary().is_some_and(is_removed));
        let scrub = || history.scrub(from, blocks, Some(compressor), dictionaries, &needs_one);
        history.used_dictionaries().into_iter().any(is_removed).then(scrub).transpose()
    }

    /// The next records from a change on that a finished compaction would have left, and where to continue. Begin with
    /// one block. The result doesn't depend on how far physical compaction is.
    pub fn run(&self, from: ChangeId, blocks: usize, access: Access) -> Result<Run, ReadError> {
        let mut run = self.parts.shared.history.run(from, blocks, access)?;
        if run.next.is_some_and(|next| next.main > self.revision()) {
            run.next = None;
        }
        let mut error = None;
        run.records.retain(|record| {
            record.change.main <= self.revision()
                && self.omitted.as_ref().is_none_or(|it| !it.contains(&record.change))
                && self.outlives_compaction(record).unwrap_or_else(|fatal| {
                    error = Some(fatal);
                    false
                })
        });
        if let Some(lost) = run.records.iter().find(|record| self.is_lost(record)) {
            return Err(ReadError::Lost(lost.lost()));
        }
        error.map_or(Ok(run), |fatal| Err(fatal.into()))
    }

    /// Compaction keeps the newest change of each key up to the mark. If that is a deletion, it is kept only exactly at
    /// the mark, for watchers that start there.
    pub(crate) fn outlives_compaction(&self, record: &Record) -> Result<bool, Fatal> {
        let Some(compacted) = self.compacted().filter(|mark| record.change.main <= *mark) else {
            return Ok(true);
        };
        let kv = key_value(record)?;
        let keys = self.parts.shared.read();
        let newest = keys.index.get(&kv.key).and_then(|entry| entry.at(compacted));
        let is_newest = newest.is_some_and(|newest| newest.change() == record.change);
        Ok(is_newest && (!record.tombstone || record.change.main == compacted))
    }

    /// The key before the event: its state one revision earlier, or `None` if it didn't exist then, or if that revision is
    /// compacted or its value lost.
    pub fn previous(&self, event: &Event, access: Access) -> Result<Option<KeyValue>, ReadError> {
        let prev = event.prev.filter(|_| self.has_before(event.change));
        match prev.map(|prev| self.reader(access).value_of(prev)).transpose() {
            Err(ReadError::Lost(_)) => Ok(None),
            read => read,
        }
    }

    /// The bytes of that key's wire form. The index knows them.
    pub fn previous_bytes(&self, event: &Event) -> Option<u64> {
        let prev = event.prev.filter(|_| self.has_before(event.change))?;
        let keys = self.parts.shared.read();
        let version = keys.index.get(&event.kv.key)?.at(prev.main)?;
        keys.lost.get(prev).is_none().then(|| version.bytes())
    }

    /// The continuous hashes after the last entry that it includes.
    pub fn state_hash(&self) -> StateHash {
        self.parts.hash
    }

    /// One hash of the state as a file for operators has it: without the secret of tokens.
    pub fn file_hash(&self) -> u64 {
        let (StateHash { live, history }, mut auth) = (self.parts.hash, Auth::clone(self.auth()));
        let live = live.wrapping_sub(row_hash(Table::Auth, &[], &encode_auth(&auth)));
        auth.forget_token_key();
        live.wrapping_add(row_hash(Table::Auth, &[], &encode_auth(&auth))) ^ history.rotate_left(32)
    }

    /// The oldest format of a data directory that can hold this state.
    pub fn format(&self) -> Format {
        if self.lost_count() > 0 {
            return Format::of_rows(Table::Lost);
        }
        if !self.dictionaries().is_empty() || self.parts.shared.history.saved_bytes() > 0 {
            return Format::of_rows(Table::Dictionary);
        }
        if !self.quotas().is_empty() {
            return Format::of_rows(Table::Quota);
        }
        if **self.auth() == Auth::default() { Format::First } else { Format::of_rows(Table::Auth) }
    }

    /// The members table.
    pub fn members(&self) -> &Members {
        &self.parts.tables.members
    }

    /// The membership in force and the entry that put it into force.
    pub fn membership(&self) -> &(Option<LogId>, Membership) {
        &self.parts.membership
    }

    /// Active alarms.
    pub fn alarms(&self) -> &BTreeSet<(MemberId, AlarmKind)> {
        &self.parts.tables.alarms
    }

    /// The cluster version, once it is set.
    pub fn cluster_version(&self) -> Option<ClusterVersion> {
        self.parts.tables.cluster_version
    }

    /// Users and roles.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.parts.tables.auth
    }

    /// The quotas of prefixes and users, with their usage.
    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.parts.tables.quotas
    }

    /// The dictionaries that entries may use.
    pub fn dictionaries(&self) -> &Arc<Dictionaries> {
        &self.parts.tables.dictionaries
    }

    /// Whether this member now stores a value that needs the dictionary.
    pub fn uses_dictionary(&self, id: Index) -> bool {
        self.parts.shared.history.uses_dictionary(id)
    }

    /// Bytes of the dictionaries that this member has in memory now, including removed ones that it still needs.
    pub fn dictionary_bytes(&self) -> usize {
        self.parts.shared.history.dictionary_bytes()
    }

    /// The target version of an announced downgrade, if there is one.
    pub fn downgrade(&self) -> Option<ClusterVersion> {
        self.parts.tables.downgrade
    }

    /// A lease with its keys, as it is now.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.parts.shared.read().leases.info(id)
    }

    /// Bytes of memory that an answer with the keys of a lease would take now.
    pub fn lease_answer_bytes(&self, id: LeaseId) -> u64 {
        let keys = self.parts.shared.read();
        let of = |lease: &Lease| 2 * lease.key_bytes + ANSWER_OP_BYTES * lease.keys.len() as u64;
        keys.leases.get(id).map_or(0, of)
    }

    /// The terms of a lease, if it exists now.
    pub fn lease_terms(&self, id: LeaseId) -> Option<LeaseTerms> {
        self.parts.shared.read().leases.get(id).map(|lease| lease.terms)
    }

    /// All leases as they are now, by id.
    pub fn leases(&self) -> Vec<(LeaseId, LeaseTerms)> {
        let keys = self.parts.shared.read();
        keys.leases.iter().map(|(id, lease)| (id, lease.terms)).collect()
    }

    /// Bytes of the records that compaction has not removed.
    pub fn live_bytes(&self) -> u64 {
        self.parts.live_bytes
    }

    /// The same after compression, with the dictionaries. Writes and compaction since this View can make it inexact.
    pub fn stored_bytes(&self) -> u64 {
        let saved = self.parts.shared.history.saved_bytes();
        self.parts.live_bytes.saturating_sub(saved) + self.dictionary_bytes() as u64
    }

    /// [`Self::live_bytes`] with the size of leases: etcd's dbSizeInUse, which the quota limits.
    pub fn in_use_bytes(&self) -> u64 {
        self.parts.live_bytes + self.parts.lease_bytes
    }

    /// Records that compaction has not removed: one for each revision of a key.
    pub fn records(&self) -> u64 {
        self.parts.shared.history.live_records()
    }

    /// Live keys.
    pub fn count(&self) -> u64 {
        self.parts.live_keys
    }

    pub(crate) fn reader(&self, access: Access) -> Reader<'_> {
        let mut reader = Reader::new(&self.parts.shared, self.revision(), self.compacted(), access);
        (reader.caller, reader.meter) = (self.caller.as_ref(), self.meter.as_deref());
        reader
    }

    /// The event of a record, or `None` if it is compacted. At the mark itself only the newest change of each key is
    /// kept; the result doesn't depend on how far physical compaction is.
    fn event(&self, record: &Record) -> Result<Option<Event>, ReadError> {
        let kv = key_value(record)?;
        let change = record.change;
        let keys = self.parts.shared.read();
        let entry = keys.index.get(&kv.key);
        if Some(change.main) <= self.compacted() {
            let newest = entry.and_then(|entry| entry.at(change.main));
            if newest.is_none_or(|newest| newest.change() != change) {
                return Ok(None);
            }
        }
        let prev = entry.and_then(|entry| entry.before(change));
        let prev = prev.filter(|_| self.has_before(change));
        let kind = if record.tombstone { EventKind::Delete } else { EventKind::Put };
        Ok(Some(Event { kind, kv, change, prev }))
    }

    /// Whether the revision before that change can still be read.
    fn has_before(&self, change: ChangeId) -> bool {
        self.compacted().is_none_or(|compacted| compacted < change.main)
    }
}

fn key_value(record: &Record) -> Result<KeyValue, Fatal> {
    record.key_value().map_err(|error| Fatal::Store(format!("record {}: {error}", record.change)))
}
