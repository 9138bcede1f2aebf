//! An ordered index in memory from each key to its changes, without values.
//!
//! Its tree also counts live keys, so a range can be counted without visiting it. Besides the versions of each key, the
//! index keeps data that would otherwise cost a read: create revision, version, lease and row hash of the newest
//! version, the size of every record, and sums over all keys.

use std::ops::Bound;
use std::sync::Arc;

use thin_vec::ThinVec;

use super::tree::{Counted, Live, Tree};
use crate::ids::{ChangeId, LeaseId, Revision};
use crate::limits::{INDEX_PAGE_KEYS, TOMBSTONE_BYTES};
use crate::meter;
use crate::mutants::{Mutant, active};
use crate::outcome::Fatal;
use crate::range::KeyRange;

/// One change of a key: 16 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// Main revision; the lowest four bits are the record's position in its block.
    main_and_place: u64,
    sub: u32,
    /// Size of the record; the highest bit says whether it is a tombstone.
    bytes_and_tombstone: u32,
}

const PLACE_BITS: u32 = 4;
const TOMBSTONE: u32 = 1 << 31;

impl Version {
    pub(crate) fn new(change: ChangeId, place: u8, tombstone: bool, bytes: usize) -> Self {
        let bytes = u32::try_from(bytes).unwrap_or(TOMBSTONE - 1).min(TOMBSTONE - 1);
        Self {
            main_and_place: change.main.0.cast_unsigned() << PLACE_BITS | u64::from(place),
            sub: change.sub,
            bytes_and_tombstone: bytes | if tombstone { TOMBSTONE } else { 0 },
        }
    }

    pub(crate) fn change(self) -> ChangeId {
        ChangeId { main: self.main(), sub: self.sub }
    }

    pub(crate) fn main(self) -> Revision {
        Revision((self.main_and_place >> PLACE_BITS).cast_signed())
    }

    pub(crate) fn place(self) -> u8 {
        u8::try_from(self.main_and_place & 0xf).expect("four bits")
    }

    fn set_place(&mut self, place: u8) {
        self.main_and_place = self.main_and_place & !0xf | u64::from(place);
    }

    pub(crate) fn is_tombstone(self) -> bool {
        self.bytes_and_tombstone & TOMBSTONE != 0
    }

    pub(crate) fn bytes(self) -> u64 {
        u64::from(self.bytes_and_tombstone & !TOMBSTONE)
    }
}

/// A point in history: after so many changes of a revision. An operation of a transaction reads at such a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) revision: Revision,
    pub(crate) changes: u32,
}

impl From<Revision> for Moment {
    /// The end of a revision.
    fn from(revision: Revision) -> Self {
        Self { revision, changes: u32::MAX }
    }
}

impl Moment {
    fn sees(self, version: Version) -> bool {
        (version.main(), version.sub) < (self.revision, self.changes)
    }
}

/// Data of a key's newest put; all zero if the newest change is a tombstone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Latest {
    pub(crate) create: Revision,
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
    pub(crate) row_hash: u64,
}

/// All changes of one key that compaction has not removed.
#[derive(Clone, Debug)]
pub(crate) struct KeyEntry {
    newest: Version,
    past: Past,
}

#[derive(Clone, Debug)]
enum Past {
    Any {
        latest: Latest,
        older: ThinVec<Version>,
    },
    /// The only change before a tombstone. So a delete of a million keys allocates nothing here.
    BeforeTombstone([Version; 1]),
}

/// A live key in a page of the index.
#[derive(Clone, Debug)]
pub(crate) struct LiveKey {
    pub(crate) key: Arc<[u8]>,
    pub(crate) version: Version,
    /// `None` if `version` is not the key's newest, and then the record must be read for this data.
    pub(crate) latest: Option<Latest>,
}

const _: () = assert!(size_of::<KeyEntry>() <= 56, "56 keys and entries are to fit into 4 KiB");

impl KeyEntry {
    /// The newest change at that moment; it can be a tombstone.
    pub(crate) fn at(&self, moment: impl Into<Moment>) -> Option<Version> {
        let moment = moment.into();
        if moment.sees(self.newest) {
            return Some(self.newest);
        }
        let after = self.older().partition_point(|version| moment.sees(*version));
        Some(self.older()[after.checked_sub(1)?])
    }

