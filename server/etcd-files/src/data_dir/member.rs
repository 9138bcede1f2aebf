//! Describes a stopped etcd as a member of its cluster: its ids, the end of its log, and the other members.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvd_core::checkpoint::Meta;
use kvd_core::codec::DecodeError;
use kvd_core::command::Membership;
use kvd_core::ids::{Index, MemberId, Term};
use serde::{Deserialize, Serialize};

use crate::bbolt::{Db, ReadAt};
use crate::error::FileError;
use crate::wal::{Entry, MemberChange, Record, Tail};

/// The term of a cluster's first entries. Every leader has a later one.
const FIRST_TERM: u64 = 1;

/// A stopped etcd. Ids are plain numbers, as in etcd's JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMember {
    /// The id of its cluster.
    pub cluster: u64,
    /// Its own id.
    pub id: u64,
    /// The last entry of its log, committed or not.
    pub last: Position,
    /// The last entry that it knew to be committed.
    pub committed: Position,
    /// The members at the end of its log.
    pub members: BTreeMap<u64, Seat>,
    /// The members whose removal may not be committed, so that their votes may be needed.
    pub leaving: Vec<Seat>,
    /// The voters at `committed`, and after each later change. Any of these sets may be in force.
    pub voters: Vec<BTreeSet<u64>>,
    /// The hash of the snapshot, if `etcdutl snapshot restore` made the directory and no etcd has added to it.
    pub snapshot: Option<u64>,
}

/// A position in a log. Of two logs, the one with the greater last position is newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The entry's term.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

/// A member as etcd stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seat {
    /// Its id.
    pub id: u64,
    /// Its name; empty if it has never started.
    pub name: String,
    /// URLs where members reach it.
    #[serde(rename = "peerURLs", deserialize_with = "list_or_null")]
    pub peer_urls: Vec<String>,
    /// URLs where clients reach it.
    #[serde(rename = "clientURLs", deserialize_with = "list_or_null")]
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
}

/// A member in a change that adds it, or promotes it.
#[derive(Deserialize)]
struct Added {
    #[serde(flatten)]
    seat: Seat,
    #[serde(default, rename = "isPromote")]
    is_promotion: bool,
}

/// Go writes an empty list as `null`.
fn list_or_null<'a, D: serde::Deserializer<'a>>(input: D) -> Result<Vec<String>, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

impl EtcdMember {
    /// The members at the end of the log, as kvd's log has them.
    #[must_use]
    pub fn membership(&self) -> Membership {
        let nodes = self.members.values().map(|seat| (MemberId(seat.id), seat.peer_urls.clone()));
        let voters = voters(&self.members).into_iter().map(MemberId);
        Membership { voters: vec![voters.collect()], nodes: nodes.collect() }
    }
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "term {}, index {}", self.term, self.index)
    }
}

/// The records of a log that describe the member.
#[derive(Default)]
pub(crate) struct Survey {
    owner: Option<(u64, u64)>,
    /// The last entry in the log, even if the database has it.
    last: Position,
    /// The last committed entry, if the database lacks it.
    committed: Option<Position>,
    snapshot: Index,
    changes: Vec<Entry>,
}

impl Survey {
    /// Takes the next record of the log.
    pub(super) fn take(&mut self, record: &Record) {
        match record {
            Record::Owner(cluster, member) => self.owner = Some((cluster.0, member.0)),
            Record::Snapshot(index) => self.snapshot = *index,
            Record::Entry(entry) => {
                self.last = position((entry.term, entry.index));
                // The entry replaces all those from its index on.
                self.changes.truncate(self.changes.partition_point(|it| it.index < entry.index));
                self.changes.extend(entry.change.is_some().then(|| entry.clone()));
            }
            Record::Commit(_) | Record::Metadata | Record::Torn => {}
        }
    }

    /// Call it after the last record.
    pub(super) fn with_tail(self, tail: &Tail) -> Self {
        Self { committed: tail.committed().map(position), ..self }
    }

