//! Leases with their keys, and the queues of locks and elections that these keys form.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::{PAGE_KEY_BYTES, with_prefix};
use crate::admission::forbidden_key;
use crate::auth::Need;
use crate::command::Actor;
use crate::ids::{LeaseId, Revision};
use crate::limits::INDEX_PAGE_KEYS;
use crate::meter::Meter;
use crate::mvcc::index::LiveKey;
use crate::mvcc::read::Reader;
use crate::query::{Query, QueryResult};
use crate::range::KeyRange;
use crate::view::{Access, ReadError, View};

/// The keys of a lease, and the claims of a queue, that are shown.
const KEYS_SHOWN: usize = 10;
const CLAIMS_SHOWN: usize = 20;
/// The bytes of a claim's value that are shown. The value of a larger record than the second limit is not read.
const VALUE_BYTES_SHOWN: usize = 256;
const RECORD_BYTES_MAX: u64 = 16 << 10;
/// The queues among which the longest are chosen.
const QUEUES_MAX: usize = 10_000;

/// A page of the leases, and the longest queues, as far as a user may read their keys.
#[derive(Clone, Debug)]
pub struct Leases {
    /// The caller. It does not count while authentication is off.
    pub actor: Actor,
    /// The lowest id.
    pub from: LeaseId,
    /// The most leases, and the most queues.
    pub limit: usize,
}

/// Answers [`Leases`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasePage {
    /// Ordered by id.
    pub leases: Vec<ShownLease>,
    /// The first lease of the next page.
    pub next: Option<LeaseId>,
    /// The longest first.
    pub queues: Vec<Queue>,
    /// Whether there are more.
    pub more_queues: bool,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownLease {
    /// Its id.
    pub id: LeaseId,
    /// The granted time.
    pub ttl_seconds: i64,
    /// The number of its keys.
    pub key_count: u64,
    /// The first of them.
    pub keys: Vec<Bytes>,
}

/// A lock or an election: the keys that consist of one name, a slash, and the id of their lease in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// The name.
    pub name: Bytes,
    /// The number of its keys.
    pub length: u64,
    /// The oldest of them, which holds the lock, and those that follow.
    pub claims: Vec<Claim>,
}

/// A key in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The key.
    pub key: Bytes,
    /// Its lease.
    pub lease: LeaseId,
    /// Its create revision.
    pub created: Revision,
    /// The beginning of its value.
    pub value: Bytes,
}

/// A queue while it is counted: its length, and its oldest keys.
type Counted = (u64, Vec<(Revision, LeaseId, LiveKey)>);

impl Query for Leases {
    type Answer = LeasePage;

    fn read(&self, view: &View, access: Access) -> QueryResult<LeasePage> {
        let (reader, mut page) = (view.reader(access), LeasePage::default());
        self.list(view, &reader, &mut page)?;
        let mut counted: Vec<_> =
            self.count(view, &reader, &mut page.more_queues)?.into_iter().collect();
        counted.sort_by_key(|(_, (length, _))| Reverse(*length));
        let mut bytes = 0;
        for (name, (length, oldest)) in counted {
            if page.queues.len() >= self.limit || bytes >= PAGE_KEY_BYTES {
                page.more_queues = true;
                break;
            }
            let shown = oldest.into_iter().take((PAGE_KEY_BYTES / (name.len() + 1)).max(1));
            let claims = shown.map(|(created, lease, found)| {
                let is_small = found.version.bytes() <= RECORD_BYTES_MAX;
                let value = if is_small { reader.value(&found)?.value } else { Bytes::new() };
                let value = Bytes::copy_from_slice(&value[..value.len().min(VALUE_BYTES_SHOWN)]);
                bytes += found.key.len() + value.len();
                Ok(Claim { key: Bytes::from_owner(found.key), lease, created, value })
            });
            let claims = claims.collect::<Result<_, ReadError>>()?;
            page.queues.push(Queue { name, length, claims });
        }
        reader.charge(Meter::hold, bytes as u64)?;
        Ok(Ok(page))
    }
}

impl Leases {
    fn may_read(&self, view: &View, range: KeyRange) -> bool {
        view.auth().permits(&self.actor, &[Need::Read(range)]).is_ok()
    }

    fn list(
        &self,
        view: &View,
        reader: &Reader<'_>,
        page: &mut LeasePage,
    ) -> Result<(), ReadError> {
        let is_root = view.auth().permits(&self.actor, &[Need::Root]).is_ok();
        let (mut from, mut bytes) = (Bound::Included(self.from), 0);
        loop {
            reader.looked_at(1)?;
            let keys = reader.shared.read();
            let Some((id, lease)) = keys.leases.from(from).next() else { break };
            let first = lease.keys.iter().take(KEYS_SHOWN).cloned().map(Bytes::from_owner);
            let (ttl_seconds, key_count) = (lease.terms.ttl_seconds, lease.keys.len() as u64);
            let mut shown = ShownLease { id, ttl_seconds, key_count, keys: first.collect() };
            drop(keys);
            from = Bound::Excluded(id);
            // Leases are not part of a View, so the copied keys may differ from those that it has now.
            let is_readable = || {
                shown.keys.iter().all(|key| self.may_read(view, KeyRange::Key(key.clone())))
                    && forbidden_key(view.auth(), reader.shared, &self.actor, id, Need::Read)
                        .is_none()
            };
            if !(is_root || key_count > 0 && is_readable()) {
                continue;
            }
            if page.leases.len() >= self.limit || bytes >= PAGE_KEY_BYTES {
                page.next = Some(id);
                break;
            }
            shown.keys.retain(|key| {
                let fits = bytes < PAGE_KEY_BYTES;
                bytes += if fits { key.len() } else { 0 };
                fits
            });
            page.leases.push(shown);
        }
        reader.charge(Meter::hold, bytes as u64)
    }

    /// The queues of all leases, by name.
    fn count(
        &self,
        view: &View,
        reader: &Reader<'_>,
        has_more: &mut bool,
    ) -> Result<BTreeMap<Bytes, Counted>, ReadError> {
        let (mut queues, mut from) = (BTreeMap::<Bytes, Counted>::new(), Bound::Unbounded);
        loop {
            let claims: Vec<_> =
                reader.shared.read().leases.claims(from).take(INDEX_PAGE_KEYS).collect();
            let Some((last, _)) = claims.last() else { break };
            from = Bound::Excluded(last.clone());
            reader.looked_at(claims.len())?;
            for ((lease, key), name_bytes) in claims {
                let prefix = Bytes::from_owner(Arc::clone(&key)).slice(..=name_bytes);
                let name = prefix.slice(..name_bytes);
                let is_new = !queues.contains_key(&name);
                if is_new && (*has_more || !self.may_read(view, with_prefix(&prefix))) {
                    continue;
                }
                if is_new && queues.len() >= QUEUES_MAX {
                    *has_more = true;
                    continue;
                }
                let Some(found) = reader.key(&key) else { continue };
                let created = reader.numbers(&found)?.create;
                let (length, oldest) = queues.entry(name).or_default();
                *length += 1;
                oldest
                    .insert(oldest.partition_point(|it| it.0 <= created), (created, lease, found));
                oldest.truncate(CLAIMS_SHOWN);
            }
        }
        Ok(queues)
    }
}
