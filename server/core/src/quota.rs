//! Quotas of prefixes and users: their limits, and how much of them is used.
//!
//! A put creates a *version* of its key, which has the bytes of its record. The next put or delete of the key
//! *supersedes* it. A version counts as bytes until the compaction mark reaches the revision that superseded it, and as a
//! key until it is superseded. A delete adds nothing.
//!
//! ```text
//!   revision   2       3       4       5            6
//!              put a   put a   del a   compact(3)   compact(4)
//!   bytes      a2      a2+a3   a2+a3   a3           0
//!   keys       1       1       0       0            0
//! ```
//!
//! A version counts for each quota whose prefix begins its key, and for the quota of the user who wrote it. So usage
//! depends only on the history, the compaction mark and the rows, not on how far physical compaction is. It is not
//! stored: a state counts it when it is opened.
//!
//! A write passes these steps:
//!
//! ```text
//!   1 view/foresee       if it would exceed bytes or keys in this View, it stays out of the log
//!   2 quorum/rates       the leader (kvd-member): a token bucket for each quota with a rate
//!   3 admission/quotas   every member: follows the operations without writing, and refuses all or none
//!   4 state/quotas       adds what the revision wrote, and notes the bytes that it superseded
//! ```
//!
//! The rows of `quota/writers.rs` name the user of a revision until none of its versions is left. Without quotas there
//! are no such rows, and a write only tests that there are none.

mod rate;
mod tally;
mod writers;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

pub(crate) use self::tally::{Changes, Tally};
pub(crate) use self::writers::{Span, Writers};
use crate::auth::{Auth, AuthError};
use crate::checkpoint::Table;
use crate::codec::{DecodeError, decode_quota, encode_quota};
use crate::command::{Actor, Limits, QuotaChange, Scope, UNLIMITED};
use crate::ids::QuotaId;
use crate::limits::QUOTAS_MAX;
use crate::outcome::Rejection;

/// All quotas. A copy shares everything, and a write copies only the usage that it changes.
#[derive(Clone, Debug, Default)]
pub struct Quotas {
    settings: Arc<Settings>,
    usage: RedBlackTreeMapSync<QuotaId, Usage>,
    pub(crate) writers: Writers,
}

#[derive(Clone, Debug, Default)]
struct Settings {
    by_id: BTreeMap<QuotaId, (Scope, Limits)>,
    prefixes: BTreeMap<Bytes, QuotaId>,
    users: BTreeMap<String, QuotaId>,
    /// The number of quotas that limit a rate.
    rates: usize,
}

/// One quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Its prefix or user.
    pub scope: Scope,
    /// Its limits.
    pub limits: Limits,
    /// Its usage. It is above a limit only if the limit was set below it.
    pub usage: Usage,
}

/// How much of a quota is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of all versions that are not compacted.
    pub bytes: u64,
    /// Live keys.
    pub keys: u64,
}

impl Quotas {
    /// Whether there is no quota.
    pub fn is_empty(&self) -> bool {
        self.settings.by_id.is_empty()
    }

    /// All quotas. Prefixes come before users, and each group is sorted by name.
    pub fn all(&self) -> impl Iterator<Item = Quota> {
        let ids = self.settings.prefixes.values().chain(self.settings.users.values());
        ids.filter_map(|id| self.get(*id))
    }

    /// The quota with this number.
    pub fn get(&self, id: QuotaId) -> Option<Quota> {
        let (scope, limits) = self.settings.by_id.get(&id)?.clone();
        Some(Quota { scope, limits, usage: self.usage(id) })
    }

    /// The number of the quota of this prefix or user.
    pub fn id_of(&self, scope: &Scope) -> Option<QuotaId> {
        match scope {
            Scope::Prefix(prefix) => self.settings.prefixes.get(prefix).copied(),
            Scope::User(name) => self.settings.users.get(name).copied(),
        }
    }

    /// The limits of a quota; none if there is no such quota.
    pub fn limits(&self, id: QuotaId) -> Limits {
        self.settings.by_id.get(&id).map_or(Limits::NONE, |(_, limits)| *limits)
    }

    pub(crate) fn usage(&self, id: QuotaId) -> Usage {
        self.usage.get(&id).copied().unwrap_or_default()
    }

    pub(crate) fn change_usage(&mut self, id: QuotaId, change: impl FnOnce(&mut Usage)) {
        if let Some(usage) = self.usage.get_mut(&id) {
            change(usage);
        }
    }