    /// The member that has this log and this database, which `meta` describes.
    pub(crate) fn member(
        &self,
        database: &impl ReadAt,
        meta: &Meta,
    ) -> Result<EtcdMember, FileError> {
        let (cluster, id) = self.owner.ok_or(DecodeError::Contradiction("its log has no owner"))?;
        let applied = position((meta.applied.term, meta.applied.index));
        // A cluster that etcd founded has the same first entries, but no snapshot of them.
        let is_restored = self.last.term == FIRST_TERM && self.snapshot == Index(self.last.index);
        let committed = self.committed.unwrap_or(applied);
        // Earlier releases of etcdutl write the members only to the log.
        let (mut members, after) =
            if is_restored { (BTreeMap::new(), 0) } else { (stored(database)?, applied.index) };
        let (mut sets, mut leaving) = (vec![voters(&members)], Vec::new());
        for entry in self.changes.iter().filter(|entry| entry.index.0 > after) {
            let is_committed = is_restored || entry.index.0 <= committed.index;
            let change = MemberChange::decode(entry.change.clone().unwrap_or_default())?;
            let own = members.get(&id).cloned();
            if let (MemberChange::Remove(removed), false) = (&change, is_committed) {
                leaving.extend(members.get(&removed.0).cloned());
            }
            apply(&mut members, change)?;
            if is_committed {
                sets.clear();
            }
            sets.push(voters(&members));
            // If its removal may not be committed, the member stays: the others may need its log.
            members.extend(
                own.filter(|_| !is_committed && !members.contains_key(&id)).map(|own| (id, own)),
            );
        }
        let hash =
            meta.live_hash ^ meta.history_hash.rotate_left(1) ^ meta.revision.0.cast_unsigned();
        Ok(EtcdMember {
            cluster,
            id,
            // A state from the leader can be ahead of all entries.
            last: self.last.max(applied),
            committed,
            members,
            leaving,
            voters: sets,
            snapshot: is_restored.then_some(hash),
        })
    }
}

fn position((term, index): (Term, Index)) -> Position {
    Position { term: term.0, index: index.0 }
}

fn voters(members: &BTreeMap<u64, Seat>) -> BTreeSet<u64> {
    members.values().filter(|seat| !seat.is_learner).map(|seat| seat.id).collect()
}

/// The members in the database.
fn stored(database: &impl ReadAt) -> Result<BTreeMap<u64, Seat>, FileError> {
    let db = Db::open(database)?;
    let mut members = BTreeMap::new();
    for entry in db.bucket(&[b"members"])?.iter().flat_map(|bucket| bucket.entries()) {
        let seat: Seat = parse(&entry?.1)?;
        members.insert(seat.id, seat);
    }
    Ok(members)
}

/// As in etcd, a change has no effect if it does not fit the members.
fn apply(members: &mut BTreeMap<u64, Seat>, change: MemberChange) -> Result<(), DecodeError> {
    let is_free = |members: &BTreeMap<u64, Seat>, seat: &Seat| {
        let mut taken = members.values().flat_map(|other| &other.peer_urls);
        !taken.any(|url| seat.peer_urls.contains(url))
    };
    match change {
        MemberChange::Add(text) => match parse(&text)? {
            Added { seat, is_promotion: true } => {
                members.entry(seat.id).and_modify(|known| known.is_learner = false);
            }
            Added { seat, .. } if is_free(members, &seat) => {
                members.entry(seat.id).or_insert(seat);
            }
            Added { .. } => {}
        },
        MemberChange::Remove(id) => drop(members.remove(&id.0)),
        MemberChange::Update(text) => {
            let seat: Seat = parse(&text)?;
            if is_free(members, &seat) {
                members.entry(seat.id).and_modify(|known| known.peer_urls = seat.peer_urls);
            }
        }
    }
    Ok(())
}

