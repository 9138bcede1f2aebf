//! The keys as a tree with sizes, and the changes of one key.

use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::{PAGE_KEY_BYTES, with_prefix};
use crate::auth::Need;
use crate::ids::Revision;
use crate::limits::{ANSWER_KEY_BYTES, INDEX_PAGE_KEYS};
use crate::meter::Meter;
use crate::mvcc::index::{KeyEntry, Version};
use crate::mvcc::read::Reader;
use crate::query::{Query, QueryResult};
use crate::range::KeyRange;
use crate::view::{Access, ReadError, View};

/// What some keys take. Bytes are those of their records, as for quotas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Live keys.
    pub keys: u64,
    /// Their newest versions.
    pub live_bytes: u64,
    /// Earlier versions that are not compacted.
    pub history_bytes: u64,
}

impl Size {
    /// Of one key at a revision; `None` if nothing is left of it.
    fn of(entry: &KeyEntry, at: Revision, compacted: Option<Revision>) -> Option<Self> {
        let mut size = Self::default();
        for (put, superseded) in entry.kept_puts(compacted).take_while(|(put, _)| put.main() <= at)
        {
            match superseded.is_some_and(|superseded| superseded <= at) {
                true => size.history_bytes += put.bytes(),
                false => (size.keys, size.live_bytes) = (1, put.bytes()),
            }
        }
        (size != Self::default()).then_some(size)
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
    }
}

/// A page of the keys and directories directly below a prefix.
#[derive(Clone, Debug)]
pub struct Children {
    /// Empty for all keys.
    pub prefix: Bytes,
    /// `None` for the newest.
    pub revision: Option<Revision>,
    /// [`Level::next`] of the page before.
    pub from: Bytes,
    /// The most children.
    pub limit: usize,
}

/// Answers [`Children`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Level {
    /// The revision that was read.
    pub revision: Revision,
    /// In key order.
    pub children: Vec<Child>,
    /// Where the next page begins, if there is one.
    pub next: Option<Bytes>,
}

/// A key, or all keys that are equal up to the first slash after the prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// The key, or the common prefix with its slash.
    pub path: Bytes,
    /// Whether the path is a prefix.
    pub is_directory: bool,
    /// What it takes.
    pub size: Size,
    /// Its last change.
    pub changed: Revision,
}

impl Query for Children {
    type Answer = Level;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Read(with_prefix(&self.prefix))]
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<Level> {
        let reader = view.reader(access);
        let at = match reader.resolve(self.revision) {
            Ok(at) => at,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let (mut level, mut bytes) = (Level { revision: at, children: Vec::new(), next: None }, 0);
        // A slash at the very start of a key begins no directory.
        let skipped = self.prefix.len().max(1);
        let directory = |key: &[u8]| {
            key.iter().skip(skipped).position(|byte| *byte == b'/').map(|at| skipped + at + 1)
        };
        sized(&reader, (&self.prefix, &self.from), at, directory, |key, size, changed| {
            let is_full = level.children.len() >= self.limit || bytes >= PAGE_KEY_BYTES;
            match level.children.last_mut() {
                Some(last) if last.is_directory && key.starts_with(&last.path) => {
                    last.size.add(size);
                    last.changed = last.changed.max(changed);
                }
                Some(last) if is_full => {
                    // As short as possible, because it becomes part of an address.
                    let equal =
                        last.path.iter().zip(key.iter()).take_while(|(one, other)| one == other);
                    level.next = Some(Bytes::copy_from_slice(&key[..=equal.count()]));
                    return ControlFlow::Break(());
                }
                _ => {
                    let directory = directory(key);
                    let end = directory.unwrap_or(key.len());
                    let path = Bytes::from_owner(Arc::clone(key)).slice(..end);
                    bytes += end;
                    level.children.push(Child {
                        path,
                        is_directory: directory.is_some(),
                        size,
                        changed,
                    });
                }
            }
            ControlFlow::Continue(())
        })?;
        reader
            .charge(Meter::hold, bytes as u64 + ANSWER_KEY_BYTES * level.children.len() as u64)?;
        Ok(Ok(level))
    }
}

/// The groups of keys that take the most.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The short prefix that names a key's group. No key that begins with a group's name may have a shorter one.
    pub group: fn(&[u8]) -> &[u8],
    /// Whether all keys that begin with this name are known to be in its group.
    pub is_innermost: fn(&[u8]) -> bool,
    /// The most groups.
    pub limit: usize,
}

/// Answers [`Sizes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SizesFound {
    /// Of all keys.
    pub total: Size,
    /// The most bytes first.
    pub groups: Vec<(Bytes, Size)>,
}

