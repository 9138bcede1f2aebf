//! Tells whether a newer log has all acknowledged writes of an older one.
//!
//! The lineage shows each event that an operator asked for. It cannot show that an old copy of the directories has run by
//! itself, and older releases recorded none. So marks, entries and states are compared too, as far as both have them.

use std::collections::BTreeMap;
use std::fmt;

use kvd_core::ids::{Index, LogId, MemberId};

use super::{Kind, Survivor};

/// Why a newer log may lack acknowledged writes of an older one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rift {
    /// Both share the entries up to this one, and then a recovery has parted them.
    Recovery(LogId),
    /// They have parted at an unknown entry.
    Fork(String),
    /// They give equal ids different meanings, or may do so.
    Foreign(String),
}

impl fmt::Display for Rift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovery(common) => {
                write!(f, "a recovery has parted them after log entry {}", common.index)
            }
            Self::Fork(why) | Self::Foreign(why) => f.write_str(why),
        }
    }
}

pub(super) fn find(newer: &Survivor, older: &Survivor) -> Option<Rift> {
    // The first entry only names the founders.
    if older.last.index <= Index(1) {
        return None;
    }
    let common = newer.lineage.common_point(&older.lineage);
    let shared = common.map_or(Index(u64::MAX), |it| it.index);
    if let Some(why) = other_origin(newer, older).or_else(|| contradiction(newer, older, shared)) {
        return Some(Rift::Foreign(why));
    }
    if let Some(common) = common.filter(|it| older.last > *it || older.committed.index > it.index) {
        return Some(Rift::Recovery(common));
    }
    let has_removed = |one: &Survivor, two: &Survivor| one.removed.contains(&two.member);
    match has_entry(newer, older.committed) {
        Some(false) => Some(Rift::Fork(format!(
            "the newer log lacks the committed entry {}",
            older.committed.index
        ))),
        // An older release removed members by force without a record.
        None if common.is_none() && (has_removed(newer, older) || has_removed(older, newer)) => {
            Some(Rift::Fork("one has removed the other, perhaps by force".to_owned()))
        }
        _ => None,
    }
}

/// Why the two logs may not have begun together.
fn other_origin(newer: &Survivor, older: &Survivor) -> Option<String> {
    let both = || format!("one has {}, the other {}", older.lineage, newer.lineage);
    if newer.cluster? != older.cluster? {
        return Some("they belong to different clusters".to_owned());
    }
    if let Some(member) = differing(&newer.marks, &older.marks).next() {
        let ids = (older.lineage != newer.lineage).then(|| format!(": {}", both()));
        return Some(format!(
            "member {member} was founded or restored twice{}",
            ids.unwrap_or_default()
        ));
    }
    if older.marks.keys().any(|member| newer.marks.contains_key(member)) {
        return None;
    }
    if let Some(((one, _), (two, _))) = newer.lineage.log().zip(older.lineage.log()) {
        match one.id.zip(two.id) {
            Some((one, two)) => return (one != two).then(both),
            None if (one.cause, one.after) != (two.cause, two.after) => return Some(both()),
            None => {}
        }
    }
    let is_unused = older.kind != Kind::Backup && older.marks.is_empty();
    let is_unused = is_unused && (!newer.marks.is_empty() || newer.last == older.last);
    let overlap =
        older.entries.keys().any(|id| id.index > Index(1) && newer.entries.contains_key(id));
    (!is_unused && !overlap).then(|| "nothing shows whether they have one history".to_owned())
}

/// A difference up to an index.
fn contradiction(one: &Survivor, two: &Survivor, shared: Index) -> Option<String> {
    let is_shared = |id: &LogId| id.index <= shared;
    let is_hashed = |id: &LogId| one.entries[id].and(two.entries[id]).is_some();
    let entry = differing(&one.entries, &two.entries).filter(is_hashed).find(is_shared);
    let state = differing(&one.states, &two.states).find(is_shared);
    let entry = entry.map(|id| format!("their log entry {} differs", id.index));
    entry.or_else(|| state.map(|id| format!("their states after log entry {} differ", id.index)))
}

/// `None` if the survivor's facts do not show it.
fn has_entry(survivor: &Survivor, id: LogId) -> Option<bool> {
    let Survivor { last, committed, entries, .. } = survivor;
    if id.index > last.index || id.index >= committed.index && id.term < committed.term {
        return Some(false);
    }
    let is_same = |own: &LogId| {
        own.term == id.term && (own.node == id.node || own.node.min(id.node) == MemberId(0))
    };
    // A directory may still have entries that a later leader replaced.
    entries.keys().chain([last, committed]).filter(|own| own.index == id.index).map(is_same).max()
}

fn differing<K: Ord + Copy, V: Eq>(
    one: &BTreeMap<K, V>,
    two: &BTreeMap<K, V>,
) -> impl Iterator<Item = K> {
    one.iter().filter(|(key, value)| two.get(key).is_some_and(|it| it != *value)).map(|it| *it.0)
}
