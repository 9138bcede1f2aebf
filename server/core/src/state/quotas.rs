//! Keeps the usage of quotas up to date ([`crate::quota`]): after writes, compactions and changes of quotas.
//!
//! A compaction visits no key for this. Each quota has a list of the bytes that each revision superseded, and frees the
//! beginning of that list. Only a new quota of a prefix visits its keys, once, in the index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::State;
use super::commands::Done;
use crate::checkpoint::Table;
use crate::command::{QuotaChange, Scope};
use crate::ids::{QuotaId, Revision};
use crate::mutants::{Mutant, active};
use crate::mvcc::index::{KeyIndex, Version};
use crate::outcome::Response;
use crate::quota::{Changes, Quotas, Span, Usage};

/// Tells what a compaction frees. Like usage, it follows from the history, the compaction mark and the rows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// For each quota, the revisions after the compaction mark with the bytes that they superseded, in order. No list is
    /// empty.
    superseded: BTreeMap<QuotaId, VecDeque<(Revision, u64)>>,
    /// One for each quota that the writers of a span name.
    holds: BTreeMap<(Span, QuotaId), Hold>,
}

/// Tells whether a user still has versions in a span. Without any, the span's row need not name the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Hold {
    live_keys: u64,
    /// The last revision that superseded one of the versions; `None` once it is compacted.
    superseded: Option<Revision>,
}

/// The usage of one quota, while it is counted from the index.
#[derive(Default)]
struct Count {
    usage: Usage,
    superseded: Vec<(Revision, u64)>,
}

impl State {
    pub(super) fn change_quota(&mut self, change: &QuotaChange) -> Done {
        let id = match self.tables.quotas.check(&self.tables.auth, change) {
            Ok(id) => id,
            Err(rejection) => return rejection.into(),
        };
        let quotas = Arc::make_mut(&mut self.tables.quotas);
        let (row_id, before) = quotas.row(id);
        match change {
            QuotaChange::Set(scope, given) => {
                let limits = quotas.limits(id).with(*given);
                quotas.set(id, scope.clone(), limits);
                if let (Scope::Prefix(prefix), None) = (scope, &before) {
                    let compacted = self.compacted.filter(|_| !active(Mutant::QuotaCountsRemains));
                    let count = Count::of_prefix(&self.shared.read().index, prefix, compacted);
                    self.ledger.enter(quotas, id, count);
                }
            }
            QuotaChange::Remove(_) => {
                quotas.remove(id);
                self.ledger.superseded.remove(&id);
                self.release_holds(|holder, _| holder == id);
            }
        }
        self.rows.replace(Table::Quota, row_id, before, self.tables.quotas.row(id).1);
        Done::nothing(Response::None)
    }

    /// Counts the changes of the newest revision.
    pub(super) fn count_written(&mut self, changes: Changes) {
        if changes.quotas.is_empty() {
            return;
        }
        let (quotas, revision) = (Arc::make_mut(&mut self.tables.quotas), self.revision);
        for (id, change) in changes.quotas {
            quotas.change_usage(id, |usage| {
                usage.bytes += change.added_bytes;
                usage.keys = usage.keys.saturating_add_signed(change.keys);
            });
            if change.superseded_bytes > 0 {
                let superseded = self.ledger.superseded.entry(id).or_default();
                superseded.push_back((revision, change.superseded_bytes));
            }
        }
        for (holder, change) in changes.spans {
            let hold = self.ledger.holds.entry(holder).or_default();
            hold.live_keys = hold.live_keys.saturating_add_signed(change.keys);
            if change.superseded_bytes > 0 {
                hold.superseded = Some(revision);
            }
        }
        if let Some(id) = changes.writer {
            let [before, after] = quotas.writers.note(revision, id);
            self.rows.replace(Table::Writer, Span::of(revision).row_id(), before, after);
        }
    }