impl Query for Sizes {
    type Answer = SizesFound;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Root]
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<SizesFound> {
        let keep_largest = |groups: &mut Vec<(Bytes, Size)>| {
            groups.sort_by_key(|(_, size)| Reverse(size.live_bytes + size.history_bytes));
            groups.truncate(self.limit);
        };
        // Keys come in order, so only the groups around the last key can still grow. The others are complete.
        let (mut found, mut open) = (SizesFound::default(), Vec::<(Bytes, Size)>::new());
        let innermost = |key: &[u8]| {
            Some((self.group)(key)).filter(|it| (self.is_innermost)(it)).map(<[u8]>::len)
        };
        sized(&view.reader(access), (b"", b""), view.revision(), innermost, |key, size, _| {
            while let Some(complete) = open.pop_if(|(name, _)| !key.starts_with(name)) {
                found.groups.push(complete);
            }
            if found.groups.len() > 2 * self.limit {
                keep_largest(&mut found.groups);
            }
            let group = (self.group)(key);
            match open.last_mut() {
                Some((name, sum)) if name.len() == group.len() => sum.add(size),
                _ => open.push((Bytes::copy_from_slice(group), size)),
            }
            found.total.add(size);
            ControlFlow::Continue(())
        })?;
        found.groups.append(&mut open);
        keep_largest(&mut found.groups);
        Ok(Ok(found))
    }
}

/// Visits the keys with a prefix, from a key on, that are live or have history at a revision. `visit` gets a key, its size
/// and its last change, and runs while the index is locked.
///
/// Neighbours that share as many bytes as `common` says may come as one, with their sum. Their end is found by a binary
/// search, because reading the bytes of a key costs a cache miss, and that is most of the time of a walk.
fn sized(
    reader: &Reader<'_>,
    (prefix, from): (&[u8], &[u8]),
    at: Revision,
    common: impl Fn(&[u8]) -> Option<usize>,
    mut visit: impl FnMut(&Arc<[u8]>, Size, Revision) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    let range = KeyRange::From(Bytes::copy_from_slice(prefix.max(from)));
    let mut after = None::<Arc<[u8]>>;
    loop {
        reader.looked_at(INDEX_PAGE_KEYS)?;
        let keys = reader.shared.read();
        let mut page = Vec::with_capacity(INDEX_PAGE_KEYS);
        after = keys.index.page(&range, after.as_deref(), INDEX_PAGE_KEYS, false, |key, entry| {
            page.push((key, entry));
        });
        let within = leading(&page, prefix);
        let mut rest = &page[..within];
        while let [(key, _), ..] = rest {
            let run;
            (run, rest) =
                rest.split_at(common(key).map_or(1, |bytes| leading(rest, &key[..bytes])));
            let (mut sum, mut changed) = (Size::default(), None);
            for (_, entry) in run {
                if let Some(size) = Size::of(entry, at, reader.compacted) {
                    sum.add(size);
                    changed = changed.max(entry.at(at).map(Version::main));
                }
            }
            if changed.is_some_and(|changed| visit(key, sum, changed).is_break()) {
                return Ok(());
            }
        }
        if after.is_none() || within < page.len() {
            return Ok(());
        }
    }
}

/// How many keys have a prefix. None may sort before it.
fn leading(keys: &[(&Arc<[u8]>, &KeyEntry)], prefix: &[u8]) -> usize {
    match keys.last() {
        Some((last, _)) if last.starts_with(prefix) => keys.len(),
        _ => keys.partition_point(|(key, _)| key.starts_with(prefix)),
    }
}

/// The changes of a key that are not compacted, the newest first.
#[derive(Clone, Debug)]
pub struct Changes {
    /// The key.
    pub key: Bytes,
    /// The newest revision that is wanted.
    pub up_to: Option<Revision>,
    /// The most changes.
    pub limit: usize,
}

/// A change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// Its revision.
    pub revision: Revision,
    /// Whether it deleted the key.
    pub is_deletion: bool,
    /// The size of its record.
    pub bytes: u64,
}

impl Query for Changes {
    type Answer = Vec<Change>;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Read(KeyRange::Key(self.key.clone()))]
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<Vec<Change>> {
        let (compacted, keys) = (view.compacted(), view.parts.shared.read());
        let Some(entry) = keys.index.get(&self.key) else { return Ok(Ok(Vec::new())) };
        let up_to = self.up_to.unwrap_or(view.revision()).min(view.revision());
        // Of the changes up to the mark only the last put counts, however far physical compaction is.
        let oldest = compacted.and_then(|mark| entry.at(mark)).filter(|it| !it.is_tombstone());
        let versions = entry.versions().rev().skip_while(|version| version.main() > up_to);
        let kept = versions.take_while(|it| Some(it.main()) > compacted || Some(*it) == oldest);
        let changes = kept.take(self.limit).map(|version| Change {
            revision: version.main(),
            is_deletion: version.is_tombstone(),
            bytes: version.bytes(),
        });
        Ok(Ok(changes.collect()))
    }
}