    fn older(&self) -> &[Version] {
        match &self.past {
            Past::Any { older, .. } => older,
            Past::BeforeTombstone(older) => older,
        }
    }

    fn latest(&self) -> Latest {
        match self.past {
            Past::Any { latest, .. } => latest,
            Past::BeforeTombstone(_) => Latest::default(),
        }
    }

    /// The change that a watcher gets as the previous one: the key one revision earlier, or `None` if this change
    /// created the key.
    pub(crate) fn before(&self, change: ChangeId) -> Option<ChangeId> {
        let at = self.at(Revision(change.main.0 - 1))?;
        // This is called for each version, and a key can have any number of them.
        let creates = if self.newest.change() < change {
            Some(self.newest)
        } else {
            let after = self.older().partition_point(|version| version.change() < change);
            after.checked_sub(1).map(|last| self.older()[last])
        };
        let creates = creates.is_none_or(|version| version.is_tombstone());
        (!at.is_tombstone() && !creates).then(|| at.change())
    }

    /// The newest put, if the key is live.
    pub(crate) fn live(&self) -> Option<(Version, Latest)> {
        (!self.newest.is_tombstone()).then(|| (self.newest, self.latest()))
    }

    pub(crate) fn versions(&self) -> impl DoubleEndedIterator<Item = Version> {
        self.older().iter().copied().chain([self.newest])
    }

    /// The puts that a compaction at this mark keeps, each with the revision that superseded it. The result does not
    /// depend on how far physical compaction is.
    pub(crate) fn kept_puts(
        &self,
        compacted: Option<Revision>,
    ) -> impl Iterator<Item = (Version, Option<Revision>)> {
        let superseded = self.versions().skip(1).map(|next| Some(next.main())).chain([None]);
        self.versions().zip(superseded).filter(move |(version, superseded)| {
            !version.is_tombstone() && (superseded.is_none() || *superseded > compacted)
        })
    }

    fn live_at(&self, moment: Moment) -> Option<(Version, Option<Latest>)> {
        let version = self.at(moment)?;
        let latest = (version == self.newest).then(|| self.latest());
        (!version.is_tombstone()).then_some((version, latest))
    }
}

impl Live for KeyEntry {
    fn is_live(&self) -> bool {
        !self.newest.is_tombstone()
    }

    /// The revision that has created or deleted the key.
    fn since(&self) -> u64 {
        let since = if self.is_live() { self.latest().create } else { self.newest.main() };
        since.0.cast_unsigned()
    }
}

/// The index over all keys.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    keys: Tree<KeyEntry>,
    /// The highest revision of any change. A reader at or above it sees every key's newest change.
    newest: Revision,
    live_keys: u64,
    live_key_bytes: u64,
    bytes: u64,
    hash: u64,
}

impl KeyIndex {
    pub(crate) fn get(&self, key: &[u8]) -> Option<&KeyEntry> {
        self.keys.get(key).map(|(_, entry)| entry)
    }

    /// The index's own copy of the key, to share it instead of copying it.
    pub(crate) fn shared_key(&self, key: &[u8]) -> Option<Arc<[u8]>> {
        self.keys.get(key).map(|(key, _)| Arc::clone(key))
    }

    /// Live keys.
    pub(crate) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    /// The most bytes that deleting all keys would add to the store, which has each key in a block and in its outline.
    pub(crate) fn tombstone_bytes(&self) -> u64 {
        2 * self.live_key_bytes + TOMBSTONE_BYTES * self.live_keys()
    }