    /// The quota of the user who makes a request. Without authentication, a request has no user.
    pub(crate) fn of_user(&self, auth: &Auth, actor: Option<&Actor>) -> Option<QuotaId> {
        self.settings.users.get(&actor.filter(|_| auth.enabled)?.user).copied()
    }

    /// The quotas whose prefixes begin this key, the longest first.
    pub(crate) fn of_key(&self, key: &[u8]) -> impl Iterator<Item = QuotaId> {
        // All prefixes that are still to be found begin this part of the key.
        let mut rest = Some(key);
        std::iter::from_fn(move || {
            loop {
                let part = rest?;
                let upto = (Bound::Unbounded, Bound::Included(part));
                let (prefix, id) = self.settings.prefixes.range::<[u8], _>(upto).next_back()?;
                let common = prefix.iter().zip(part).take_while(|(a, b)| a == b).count();
                if common == prefix.len() {
                    rest = common.checked_sub(1).map(|shorter| &part[..shorter]);
                    return Some(*id);
                }
                rest = Some(&part[..common]);
            }
        })
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = QuotaId> {
        self.settings.by_id.keys().copied()
    }

    /// The quotas of prefixes, in order.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = (&Bytes, QuotaId)> {
        self.settings.prefixes.iter().map(|(prefix, id)| (prefix, *id))
    }

    /// The number of the quota that a change is about, or the reason why the change is not possible.
    pub(crate) fn check(&self, auth: &Auth, change: &QuotaChange) -> Result<QuotaId, Rejection> {
        let scope = match change {
            QuotaChange::Remove(scope) => return self.id_of(scope).ok_or(Rejection::QuotaNotFound),
            QuotaChange::Set(scope, _) => scope,
        };
        if let Some(id) = self.id_of(scope) {
            return Ok(id);
        }
        // A quota for a misspelled name would limit nothing.
        if matches!(scope, Scope::User(name) if auth.user(name).is_none()) {
            return Err(AuthError::UserNotFound.into());
        }
        let mut ids = (0..QUOTAS_MAX).map(QuotaId);
        ids.find(|id| !self.settings.by_id.contains_key(id)).ok_or(Rejection::TooManyQuotas)
    }

    /// Adds a quota without usage, or replaces its limits.
    pub(crate) fn set(&mut self, id: QuotaId, scope: Scope, limits: Limits) {
        let had_rate = self.limits(id).rate != UNLIMITED;
        let settings = Arc::make_mut(&mut self.settings);
        settings.rates -= usize::from(had_rate);
        settings.rates += usize::from(limits.rate != UNLIMITED);
        match scope.clone() {
            Scope::Prefix(prefix) => settings.prefixes.insert(prefix, id),
            Scope::User(name) => settings.users.insert(name, id),
        };
        if settings.by_id.insert(id, (scope, limits)).is_none() {
            self.usage.insert_mut(id, Usage::default());
        }
    }

    /// Removes a quota. The caller removes its revisions from the writers.
    pub(crate) fn remove(&mut self, id: QuotaId) {
        let settings = Arc::make_mut(&mut self.settings);
        let Some((scope, limits)) = settings.by_id.remove(&id) else { return };
        settings.rates -= usize::from(limits.rate != UNLIMITED);
        match scope {
            Scope::Prefix(prefix) => settings.prefixes.remove(&prefix),
            Scope::User(name) => settings.users.remove(&name),
        };
        self.usage.remove_mut(&id);
    }

    /// The id of a quota's row, and the row if the quota exists.
    pub(crate) fn row(&self, id: QuotaId) -> (Bytes, Option<Bytes>) {
        let row = self.settings.by_id.get(&id).map(|(scope, limits)| encode_quota(scope, *limits));
        (Bytes::copy_from_slice(&id.0.to_be_bytes()), row)
    }

    /// The rows of quotas and of writers, in order of table and id.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (Table, Bytes, Bytes)> {
        let quotas = self.ids().map(|id| self.row(id));
        let quotas = quotas.filter_map(|(id, row)| Some((Table::Quota, id, row?)));
        quotas.chain(self.writers.rows())
    }

    /// Loads a quota's row.
    pub(crate) fn recover(&mut self, id: &[u8], row: Bytes) -> Result<(), DecodeError> {
        let id = id.try_into().map(u16::from_be_bytes).map_err(|_| DecodeError::Short)?;
        let (scope, limits) = decode_quota(row)?;
        if self.id_of(&scope).is_some() {
            return Err(DecodeError::Contradiction("a prefix or a user has two quotas"));
        }
        self.set(QuotaId(id), scope, limits);
        Ok(())
    }
}
