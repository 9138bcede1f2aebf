//! Quotas, counted from scratch from the model's changes each time.

use std::collections::BTreeMap;

use kvd_core::command::{Limits, QuotaChange, Scope};
use kvd_core::event::{Event, EventKind};
use kvd_core::outcome::Rejection;
use kvd_core::quota::{Quota, Usage};

use super::hash::record;
use super::store::Model;

/// The settings, and the users who wrote revisions while they had their present quota.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuotaModel {
    limits: BTreeMap<Scope, Limits>,
    writers: BTreeMap<i64, Scope>,
}

impl QuotaModel {
    pub(crate) fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    pub(crate) fn change(&mut self, change: &QuotaChange) -> Result<(), Rejection> {
        match change {
            QuotaChange::Set(scope, given) => {
                let limits = self.limits.entry(scope.clone()).or_insert(Limits::NONE);
                limits.bytes = given.bytes.unwrap_or(limits.bytes);
                limits.keys = given.keys.unwrap_or(limits.keys);
            }
            QuotaChange::Remove(scope) => {
                self.limits.remove(scope).ok_or(Rejection::QuotaNotFound)?;
                self.writers.retain(|_, writer| writer != scope);
            }
        }
        Ok(())
    }

    /// Notes the user of the newest revision.
    pub(crate) fn wrote(&mut self, revision: i64, user: Option<&str>) {
        let scope = user.map(|user| Scope::User(user.to_owned()));
        if let Some(scope) = scope.filter(|scope| self.limits.contains_key(scope)) {
            self.writers.insert(revision, scope);
        }
    }
}

impl Model {
    /// All quotas with their usage.
    pub(crate) fn quotas(&self) -> Vec<Quota> {
        let quota = |(scope, limits): (&Scope, &Limits)| Quota {
            scope: scope.clone(),
            limits: *limits,
            usage: self.usage(scope),
        };
        self.quotas.limits.iter().map(quota).collect()
    }

    /// The quotas that have grown beyond a limit since an earlier state.
    pub(crate) fn exceeded_since(&self, before: &Self) -> Vec<Scope> {
        let is_exceeded = |Quota { scope, limits, usage }: &Quota| {
            let before = before.usage(scope);
            usage.bytes > limits.bytes.max(before.bytes)
                || usage.keys > limits.keys.max(before.keys)
        };
        self.quotas().into_iter().filter(is_exceeded).map(|quota| quota.scope).collect()
    }

    fn usage(&self, scope: &Scope) -> Usage {
        let counts = |event: &&Event| match scope {
            Scope::Prefix(prefix) => event.kv.key.starts_with(prefix),
            Scope::User(_) => self.quotas.writers.get(&event.change.main.0) == Some(scope),
        };
        let puts = self.changes.iter().filter(|event| event.kind == EventKind::Put).filter(counts);
        let mut usage = Usage::default();
        for put in puts.filter(|put| self.kept(put, self.compacted.unwrap_or(-1))) {
            usage.bytes += record(put).len() as u64;
            let live = self.latest().get(&put.kv.key);
            usage.keys += u64::from(live.is_some_and(|live| live.change == put.change));
        }
        usage
    }
}
