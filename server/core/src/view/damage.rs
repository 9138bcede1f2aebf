//! Repairs damaged blocks record by record.
//!
//! Members pack their blocks differently, but their records are equal. The key index knows the key and the length of each
//! record of a block, and the hash of each live key; the history knows the hash of each large value. A copy must have all
//! of these.
//!
//! An overwritten small value has no hash of its own. Its copy is verified by the sender's checksum, and by its key,
//! revision and length. A missing record that this member has compacted gets a stub without an entry.

use bytes::Bytes;

use super::{Access, ReadError, Record, View};
use crate::codec::decode_proposal;
use crate::command::{Command, CompareTarget};
use crate::compression::decompress_puts;
use crate::event::KeyValue;
use crate::ids::{ChangeId, LeaseId, Revision};
use crate::limits::INDEX_PAGE_KEYS;
use crate::mutants::{Mutant, active};
use crate::mvcc::Keys;
use crate::mvcc::history::DamagedBlock;
use crate::mvcc::index::{KeyEntry, Latest, Version};
use crate::mvcc::lost::is_kept;
use crate::outcome::{Fatal, Lost};
use crate::range::KeyRange;

/// The most blocks for which the key index is searched at once.
const HOLES_MAX: usize = 256;

/// A damaged block, with the records that were found for it so far. [`State::fill`](crate::state::State::fill) takes it
/// once none is missing.
#[derive(Clone, Debug)]
pub struct Hole {
    pub(crate) block: DamagedBlock,
    /// Each with its place in the block.
    pub(crate) records: Vec<(Record, u8)>,
    /// The stubs of the others.
    missing: Vec<(Record, u8)>,
}

/// A member's copy of a record, or the reason why it has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCopy {
    /// The bytes of the record, verified.
    Whole(Bytes),
    /// Its copy is damaged.
    Damaged,
    /// It has compacted the record, or knows that it is lost.
    Gone,
    /// It has not applied that revision.
    NotYet,
}

impl Hole {
    /// The first change of the block.
    pub fn first(&self) -> ChangeId {
        self.block.changes.start
    }

    /// The change after which the next hole begins.
    pub fn end(&self) -> ChangeId {
        self.block.changes.end
    }

    /// The stubs of the records that are missing, for [`Command::DeclareLost`](crate::command::Command::DeclareLost).
    pub fn stubs(&self) -> impl Iterator<Item = &Record> {
        self.missing.iter().map(|(stub, _)| stub)
    }

    /// Whether no record is missing.
    pub fn is_filled(&self) -> bool {
        self.missing.is_empty()
    }

    /// Takes the copy of a missing record, if it is right. Returns whether it was.
    pub fn offer(&mut self, change: ChangeId, bytes: Bytes) -> bool {
        let Ok(copy) = Record::decode(change, false, bytes) else { return false };
        let is_right = |stub: &Record| {
            let has_hash = [0, copy.live_hash()].contains(&stub.live_hash());
            stub.lost() == copy.lost()
                && stub.plain_bytes() == copy.bytes.len()
                && (has_hash || active(Mutant::WrongCopyTaken))
        };
        let at = self.missing.iter().position(|(stub, _)| stub.change == change && is_right(stub));
        let Some(at) = at else { return false };
        self.records.push((copy, self.missing.remove(at).1));
        true
    }

    /// Takes a value for these keys, if it makes a record with the hash of a missing one.
    fn offer_value(&mut self, keys: &KeyRange, value: &Bytes, lease: Option<LeaseId>) {
        let proven = self.stubs().filter(|stub| stub.live_hash() != 0);
        let kvs = proven.filter_map(|stub| Some((stub.change, stub.key_value().ok()?)));
        for (change, kv) in Vec::from_iter(kvs.filter(|(_, kv)| keys.contains(&kv.key))) {
            let kv = KeyValue { value: value.clone(), lease: lease.unwrap_or(kv.lease), ..kv };
            self.offer(change, Record::put(change, &kv).bytes);
        }
    }

