//! Counts the writes that each quota has refused on this member, for the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvd_core::command::Scope;
use kvd_core::ids::QuotaId;
use kvd_core::quota::{Quota, Quotas};
use parking_lot::Mutex;

/// The writes that one quota has refused since this member started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// Those of this member's clients, because of bytes or keys.
    pub full: u64,
    /// Those of all clients while this member led, because of the rate.
    pub rate: u64,
}

/// The counts of all quotas; clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusals(Arc<Mutex<BTreeMap<Scope, Refused>>>);

impl Refusals {
    pub(crate) fn count(&self, quotas: &Quotas, id: QuotaId, count: impl FnOnce(&mut Refused)) {
        let Some(Quota { scope, .. }) = quotas.get(id) else { return };
        let mut counts = self.0.lock();
        if !counts.contains_key(&scope) {
            // Otherwise the counts of removed quotas would stay for ever.
            counts.retain(|scope, _| quotas.id_of(scope).is_some());
        }
        count(counts.entry(scope).or_default());
    }

    /// Each quota with its counts.
    pub(crate) fn of(&self, quotas: &Quotas) -> Vec<(Quota, Refused)> {
        let counts = self.0.lock().clone();
        let with_counts = |quota: Quota| {
            let refused = counts.get(&quota.scope).copied().unwrap_or_default();
            (quota, refused)
        };
        quotas.all().map(with_counts).collect()
    }
}
