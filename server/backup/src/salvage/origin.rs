//! Tells whether two directories have histories that number their entries alike. Does no I/O.
//!
//! Two foundings or restores with the same flags have the same ids for cluster, members and entries. So has a copy of a
//! directory that ran by itself.

use std::collections::BTreeMap;

use kvd_core::ids::{Incarnation, LogId, MemberId};

/// The facts about which all directories of one history agree.
#[derive(Default)]
pub(super) struct Origin {
    /// The random mark of each member's directory, by which backups tell histories apart too.
    pub(super) directories: BTreeMap<MemberId, Incarnation>,
    /// A hash of each entry.
    pub(super) entries: BTreeMap<LogId, u64>,
    /// A hash of the state after some entries.
    pub(super) states: BTreeMap<LogId, u64>,
}

impl Origin {
    /// A fact about which the two disagree, in words.
    pub(super) fn contradiction(&self, other: &Self) -> Option<String> {
        let founded = |id| format!("member {id} was founded or restored twice");
        let entry = |id: LogId| format!("their log entry {} differs", id.index);
        let state = |id: LogId| format!("their states after log entry {} differ", id.index);
        differing(&self.directories, &other.directories)
            .map(founded)
            .or_else(|| differing(&self.entries, &other.entries).map(entry))
            .or_else(|| differing(&self.states, &other.states).map(state))
    }
}

fn differing<K: Ord + Copy, V: Eq>(one: &BTreeMap<K, V>, other: &BTreeMap<K, V>) -> Option<K> {
    one.iter().find(|(key, value)| other.get(key).is_some_and(|it| it != *value)).map(|it| *it.0)
}