    /// Bytes of all records in the index.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sum of the row hashes of all live keys.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<[u8]>, &KeyEntry)> {
        self.keys.iter()
    }

    /// The keys that begin with a prefix, live or not.
    pub(crate) fn under(&self, prefix: &[u8]) -> impl Iterator<Item = &KeyEntry> {
        let from = self.keys.iter_from(Bound::Included(prefix));
        from.take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, entry)| entry)
    }

    /// Adds a key's newest change; `latest` is all zero for a tombstone.
    pub(crate) fn push(&mut self, key: &[u8], version: Version, latest: Latest) {
        self.bytes += version.bytes();
        self.hash = self.hash.wrapping_add(latest.row_hash);
        self.live_keys += u64::from(!version.is_tombstone());
        self.live_key_bytes += u64::from(!version.is_tombstone()) * key.len() as u64;
        self.newest = self.newest.max(version.main());
        let entry = KeyEntry { newest: version, past: Past::Any { latest, older: ThinVec::new() } };
        let replaced = self.keys.insert(key, entry, |old, new| old.push(new.newest, latest));
        if let Some((newest, latest)) = replaced {
            self.hash = self.hash.wrapping_sub(latest.row_hash);
            self.live_keys -= u64::from(!newest.is_tombstone());
            self.live_key_bytes -= u64::from(!newest.is_tombstone()) * key.len() as u64;
        }
    }

    /// Whether a reader at this moment sees the newest change of every key.
    pub(crate) fn is_newest(&self, moment: Moment) -> bool {
        (moment.revision, moment.changes) >= (self.newest, u32::MAX)
    }

    /// One step of counting the keys of a range, after `after`, that are live at that moment. It visits only the neighbours
    /// of the range's ends, and of keys that were created or deleted later.
    pub(crate) fn live_count(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        moment: Moment,
    ) -> Counted {
        if range.is_empty() {
            return Counted::default();
        }
        let whole = moment.revision.0 - i64::from(moment.changes < u32::MAX);
        let was_live = |entry: &KeyEntry| entry.at(moment).is_some_and(|it| !it.is_tombstone());
        let counted = self.keys.count(
            bounds(range, after),
            (whole.max(0).cast_unsigned(), was_live),
            INDEX_PAGE_KEYS,
        );
        meter::visited(counted.visited);
        counted
    }

    /// Updates the position of a change within its block. Returns false if the key doesn't have that change.
    pub(crate) fn relocate(&mut self, key: &[u8], change: ChangeId, place: u8) -> bool {
        self.keys.update(key, |entry| entry.relocate(change, place)) == Some(true)
    }

    /// Verifies the order and the counts of the tree.
    pub(crate) fn check(&self) -> Result<(), Fatal> {
        self.keys.check()
    }

    /// Visits up to `keys_max` keys of the range after `after`, live or not, and returns the key after which to
    /// continue. With `skips_dead`, long runs of deleted keys are left out and cost nothing.
    pub(crate) fn page<'a>(
        &'a self,
        range: &KeyRange,
        after: Option<&[u8]>,
        keys_max: usize,
        skips_dead: bool,
        mut visit: impl FnMut(&'a Arc<[u8]>, &'a KeyEntry),
    ) -> Option<Arc<[u8]>> {
        if range.is_empty() {
            return None;
        }
        if let KeyRange::Key(key) = range {
            if let Some((key, entry)) = self.keys.get(key) {
                visit(key, entry);
            }
            return None;
        }
        let (start, end) = bounds(range, after);
        let mut visited = 0;
        for (key, entry) in self.keys.iter_from(start).skipping_dead_nodes(skips_dead) {
            if is_behind(end, key) {
                break;
            }
            meter::visited(1);
            visit(key, entry);
            visited += 1;
            if visited == keys_max {
                return Some(Arc::clone(key));
            }
        }
        None
    }

    /// Visits a page of the keys that are live at that moment.
    pub(crate) fn live_page(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        keys_max: usize,
        moment: Moment,
        mut visit: impl FnMut(LiveKey),
    ) -> Option<Arc<[u8]>> {
        self.page(range, after, keys_max, self.is_newest(moment), |key, entry| {
            if let Some((version, latest)) = entry.live_at(moment) {
                visit(LiveKey { key: Arc::clone(key), version, latest });
            }
        })
    }

    /// The key, if it is live at that revision.
    pub(crate) fn live_key(&self, key: &[u8], revision: Revision) -> Option<LiveKey> {
        let (key, entry) = self.keys.get(key)?;
        let (version, latest) = entry.live_at(revision.into())?;
        Some(LiveKey { key: Arc::clone(key), version, latest })
    }

    /// Compacts up to `keys_max` keys after `after`, and returns the key after which to continue. Removed changes are
    /// added to `dropped`.
    pub(crate) fn compact_page(
        &mut self,
        after: Option<&[u8]>,
        keys_max: usize,
        compacted: Revision,
        dropped: &mut Vec<Version>,
    ) -> Option<Arc<[u8]>> {
        let first = dropped.len();
        let mut page = Vec::new();
        let next = self.page(&KeyRange::all(), after, keys_max, false, |key, entry| {
            if entry.reaches(compacted) {
                page.push(Arc::clone(key));
            }
        });
        for key in page {
            if self.keys.update(&key, |entry| entry.compact(compacted, dropped)) == Some(true) {
                self.keys.remove(&key);
            }
        }
        self.bytes -= dropped[first..].iter().map(|version| version.bytes()).sum::<u64>();
        next
    }
}

