//! Locks and elections. A lock with a lease cannot promise mutual exclusion, so this checks fencing.
//!
//! The holder of a lock owns the oldest key below its prefix; the revision that created the key is the token.
//!
//! 1. Tokens of successive holders grow.
//! 2. A client that is told to hold the lock owned the oldest key at the revision in that answer.
//! 3. A write guarded by "my key was created at this revision" does not happen once that key is gone.

use std::collections::BTreeMap;

use crate::bytes::Bytes;
use crate::history::Caller;
use crate::request::{KeyRange, Relation, Request, Revision, Target};
use crate::state::{KeyHistory, View};
use crate::violation::{Kind, Violation};

/// The response to a client that got a lock or won an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acquisition {
    /// The client and the member.
    pub caller: Caller,
    /// Common prefix of the keys of all clients that want it: `name/`.
    pub prefix: Bytes,
    /// The holder's key.
    pub key: Bytes,
    /// The revision that created it: the fencing token.
    pub create_revision: Revision,
    /// The header revision of the answer that told the client that it holds it.
    pub revision: Revision,
}

/// Holders that are remembered per lock.
const HOLDERS_MAX: usize = 1_000;

/// A lock key that guards this request, but is no longer held at this point.
#[must_use]
pub fn lost_guard(view: View<'_>, request: &Request) -> Option<Bytes> {
    let Request::Txn(txn) = request else { return None };
    txn.compares.iter().find_map(|compare| {
        let (Target::Create(token), Some(key)) = (&compare.target, compare.keys.single()) else {
            return None;
        };
        let held = view.get(key).is_some_and(|kv| kv.create_revision == *token);
        (compare.result == Relation::Equal && *token > 0 && !held).then(|| key.clone())
    })
}

/// The holders of all locks.
#[derive(Debug, Default)]
pub struct Holders {
    /// For each lock, tokens by the revision at which their holders were told.
    told: BTreeMap<Bytes, BTreeMap<Revision, Revision>>,
    /// Acquisitions at a revision that is not in the log yet.
    waiting: BTreeMap<Revision, Vec<Acquisition>>,
    /// Acquisitions in history that is no longer kept.
    unjudged: u64,
}

impl Holders {
    /// No lock is held.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Acquisitions in history that is no longer kept.
    #[must_use]
    pub fn unjudged(&self) -> u64 {
        self.unjudged
    }

    /// A client was told that it holds a lock.
    ///
    /// # Errors
    /// The violation that this shows.
    pub fn acquired(&mut self, state: &KeyHistory, told: Acquisition) -> Result<(), Violation> {
        self.in_order(&told)?;
        if told.revision > state.revision() {
            self.waiting.entry(told.revision).or_default().push(told);
            return Ok(());
        }
        self.judge(state, &told)
    }

    /// The log has a new revision.
    ///
    /// # Errors
    /// A violation by an acquisition at this revision.
    pub fn changed(&mut self, state: &KeyHistory, revision: Revision) -> Result<(), Violation> {
        let told = self.waiting.remove(&revision);
        told.into_iter().flatten().try_for_each(|told| self.judge(state, &told))
    }

    fn in_order(&mut self, told: &Acquisition) -> Result<(), Violation> {
        let tokens = self.told.entry(told.prefix.clone()).or_default();
        let before = tokens.range(..=told.revision).next_back();
        let after = tokens.range(told.revision..).next();
        let older = before.filter(|(_, token)| **token > told.create_revision);
        let younger = after.filter(|(_, token)| **token < told.create_revision);
        if let Some((at, token)) = older.or(younger) {
            let text = format!("at {at} the holder's token was {token}; then {told:?}");
            return Err(Violation::new(Kind::HoldersOutOfOrder, text));
        }
        tokens.insert(told.revision, told.create_revision);
        if tokens.len() > HOLDERS_MAX {
            tokens.pop_first();
        }
        Ok(())
    }

    fn judge(&mut self, state: &KeyHistory, told: &Acquisition) -> Result<(), Violation> {
        let Some(view) = state.at(told.revision) else {
            self.unjudged += 1;
            return Ok(());
        };
        let waiting = view.range(&KeyRange::prefix(&told.prefix));
        let oldest = waiting.into_iter().min_by_key(|kv| kv.create_revision);
        let held = oldest
            .is_some_and(|kv| kv.key == told.key && kv.create_revision == told.create_revision);
        if held {
            return Ok(());
        }
        let text = format!("{told:?}, but the holder's key was {oldest:?}");
        Err(Violation::new(Kind::NotTheHolder, text))
    }
}