fn parse<T: serde::de::DeserializeOwned>(text: &Bytes) -> Result<T, DecodeError> {
    serde_json::from_slice(text).map_err(|_| DecodeError::Contradiction("a member is unreadable"))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use kvd_core::ids::ClusterId;

    use super::*;
    use crate::bbolt::{Layout, PageSize, Pass};
    use crate::buckets::Import;

    fn json(id: u8, more: &str) -> String {
        format!(r#"{{"id":{id},"peerURLs":["http://m{id}:1"]{more}}}"#)
    }

    fn change(term: u64, index: u64, kind: u8, id: u8, more: &str) -> Record {
        let member = json(id, more);
        let head = [2 << 3, kind, 3 << 3, id, 4 << 3 | 2, u8::try_from(member.len()).unwrap()];
        let change = Some([&head, member.as_bytes()].concat().into());
        Record::Entry(Entry { index: Index(index), term: Term(term), request: None, change })
    }

    fn blank(term: u64, index: u64) -> Record {
        Record::Entry(Entry { index: Index(index), term: Term(term), request: None, change: None })
    }

    /// Member 1 of a database with the voters 1 to 3, at entry 1.
    fn member(log: Vec<Record>) -> EtcdMember {
        let content = |pass: &mut Pass<'_>| {
            pass.bucket(b"members")?;
            (1..=3).try_for_each(|id| pass.put(&[id], json(id, "").as_bytes()))
        };
        let mut file = tempfile::tempfile().unwrap();
        let layout = Layout::plan(PageSize::DEFAULT, content).unwrap();
        layout.write(&mut file, content).unwrap();
        file.flush().unwrap();
        let mut meta = Import::default().finish(false).unwrap().meta;
        (meta.applied.term, meta.applied.index) = (Term(1), Index(1));
        let (mut tail, mut survey) = (Tail::after(Index(1)), Survey::default());
        for record in [Record::Owner(ClusterId(7), MemberId(1))].into_iter().chain(log) {
            tail.take(&record).unwrap();
            survey.take(&record);
        }
        survey.with_tail(&tail).member(&file, &meta).unwrap()
    }

    /// The members, and the sets of voters.
    fn ids(log: Vec<Record>) -> String {
        let member = member(log);
        format!("{:?} {:?}", member.members.keys().collect::<Vec<_>>(), member.voters)
    }

    #[test]
    fn changes_at_the_end_of_the_log_count() {
        let (add, commit) = (change(2, 2, 0, 4, ""), Record::Commit(Index(2)));
        assert_eq!(ids(vec![add.clone()]), "[1, 2, 3, 4] [{1, 2, 3}, {1, 2, 3, 4}]");
        assert_eq!(ids(vec![add.clone(), commit.clone()]), "[1, 2, 3, 4] [{1, 2, 3, 4}]");
        assert_eq!(ids(vec![add, blank(3, 2)]), "[1, 2, 3] [{1, 2, 3}]", "it was replaced");

        let mut log = vec![change(2, 2, 3, 4, r#","isLearner":true"#), commit.clone()];
        assert_eq!(ids(log.clone()), "[1, 2, 3, 4] [{1, 2, 3}]");
        log.push(change(2, 3, 0, 4, r#","clientURLs":null,"isPromote":true"#));
        assert_eq!(ids(log), "[1, 2, 3, 4] [{1, 2, 3}, {1, 2, 3, 4}]");

        let removal = member(vec![change(2, 2, 1, 3, "")]);
        assert!(!removal.members.contains_key(&3));
        assert_eq!(removal.leaving[0].peer_urls, ["http://m3:1"]);

        let leave = change(2, 2, 1, 1, "");
        assert_eq!(ids(vec![leave.clone()]), "[1, 2, 3] [{1, 2, 3}, {2, 3}]");
        assert_eq!(ids(vec![leave, commit]), "[2, 3] [{2, 3}]");
    }

    #[test]
    fn the_log_ends_with_its_last_entry_that_was_not_replaced() {
        let log =
            vec![blank(2, 2), blank(2, 3), blank(2, 4), Record::Commit(Index(2)), blank(3, 3)];
        let EtcdMember { last, committed, .. } = member(log);
        assert_eq!(
            [last, committed],
            [Position { term: 3, index: 3 }, Position { term: 2, index: 2 }]
        );
    }

    #[test]
    fn only_an_untouched_restore_has_a_snapshot() {
        let mut log = vec![change(1, 1, 0, 1, "")];
        assert_eq!(member(log.clone()).snapshot, None, "etcd founded it");
        log.push(Record::Snapshot(Index(1)));
        assert!(member(log.clone()).snapshot.is_some());
        assert_eq!(ids(log.clone()), "[1] [{1}]");
        log.push(blank(2, 2));
        assert_eq!(member(log).snapshot, None, "etcd ran");
    }
}