    /// Frees the bytes of the versions that were superseded up to the new compaction mark.
    pub(super) fn count_compacted(&mut self, mark: Revision) {
        if self.tables.quotas.is_empty() || active(Mutant::QuotaNeverFreed) {
            return;
        }
        let quotas = Arc::make_mut(&mut self.tables.quotas);
        self.ledger.superseded.retain(|id, superseded| {
            let end = superseded.partition_point(|(revision, _)| *revision <= mark);
            let freed: u64 = superseded.drain(..end).map(|(_, bytes)| bytes).sum();
            quotas.change_usage(*id, |usage| usage.bytes = usage.bytes.saturating_sub(freed));
            superseded.shrink_to(2 * superseded.len());
            !superseded.is_empty()
        });
        self.release_holds(|_, hold| {
            hold.superseded.take_if(|revision| *revision <= mark);
            *hold == Hold::default()
        });
    }

    /// Counts everything anew, in a state that was just opened.
    pub(super) fn count_quotas(&mut self) {
        if !active(Mutant::QuotaUsageNotLoaded) {
            let (quotas, ledger) = self.recount();
            (self.tables.quotas, self.ledger) = (Arc::new(quotas), ledger);
        }
    }

    /// Whether usage and ledger are what a count from scratch gives.
    pub(super) fn are_quotas_counted(&self) -> bool {
        let (quotas, ledger) = self.recount();
        quotas.all().eq(self.tables.quotas.all()) && ledger == self.ledger
    }

    fn recount(&self) -> (Quotas, Ledger) {
        let (stored, keys) = (&self.tables.quotas, self.shared.read());
        let (mut quotas, mut ledger) = (Quotas::clone(stored), Ledger::default());
        let mut counts: BTreeMap<_, _> = stored.ids().map(|id| (id, Count::default())).collect();
        for (prefix, id) in stored.prefixes() {
            counts.insert(id, Count::of_prefix(&keys.index, prefix, self.compacted));
        }
        ledger.holds.extend(stored.writers.named().map(|holder| (holder, Hold::default())));
        let written = keys.index.iter().take_while(|_| !stored.writers.is_empty());
        for (version, superseded) in written.flat_map(|(_, it)| it.kept_puts(self.compacted)) {
            let Some(id) = stored.writers.of(version.main()) else { continue };
            counts.entry(id).or_default().add(version, superseded);
            let hold = ledger.holds.entry((Span::of(version.main()), id)).or_default();
            hold.live_keys += u64::from(superseded.is_none());
            hold.superseded = hold.superseded.max(superseded);
        }
        for (id, count) in counts {
            ledger.enter(&mut quotas, id, count);
        }
        (quotas, ledger)
    }

    /// Removes holds, and the revisions that they stand for from the rows of writers.
    fn release_holds(&mut self, mut is_released: impl FnMut(QuotaId, &mut Hold) -> bool) {
        let mut released: BTreeMap<Span, BTreeSet<QuotaId>> = BTreeMap::new();
        self.ledger.holds.retain(|&(span, id), hold| {
            let is_released = is_released(id, hold);
            if is_released {
                released.entry(span).or_default().insert(id);
            }
            !is_released
        });
        let writers = &mut Arc::make_mut(&mut self.tables.quotas).writers;
        for (span, ids) in released {
            let [before, after] = writers.forget(span, |id| ids.contains(&id));
            self.rows.replace(Table::Writer, span.row_id(), before, after);
        }
    }
}

impl Ledger {
    /// Makes a count the usage of its quota.
    fn enter(&mut self, quotas: &mut Quotas, id: QuotaId, count: Count) {
        let Count { usage, mut superseded } = count;
        quotas.change_usage(id, |old| *old = usage);
        superseded.sort_unstable_by_key(|(revision, _)| *revision);
        superseded.dedup_by(|(revision, bytes), (kept_revision, kept_bytes)| {
            let is_same = revision == kept_revision;
            if is_same {
                *kept_bytes += *bytes;
            }
            is_same
        });
        superseded.shrink_to_fit();
        if !superseded.is_empty() {
            self.superseded.insert(id, superseded.into());
        }
    }
}

impl Count {
    fn of_prefix(index: &KeyIndex, prefix: &[u8], compacted: Option<Revision>) -> Self {
        let mut count = Self::default();
        for (version, superseded) in index.under(prefix).flat_map(|it| it.kept_puts(compacted)) {
            count.add(version, superseded);
        }
        count
    }

    fn add(&mut self, version: Version, superseded: Option<Revision>) {
        self.usage.bytes += version.bytes();
        match superseded {
            Some(revision) => self.superseded.push((revision, version.bytes())),
            None => self.usage.keys += 1,
        }
    }
}
