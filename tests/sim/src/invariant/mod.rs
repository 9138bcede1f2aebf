//! Invariants, one per file; checked after every tick.
//!
//! - [`one_leader`]: no term has two leaders.
//! - [`log_matching`]: logs that share an entry are equal up to it.
//! - [`leader_complete`]: a leader has all entries committed before.
//! - [`same_state`]: members at the same index have the same state.
//! - [`forward`]: a running member never goes back.
//! - [`order`]: applied entries are committed, and in the log.
//! - [`trust`]: no member is reported to have a wrong state.

pub mod forward;
pub mod leader_complete;
pub mod log_matching;
pub mod one_leader;
pub mod order;
pub mod same_state;
pub mod trust;

use std::fmt;
use std::sync::Arc;

use kvd_core::view::StateHash;

use crate::net::NAMES;

/// The leadership that made an entry: a term and the leader's id, because two leaders can have the same term. Later
/// ones are greater.
pub type Leadership = (u64, u64);

/// Number of entries and states that are kept; a member that is further behind is compared once it has caught up.
const REMEMBERED: usize = 4096;

type OfIndex = dyn Fn(u64) -> Option<Leadership> + Send + Sync;

/// The entries of a log: the leadership of each, by index.
#[derive(Clone)]
pub struct Entries(Arc<OfIndex>);

impl Entries {
    /// Entries read by this function, as far as they are in memory.
    pub fn new(of: impl Fn(u64) -> Option<Leadership> + Send + Sync + 'static) -> Self {
        Self(Arc::new(of))
    }

    /// No entries.
    #[must_use]
    pub fn none() -> Self {
        Self::new(|_index| None)
    }

    /// The leadership of the entry at an index, if it is in memory.
    #[must_use]
    pub fn of(&self, index: u64) -> Option<Leadership> {
        (self.0)(index)
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// The visible values of a running member.
#[derive(Clone, Debug)]
pub struct Glance {
    /// Its index.
    pub member: usize,
    /// Its id in consensus.
    pub id: u64,
    /// How often it was started.
    pub life: u64,
    /// How often it has repaired its log.
    pub repairs: u64,
    /// Its term.
    pub term: u64,
    /// Whether it leads this term, as far as it can know.
    pub leads: bool,
    /// Index of the newest state that can be read.
    pub applied: u64,
    /// Leadership of the entry at that index.
    pub applied_of: Leadership,
    /// Its log.
    pub entries: Entries,
    /// The committed index that it knows.
    pub committed: u64,
    /// Last index of its log, or of a state that replaced the log.
    pub last: u64,
    /// The store's revision.
    pub revision: i64,
    /// Compaction mark.
    pub compacted: i64,
    /// Hash of the state.
    pub hash: StateHash,
    /// Bytes of snapshots sent since its last start.
    pub snapshot_bytes: u64,
    /// States of other members installed since its last start.
    pub installs: u64,
    /// It reports that its own state or another member's is wrong, or an alarm is raised.
    pub accuses: bool,
}

/// An invariant.
pub trait Invariant {
    /// Checks all running members at one moment.
    ///
    /// # Errors
    /// The violation.
    fn look(&mut self, members: &[Glance]) -> Result<(), String>;
}

/// All invariants.
pub struct Invariants {
    all: Vec<Box<dyn Invariant>>,
    /// Number of checks of all invariants together.
    pub looks: u64,
}

impl Invariants {
    /// All invariants, before the first check.
    #[must_use]
    pub fn new() -> Self {
        let all: Vec<Box<dyn Invariant>> = vec![
            Box::new(one_leader::OneLeader::default()),
            Box::new(log_matching::LogMatching::default()),
            Box::new(leader_complete::LeaderComplete::default()),
            Box::new(same_state::SameState::default()),
            Box::new(forward::Forward::default()),
            Box::<order::Order>::default(),
            Box::new(trust::Trust),
        ];
        Self { all, looks: 0 }
    }

    /// Checks the running members.
    ///
    /// # Errors
    /// The first violation.
    pub fn look(&mut self, members: &[Glance]) -> Result<(), String> {
        for invariant in &mut self.all {
            self.looks += 1;
            invariant.look(members)?;
        }
        Ok(())
    }
}

impl Default for Invariants {
    fn default() -> Self {
        Self::new()
    }
}

fn name(member: usize) -> &'static str {
    NAMES.get(member).copied().unwrap_or("?")
}

#[cfg(test)]
mod tests {
    use super::{Entries, Glance, Leadership};

    /// A log of these entries, from index 1 on.
    pub(super) fn log(member: usize, entries: &[Leadership]) -> Glance {
        let (last, entries) = (entries.len() as u64, entries.to_vec());
        let of =
            move |index: u64| entries.get(usize::try_from(index).ok()?.checked_sub(1)?).copied();
        Glance { last, entries: Entries::new(of), ..glance(member) }
    }

    /// A member with neutral values.
    pub(super) fn glance(member: usize) -> Glance {
        Glance {
            member,
            id: member as u64 + 1,
            life: 1,
            repairs: 0,
            term: 1,
            leads: false,
            applied: 1,
            applied_of: (1, 1),
            entries: Entries::none(),
            committed: 1,
            last: 1,
            revision: 1,
            compacted: 0,
            hash: kvd_core::view::StateHash::default(),
            snapshot_bytes: 0,
            installs: 0,
            accuses: false,
        }
    }
}