    fn add(&mut self, key: &[u8], entry: &KeyEntry, version: Version) {
        let (change, place) = (version.change(), version.place());
        if version.is_tombstone() {
            return self.records.push((Record::tombstone(change, key), place));
        }
        let latest = entry.live().filter(|(newest, _)| *newest == version).map(|(_, it)| it);
        let hash = latest.map_or(self.block.hash, |latest| latest.row_hash);
        // An older put has these numbers too, unless the key was deleted since.
        let later = entry.versions().filter(|it| it.change() > change);
        let later = later.map(|it| (!it.is_tombstone()).then_some(1)).sum::<Option<i64>>();
        let older = later.zip(entry.live()).map(|(later, (_, newest))| Latest {
            create: newest.create,
            version: newest.version - later,
            ..Latest::default()
        });
        let latest = latest.or(older).unwrap_or_default();
        let kv = KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision: latest.create,
            mod_revision: change.main,
            version: latest.version,
            value: Bytes::new(),
            lease: latest.lease,
        };
        self.missing.push((Record::stub(change, &kv, hash, version.bytes()), place));
    }

    /// Fills in what needs no other member: the intact records, and stubs for those that no read may need any more.
    pub fn settle(&mut self, view: &View) {
        for record in std::mem::take(&mut self.block.intact) {
            self.offer(record.change, record.bytes);
        }
        let Keys { index, lost, .. } = &*view.parts.shared.read();
        self.missing.retain(|(stub, place)| {
            let is_compacted = !is_kept(index, stub, view.compacted());
            let settled = lost.get(stub.change).or(is_compacted.then_some(stub));
            self.records.extend(settled.map(|stub| (stub.clone(), *place)));
            settled.is_none()
        });
    }
}

impl View {
    /// Number of blocks that could not be read, and that are not repaired yet.
    pub fn damaged_count(&self) -> usize {
        self.parts.shared.history.damaged_count()
    }

    /// Number of values that are declared lost now, and not compacted.
    pub fn lost_count(&self) -> usize {
        self.parts.shared.read().lost.stubs().len()
    }

    /// So many lost values from a revision on. The last revision is complete, so that a caller can go on after it.
    pub fn lost(&self, from: Revision, count: usize) -> Vec<Lost> {
        let lost = &self.parts.shared.read().lost;
        let last = lost.stubs_from(from).take(count).last().map(|stub| stub.change.main);
        let listed = lost.stubs_from(from).take_while(|stub| Some(stub.change.main) <= last);
        listed.map(|stub| *stub.lost()).collect()
    }

    /// Some of the damaged blocks from a change on, in order. Reads from the disk, and visits all keys.
    pub fn holes(&self, from: ChangeId) -> Result<Vec<Hole>, Fatal> {
        let shared = &self.parts.shared;
        let blocks = shared.history.damaged_blocks(from, HOLES_MAX)?.into_iter();
        let hole = |block| Hole { block, records: Vec::new(), missing: Vec::new() };
        let mut holes: Vec<Hole> = blocks.map(hole).collect();
        let mut after = None;
        while !holes.is_empty() {
            let visit = |key: &std::sync::Arc<[u8]>, entry: &KeyEntry| {
                for version in entry.versions() {
                    let at = holes.partition_point(|hole| hole.end() <= version.change());
                    let has_it = |hole: &&mut Hole| hole.block.changes.contains(&version.change());
                    if let Some(hole) = holes.get_mut(at).filter(has_it) {
                        hole.add(key, entry, version);
                    }
                }
            };
            let (all, keys) = (KeyRange::all(), shared.read());
            after = keys.index.page(&all, after.as_deref(), INDEX_PAGE_KEYS, false, visit);
            if after.is_none() {
                break;
            }
        }
        holes.iter_mut().for_each(|hole| hole.settle(self));
        Ok(holes)
    }

    /// Offers the holes the values that a log entry with this payload puts or compares.
    pub fn offer_puts(&self, proposal: Bytes, holes: &mut [Hole]) {
        let Ok(mut proposal) = decode_proposal(proposal) else { return };
        let mut offer = |keys: &KeyRange, value: &Bytes, lease| {
            holes.iter_mut().for_each(|hole| hole.offer_value(keys, value, lease));
        };
        if let Command::Txn(txn) = &proposal.command {
            txn.each_compare(&mut |compare| {
                if let CompareTarget::Value(value) = &compare.target {
                    offer(&compare.range, value, None);
                }
            });
        }
        if decompress_puts(&mut proposal.command, self.dictionaries()).is_ok() {
            proposal.command.change_puts(&mut |put| {
                let lease = (!put.ignore_lease).then_some(put.lease);
                offer(&KeyRange::Key(put.key.clone()), &put.value, lease);
            });
        }
    }

    /// This member's copy of a put, for another member. Reads from the disk.
    pub fn copy(&self, change: ChangeId) -> Result<PeerCopy, Fatal> {
        if change.main > self.revision() {
            return Ok(PeerCopy::NotYet);
        }
        if self.parts.shared.read().lost.get(change).is_some() {
            return Ok(PeerCopy::Gone);
        }
        match self.parts.shared.history.find(change, Access::Disk) {
            Ok(Some(record)) if !record.is_stub() => Ok(PeerCopy::Whole(record.bytes)),
            Ok(_) => Ok(PeerCopy::Gone),
            Err(ReadError::Damaged(_)) => Ok(PeerCopy::Damaged),
            Err(error) => Err(error.into_fatal()),
        }
    }

    pub(super) fn is_lost(&self, record: &Record) -> bool {
        record.is_stub() || self.parts.shared.read().lost.get(record.change).is_some()
    }
}