impl KeyEntry {
    /// Adds the newest change and returns the one that it replaces.
    fn push(&mut self, version: Version, latest: Latest) -> (Version, Latest) {
        assert!(self.newest.change() < version.change(), "a key's changes are appended in order");
        let replaced = (std::mem::replace(&mut self.newest, version), self.latest());
        self.past = if version.is_tombstone() && self.older().is_empty() {
            Past::BeforeTombstone([replaced.0])
        } else {
            let mut older = self.take_older();
            if older.len() == older.capacity() {
                // Most keys have few versions, and all keys together may have millions: doubling would waste much.
                older.reserve_exact(1 + older.len() / 4);
            }
            older.push(replaced.0);
            Past::Any { latest, older }
        };
        replaced
    }

    /// Leaves only the newest change.
    fn take_older(&mut self) -> ThinVec<Version> {
        let only_newest = Past::Any { latest: self.latest(), older: ThinVec::new() };
        match std::mem::replace(&mut self.past, only_newest) {
            Past::Any { older, .. } => older,
            Past::BeforeTombstone(older) => older.into(),
        }
    }

    fn relocate(&mut self, change: ChangeId, place: u8) -> bool {
        let older: &mut [Version] = match &mut self.past {
            Past::Any { older, .. } => older,
            Past::BeforeTombstone(older) => older,
        };
        let version = match older.binary_search_by_key(&change, |version| version.change()) {
            Ok(at) => &mut older[at],
            Err(_) if self.newest.change() == change => &mut self.newest,
            Err(_) => return false,
        };
        version.set_place(place);
        true
    }

    /// Whether a compaction at this mark can remove a change.
    fn reaches(&self, compacted: Revision) -> bool {
        let oldest = self.older().first().unwrap_or(&self.newest);
        oldest.main() <= compacted && (!self.older().is_empty() || oldest.is_tombstone())
    }

    /// Keeps all changes after the mark, and the newest one at or below it. If that is a tombstone, it is kept only at
    /// the mark itself, for watches that start there. Returns whether no change is left.
    fn compact(&mut self, compacted: Revision, dropped: &mut Vec<Version>) -> bool {
        let gone = |version: Version| version.is_tombstone() && version.main() < compacted;
        if self.newest.main() <= compacted {
            dropped.extend(self.take_older());
            if gone(self.newest) {
                dropped.push(self.newest);
                return true;
            }
            return false;
        }
        let Some(kept) =
            self.older().partition_point(|version| version.main() <= compacted).checked_sub(1)
        else {
            return false;
        };
        let dead = kept + usize::from(gone(self.older()[kept]) || active(Mutant::CompactionTooFar));
        if dead > 0 {
            let mut older = self.take_older();
            dropped.extend(older.drain(..dead));
            older.shrink_to_fit();
            self.past = Past::Any { latest: self.latest(), older };
        }
        false
    }
}

fn bounds<'a>(range: &'a KeyRange, after: Option<&'a [u8]>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    let start = after.map_or(Bound::Included(range.start().as_ref()), Bound::Excluded);
    let end = match range {
        KeyRange::Between { end, .. } => Bound::Excluded(end.as_ref()),
        KeyRange::Key(key) => Bound::Included(key.as_ref()),
        KeyRange::From(_) => Bound::Unbounded,
    };
    (start, end)
}

fn is_behind(end: Bound<&[u8]>, key: &[u8]) -> bool {
    match end {
        Bound::Included(end) => end < key,
        Bound::Excluded(end) => end <= key,
        Bound::Unbounded => false,
    }
}
