//! The existing leases and their attached keys.
//!
//! The table is next to the key index, under the same lock, so a lease is read as it is *now*, not as it was in a View:
//! copying a million leases with each change would stop everything. Attached keys are not stored: on open, each key's
//! newest change names its lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{Index, LeaseId};

/// The terms of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// Time to live in seconds.
    pub ttl_seconds: i64,
    /// The entry that granted it; it distinguishes two grants of the same id.
    pub granted_at: Index,
    /// Remaining seconds when they were last recorded; zero if the lease has its full time. Only members without a
    /// deadline for the lease use it: those that start, or receive another member's state.
    pub remaining_seconds: i64,
}

impl LeaseTerms {
    /// The seconds that the lease had left when they were last recorded.
    pub(crate) fn left_seconds(self) -> i64 {
        if self.remaining_seconds == 0 { self.ttl_seconds } else { self.remaining_seconds }
    }
}

/// A change of a lease, which the members' deadlines follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// It was granted.
    Granted {
        /// Its id.
        id: LeaseId,
        /// The terms of the grant.
        terms: LeaseTerms,
    },
    /// It was renewed to its full time to live.
    Renewed {
        /// Its id.
        id: LeaseId,
    },
    /// Its leader recorded how much time it has left.
    Noted {
        /// Its id.
        id: LeaseId,
        /// Seconds left, rounded up.
        seconds: i64,
    },
    /// It was revoked or has expired.
    Ended {
        /// Its id.
        id: LeaseId,
    },
}

/// A lease with its keys, as it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Its id.
    pub id: LeaseId,
    /// The terms of the grant.
    pub terms: LeaseTerms,
    /// Keys attached to it, in order.
    pub keys: Vec<Bytes>,
}

/// All leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    leases: BTreeMap<LeaseId, Lease>,
    /// The keys of locks and elections, each with the length of its name. They are few among millions of leased keys.
    claims: BTreeMap<Attached, usize>,
}

/// A lease and one of its keys.
type Attached = (LeaseId, Arc<[u8]>);

#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) terms: LeaseTerms,
    pub(crate) keys: BTreeSet<Arc<[u8]>>,
    /// Their lengths together.
    pub(crate) key_bytes: u64,
}

impl Leases {
    pub(crate) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id)
    }

    pub(crate) fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    pub(crate) fn count(&self) -> u64 {
        self.leases.len() as u64
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// The leases from an id on.
    pub(crate) fn from(&self, start: Bound<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.range((start, Bound::Unbounded)).map(|(id, lease)| (*id, lease))
    }

    /// The keys that consist of a name, a slash and their lease's id, each with the length of that name.
    pub(crate) fn claims(&self, start: Bound<Attached>) -> impl Iterator<Item = (Attached, usize)> {
        self.claims.range((start, Bound::Unbounded)).map(|(claim, name)| (claim.clone(), *name))
    }

    pub(crate) fn grant(&mut self, id: LeaseId, terms: LeaseTerms) {
        self.leases.insert(id, Lease { terms, keys: BTreeSet::new(), key_bytes: 0 });
    }

    pub(crate) fn get_mut(&mut self, id: LeaseId) -> Option<&mut Lease> {
        self.leases.get_mut(&id)
    }

    pub(crate) fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        let claims = self.claims.range((id, Arc::default())..).map(|(claim, _)| claim.clone());
        for claim in Vec::from_iter(claims.take_while(|(lease, _)| *lease == id)) {
            self.claims.remove(&claim);
        }
        Some(lease)
    }

    /// The first key of a lease that is not before `from`.
    pub(crate) fn key_from(&self, id: LeaseId, from: &[u8]) -> Option<Bytes> {
        let mut keys =
            self.get(id)?.keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        keys.next().map(|key| Bytes::from_owner(Arc::clone(key)))
    }

    /// Attaches a key; returns whether the lease exists.
    pub(crate) fn attach(&mut self, id: LeaseId, key: Arc<[u8]>) -> bool {
        self.leases.get_mut(&id).is_some_and(|lease| {
            let bytes = key.len() as u64;
            self.claims.extend(name_bytes(&key, id).map(|name| ((id, Arc::clone(&key)), name)));
            lease.key_bytes += if lease.keys.insert(key) { bytes } else { 0 };
            true
        })
    }

    /// Detaches a key; does nothing if it wasn't attached.
    pub(crate) fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&id)
            && let Some(key) = lease.keys.take(key)
        {
            lease.key_bytes -= key.len() as u64;
            self.claims.remove(&(id, key));
        }
    }

    pub(crate) fn info(&self, id: LeaseId) -> Option<LeaseInfo> {
        let lease = self.get(id)?;
        let keys = lease.keys.iter().map(|key| Bytes::from_owner(Arc::clone(key))).collect();
        Some(LeaseInfo { id, terms: lease.terms, keys })
    }
}

/// The length of the name in a key that ends with a slash and this id. Go writes a negative id with a sign.
fn name_bytes(key: &[u8], lease: LeaseId) -> Option<usize> {
    let digits = key.iter().rev().take(18).position(|byte| *byte == b'/')?;
    let id = str::from_utf8(&key[key.len() - digits..]).ok()?;
    let id = i128::from_str_radix(id, 16).ok()?;
    (id == i128::from(lease.0) || id == i128::from(lease.0.cast_unsigned()))
        .then(|| key.len() - digits - 1)
}
