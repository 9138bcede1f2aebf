//! The identity of a history.
//!
//! The ids of a cluster, its members and its entries follow from flags and counters, so two restores of one snapshot have
//! the same ones. A history therefore has a random id, and names its parent and the entry at which it left it.
//!
//! The lineage is not part of the replicated state, so it needs no format that 0.3.0 would refuse. The first leader chooses
//! the id, and the others copy it. One text serves for data directories, snapshots and messages.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{Incarnation, Index, LogId, MemberId, Term};

/// The id of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryId(pub u32);

/// The event with which a history began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A founding, or any event under a release that recorded none.
    First,
    /// A restore. The new log does not continue the parent's.
    Restore,
    /// The takeover of etcd's data.
    Takeover,
    /// `kvctl cluster recover` or `--force-new-cluster`. The log goes on without the other members.
    Recovery,
}

/// One history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// `None` until it has had a leader of this release.
    pub id: Option<HistoryId>,
    /// Its beginning.
    pub cause: Cause,
    /// The last entry that it has of its parent. Only a recovery knows that entry's leader.
    pub after: LogId,
}

/// A history and its ancestors, the oldest first. It is empty if nothing is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Vec<History>);

impl Lineage {
    /// The id of the newest history.
    #[must_use]
    pub fn id(&self) -> Option<HistoryId> {
        self.0.last()?.id
    }

    /// All histories, the oldest first.
    #[must_use]
    pub fn histories(&self) -> &[History] {
        &self.0
    }

    /// Gives the newest history this id, unless it has one.
    #[must_use]
    pub fn named(mut self, id: HistoryId) -> Self {
        self.newest().id.get_or_insert(id);
        self
    }

    /// Begins a history that leaves the newest one after this entry.
    #[must_use]
    pub fn child(mut self, cause: Cause, after: LogId) -> Self {
        let parent = *self.newest();
        // Older ancestors matter only while they share a log.
        if cause != Cause::Recovery {
            self.0 = vec![parent];
        }
        self.0.push(History { id: None, cause, after });
        self
    }

    /// The history with which the log began, and the recoveries since.
    #[must_use]
    pub fn log(&self) -> Option<(&History, &[History])> {
        self.0[self.0.iter().rposition(|it| it.cause != Cause::Recovery)?..].split_first()
    }

    /// For two lineages whose logs began together, the last entry before a recovery parted them.
    #[must_use]
    pub fn common_point(&self, other: &Self) -> Option<LogId> {
        let (own, others) = (self.log()?.1, other.log()?.1);
        let shared = own.iter().zip(others).take_while(|(one, two)| one == two).count();
        own.get(shared).into_iter().chain(others.get(shared)).map(|it| it.after).min()
    }

    /// One line for each history.
    #[must_use]
    pub fn encode(&self) -> String {
        let line = |History { id, cause, after }: &History| {
            let id = id.map_or_else(|| "-".to_owned(), |id| id.to_string());
            format!("{id} {} {after}\n", cause.name())
        };
        self.0.iter().map(line).collect()
    }

    /// Reads the result of [`Self::encode`]. Any other text counts as an unknown lineage.
    #[must_use]
    pub fn decode(text: &str) -> Self {
        let history = |line: &str| {
            let [id, cause, term, leader, index] = Vec::from_iter(line.split([' ', '/']))[..]
            else {
                return None;
            };
            let causes = [Cause::First, Cause::Restore, Cause::Takeover, Cause::Recovery];
            Some(History {
                id: u32::from_str_radix(id, 16).ok().map(HistoryId),
                cause: causes.into_iter().find(|it| it.name() == cause)?,
                after: LogId {
                    term: Term(term.parse().ok()?),
                    node: MemberId(u64::from_str_radix(leader, 16).ok()?),
                    index: Index(index.parse().ok()?),
                },
            })
        };
        Self(text.lines().map(history).collect::<Option<_>>().unwrap_or_default())
    }

    fn newest(&mut self) -> &mut History {
        if self.0.is_empty() {
            self.0.push(History { id: None, cause: Cause::First, after: LogId::default() });
        }
        self.0.last_mut().expect("it is not empty")
    }
}

impl Cause {
    fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Restore => "restore",
            Self::Takeover => "takeover",
            Self::Recovery => "recovery",
        }
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The newest history and its parent, for people.
impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |id: Option<HistoryId>| {
            id.map_or_else(|| "a history without an id".to_owned(), |id| format!("history {id}"))
        };
        f.write_str(&name(self.id()))?;
        let [.., parent, own] = self.0[..] else { return Ok(()) };
        write!(
            f,
            " (a {} after entry {} of {})",
            own.cause.name(),
            own.after.index,
            name(parent.id)
        )
    }
}

/// Tells two entries with the same id apart. A copy of a cluster that runs by itself makes those, and keeps its lineage.
#[must_use]
pub fn entry_hash(payload: &[u8]) -> u64 {
    xxh3_64(payload)
}

/// Identifies a data directory to clients. It has too few bits to sign a call between members.
#[must_use]
pub fn mark(incarnation: Incarnation) -> u64 {
    incarnation.0 >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_a_promise() {
        let after = LogId { term: Term(2), node: MemberId(0x1a), index: Index(9) };
        let restored = Lineage::default().named(HistoryId(0xab)).child(Cause::Restore, after);
        let recovered = restored.child(Cause::Recovery, after).named(HistoryId(7));
        let text = "000000ab first 0/0/0\n- restore 2/1a/9\n00000007 recovery 2/1a/9\n";
        assert_eq!((&*recovered.encode(), Lineage::decode(text)), (text, recovered.clone()));
        assert_eq!(Lineage::decode(&text.replace("restore", "other")), Lineage::default());
    }
}
